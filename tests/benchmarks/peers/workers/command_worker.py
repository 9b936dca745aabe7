"""The worker that starts a command for each cycle: `command_worker.py PATH-OF-PALISADE|etcdctl`."""

import json
import subprocess
import sys
import tempfile
import uuid

from driver import Json, Round, serve

# Prints how many commands are running, from the files in the directory $0, and holds the lock for $1 seconds.
COUNT_HOLDERS = 'touch "$0/$$"; ls "$0" | wc -l; sleep "$1"; rm "$0/$$"'


class Command:
    def __init__(self, endpoints: str) -> None:
        self.endpoints = endpoints

    def run(self, subcommand: str, *arguments: str) -> bytes:
        command = [sys.argv[1], subcommand, "--endpoints", self.endpoints, *arguments]
        return subprocess.check_output(command, stdin=subprocess.DEVNULL)

    def cycles(self, request: Json) -> Json:
        with tempfile.TemporaryDirectory() as self.directory:
            return Round(request).in_threads(self.cycle)

    def cycle(self, this: Round, number: int) -> None:
        name = this.names[number]
        if this.kind in ("read", "list"):
            return this.expect(self.count(this.kind, name))
        options = {"semaphore": ["--permits=1", f"--limit={this.count}"], "once": [f"--once={uuid.uuid4().hex}"]}
        work = ["sh", "-c", COUNT_HOLDERS, self.directory, str(this.hold_seconds)] if this.hold_seconds else ["true"]
        output = self.run("lock", *options.get(this.kind, []), name, "--", *work)
        if this.hold_seconds:
            this.holder_counts.add(int(output))

    def count(self, kind: str, name: str) -> int:
        if kind == "read":
            return len(json.loads(self.run("lock-info", "--json", name))["holders"])
        return self.run("locks", name).count(f"\n{name}".encode())


class Etcdctl(Command):
    def count(self, kind: str, name: str) -> int:
        prefix = f"{name}/" if kind == "read" else name
        return self.run("get", "--prefix", prefix).count(prefix.encode())


if __name__ == "__main__":
    serve(Etcdctl if sys.argv[1] == "etcdctl" else Command)
