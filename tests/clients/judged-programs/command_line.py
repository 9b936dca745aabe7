"""Lets the judge of the clients test `palisade lock`: python3 command_line.py PALISADE

The lock counts as held for as long as the job really runs, whatever `palisade` says. Each `check` is a question that
the job's innermost process must answer. This process runs under `timeout`, in a process group of its own.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import signal
import sys

from protocol import BOUND_TO_THIS_PROCESS, PLANTED_BUG, Failure, Json, connection_options, serve, write

STEP = "echo $PALISADE_FENCING_TOKEN; while read -r question; do echo $PALISADE_FENCING_TOKEN; done"
LOST = 70
ERRORS = {69: "unavailable", LOST: "unavailable", 75: "held"}


class Job:
    """One run of `palisade lock`."""

    def __init__(self, process: asyncio.subprocess.Process, questions: int, answers: asyncio.StreamReader) -> None:
        self.process, self.questions, self.answers = process, questions, answers
        self.token = 0
        self.is_cancelled = False

    @classmethod
    async def start(cls, command: list[str]) -> Job:
        # With the pipes of asyncio, the end of `palisade` would also end a job that has survived it.
        (job_input, questions), (output, job_output) = os.pipe(), os.pipe()
        process = await asyncio.create_subprocess_exec(*command, stdin=job_input, stdout=job_output)
        os.close(job_input)
        os.close(job_output)
        answers = asyncio.StreamReader()
        loop = asyncio.get_running_loop()
        await loop.connect_read_pipe(lambda: asyncio.StreamReaderProtocol(answers), os.fdopen(output))
        return cls(process, questions, answers)

    async def is_running(self) -> bool:
        try:
            os.write(self.questions, b"\n")
        except BrokenPipeError:
            return False
        return await self.answers.readline() != b""

    def signal(self, number: signal.Signals) -> None:
        with contextlib.suppress(ProcessLookupError):
            self.process.send_signal(number)


class CommandLine:
    def __init__(self, palisade: str) -> None:
        self.command = [*BOUND_TO_THIS_PROCESS, palisade]
        self.job: Job | None = None
        self.is_starting = asyncio.Lock()
        self.jobs = 0

    async def open(self, request: Json) -> Json:
        self.command += connection_options(request)
        return {"pauses_itself": True}

    async def lock(self, request: Json) -> Json:
        self.jobs += 1
        wait_ms = request.get("timeout_ms", 3_600_000)
        options = [f"--ttl={request['ttl_ms']}ms", "--grace=300ms", f"--wait={wait_ms}ms" if wait_ms else "--try"]
        # Every second step ends only by SIGKILL.
        step = f"trap '' TERM; {STEP}" if self.jobs % 2 else STEP
        wrapper = "setsid --fork" if PLANTED_BUG == "leaves-the-session" else "timeout 600"
        script = ["sh", "-c", f'{wrapper} sh -c "$0"; true', step]
        async with self.is_starting:
            job = self.job = await Job.start([*self.command, "lock", *options, request["name"], "--", *script])
        first_line = await job.answers.readline()
        if first_line and not job.is_cancelled:
            job.token = int(first_line)
            return {"token": job.token}
        status = await self.wait_for_end(job)
        raise Failure("cancelled" if job.is_cancelled else ERRORS.get(status, "refused"), f"exit status {status}")

    async def cancel(self, _: Json) -> None:
        async with self.is_starting:
            if self.job and not self.job.token:
                self.job.is_cancelled = True
                self.job.signal(signal.SIGTERM)

    async def check(self, _: Json) -> Json:
        job = self.holder()
        if await job.is_running():
            return {"token": job.token}
        status = await self.wait_for_end(job)
        if status == LOST:
            write({"event": "lost", "token": job.token})
        raise Failure("lost", f"the job has ended, and palisade with exit status {status}")

    async def unlock(self, _: Json) -> None:
        job = self.holder()
        if self.jobs % 3:
            job.signal(signal.SIGTERM)
            await self.wait_for_end(job)
        else:
            # The job ends by itself.
            self.job = None
            os.close(job.questions)
            await job.process.wait()

    async def pause(self, _: Json) -> None:
        """Stops only `palisade`, so that the job shows whether the watchdog ends it in time."""
        if self.job:
            self.job.signal(signal.SIGSTOP)

    async def resume(self, _: Json) -> None:
        if self.job:
            self.job.signal(signal.SIGCONT)

    async def close(self) -> None:
        if self.job:
            await self.unlock({})

    def holder(self) -> Job:
        if self.job is None:
            raise Failure("usage", "no job runs")
        return self.job

    async def wait_for_end(self, job: Job) -> int:
        status = await job.process.wait()
        has_survived = await job.is_running()
        os.close(job.questions)
        self.job = None
        if has_survived:
            raise Failure("refused", f"the job still runs, although palisade has ended with exit status {status}")
        return status


if __name__ == "__main__":
    asyncio.run(serve(CommandLine(sys.argv[1])))
