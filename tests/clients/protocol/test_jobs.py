"""`once`, `record` and `history`, on a real node and on the client's own `FakeCluster`. Rust's program has no fake."""

from __future__ import annotations

import re
import time

import pytest
from cluster import eventually
from scripted_nodes import Json
from users import LONG_TTL_MS, User
from worlds import TTL_MS, RealWorld, World, observations

pytestmark = [pytest.mark.without("rust"), pytest.mark.nodes(0)]


def plain(fields: Json | None) -> Json:
    """Go capitalises some names. Go and Java have empty values for fields that a node leaves out."""
    present = {name.lower(): value for name, value in (fields or {}).items() if value not in (None, "")}
    return {name: value for name, value in present.items() if (name, value) != ("attempt", 0)}


class Job:
    def __init__(self, user: User, world: World) -> None:
        self.user, self.world, self.last_id = user, world, 1

    def begin(self, run: str | None = "v7", **options: object) -> int:
        """Returns the id of the request."""
        self.last_id += 1
        request = {"name": self.world.a, "run": run, "ttl_ms": LONG_TTL_MS, "timeout_ms": 50_000, **options}
        self.user.program.send("once", id=self.last_id, **request)
        return self.last_id

    def enqueue(self, *all_options: Json) -> list[int]:
        """Puts a candidate into the queue for each set of options. On a busy machine, a fake can get one late."""
        ids, world = [], self.world
        for options in all_options:
            ids.append(self.begin(**options))
            if isinstance(world, RealWorld):
                eventually("it waits", lambda: len(world.rival.view(world.a)["queue"]) == len(ids))
            else:
                time.sleep(0.2)
        return ids

    def outcome(self, request_id: int) -> object:
        """Returns the kind of the error, "skipped", or the attempt and the state of the previous one."""
        answer = self.user.program.read_answer(request_id)
        if "error" in answer:
            return answer["error"]
        assert answer["ok"]["ran"] == ("attempt" in answer["ok"]), answer
        return (answer["ok"]["attempt"] or None, answer["ok"]["previous"]) if answer["ok"]["ran"] else "skipped"

    def once(self, run: str | None = "v7", **options: object) -> object:
        return self.outcome(self.begin(run, **options))

    def history(self, run: str | None = None) -> tuple[list[Json], Json, Json]:
        """Returns the holds, the last success and the run."""
        answer = self.user.ok("history", name=self.world.a, run=run)
        return [plain(it) for it in answer["holds"] or []], plain(answer.get("last_success")), plain(answer.get("run"))


@pytest.fixture
def job(user: User, world: World) -> Job:
    return Job(user, world)


def test_one_of_several_candidates_does_a_run(job: Job, world: World) -> None:
    world.hold(world.a)
    candidates = job.enqueue({}, {}, {"metadata": {"zone": "b"}})
    world.free(world.a)
    assert sorted(map(job.outcome, candidates), key=str) == [(1, None), "skipped", "skipped"]
    assert job.once(timeout_ms=0) == "skipped"
    assert job.once("day 2 & more", owner="Ada", timeout_ms=0) == (1, None)
    [hold], success, run = job.history("day 2 & more")
    assert hold == success and run == {"state": "succeeded", "attempts": 1, "token": hold["token"]}
    assert [hold[it] for it in ("owner", "run", "end", "result")] == ["Ada", "day 2 & more", "release", "succeeded"]


def test_waiter_takes_over_a_run_after_a_loss(user: User, job: Job, world: World) -> None:
    first = job.begin(awaits_loss=True, ttl_ms=TTL_MS)
    eventually("it runs", lambda: job.history("v7")[2].get("state") == "running")
    assert job.once(timeout_ms=0) == "held"
    [waiter] = job.enqueue({})
    world.lose(world.a)
    assert [job.outcome(first), job.outcome(waiter)] == ["lost", (2, "unfinished")]
    (new, old), _, _ = job.history()
    assert (new["end"], new["result"]) == ("release", "succeeded")
    assert "end" in old and "result" not in old, old
    assert sorted(it["kind"] for it in observations(user, 8) if it["token"] == old["token"]) == ["acquired", "lost"]


def test_forced_release_is_recorded_as_the_end_of_an_attempt(job: Job, world: World) -> None:
    job.begin(awaits_loss=True)
    eventually("it runs", lambda: job.history()[0])
    world.lose(world.a)
    assert job.history()[0][0]["end"] == "lease_forced"


def test_release_without_a_result_is_recorded_as_a_revocation(job: Job) -> None:
    assert job.once(releases=True) == "lost"
    assert eventually("it has ended", lambda: job.history()[0][0].get("end")) == "lease_revoked"


def test_failed_run_is_retried_only_on_request_and_up_to_its_limit(job: Job) -> None:
    again = {"retry_failed": True, "max_attempts": 2}
    assert [job.once(fails=True), job.once()] == ["work", "run_failed"]
    assert [job.once("v7", fails=True, **again), job.once("v7", **again)] == ["work", "run_failed"]
    holds, success, _ = job.history()
    assert [it["result"] for it in holds] == ["failed"] * 2 and not success
    assert job.once(retry_failed=True) == (3, "failed")


@pytest.mark.without("java", "typescript")
def test_failure_ends_the_waits_of_candidates_that_do_not_retry(job: Job, world: World) -> None:
    """The fakes of the other clients respond to a candidate only when its turn comes."""

    def outcomes(run: str) -> list[object]:
        world.hold(world.a)
        candidates = job.enqueue({"run": run, "fails": True}, {"run": run, "retry_failed": True}, {"run": run})
        world.free(world.a)
        return [job.outcome(it) for it in candidates]

    # On a busy machine, the candidates can reach a fake in another order.
    assert any(outcomes(f"v{number}") == ["work", (2, "failed"), "run_failed"] for number in range(8))


def test_failure_is_recorded_with_only_the_type_of_its_error(job: Job) -> None:
    """The error's text may have a secret."""
    assert job.once(fails=True) == "work"
    [hold], _, _ = job.history()
    assert re.fullmatch(r"(palisade\.client\.JudgeProgram\$|\*?main\.)?WorkFailed", hold["message"]), hold


def test_failure_is_recorded_with_the_message_that_the_program_passes(job: Job) -> None:
    for run, message, stored in (("v1", "3 of 10 failed", "3 of 10 failed"), ("v2", "€" * 200, "€" * 170)):
        assert job.once(run, fails=True, message=message) == "work"
        assert job.history(run)[0][0]["message"] == stored


def test_work_that_may_be_incomplete_is_an_attempt_without_a_result(job: Job, world: World) -> None:
    assert job.once(stops=True) == "cancelled"
    assert job.once(releases=True) == "lost"
    assert job.once(awaits_loss=True, maximum_hold_ms=1) == "lost"
    eventually("the lock is free", lambda: not world.holders(world.a)["tokens"])
    holds, _, run = job.history("v7")
    assert (run["state"], run["attempts"], [it.get("result") for it in holds]) == ("unfinished", 3, [None] * 3)
    assert job.once() == "run_failed"
    assert job.once(max_attempts=4) == (4, "unfinished")


def test_record_runs_each_time_and_a_plain_lock_is_not_recorded(user: User, job: Job, world: World) -> None:
    assert job.history("v7") == ([], {}, {})
    assert job.once(None, owner="Ada") == (None, None)
    user.hold(name=world.a, timeout_ms=50_000)
    user.ok("unlock")
    assert job.once(None, fails=True) == "work"
    holds, success, run = job.history()
    assert [it["result"] for it in holds] == ["failed", "succeeded"] and success == holds[1] and not run
    seen = observations(user, 9)
    assert [it["kind"] for it in seen] == ["waiting", "acquired", "released"] * 3
    assert (success["token"], success["owner"], success["end"]) == (seen[1]["token"], "Ada", "release")
    assert success["began_unix_ms"] > 0 and success["ended_unix_ms"] > 0
    fields = {"owner", "token", "began_unix_ms", "ended_unix_ms", "duration_ms", "end", "result"}
    # Java's holds have no lease id.
    assert set(success) - {"lease_id"} == fields
    assert not job.history("v7")[2]
