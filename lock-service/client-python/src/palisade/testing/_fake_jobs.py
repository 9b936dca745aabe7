"""The histories of a `FakeCluster`, and the rules for runs. The fake forgets no run."""

from __future__ import annotations

import time
from collections import defaultdict

from .._request import Json, lease_id

HOLDS_SHOWN = 100


class FakeJobs:
    def __init__(self) -> None:
        # The holds of each lock, newest first.
        self._holds: dict[str, list[Json]] = defaultdict(list)

    def refusal(self, start: Json) -> Json | None:
        """Returns the error for a request that must not try its run."""
        last = self._run(start["lock"], start.get("once"))
        if last is None or last["state"] == "running":
            return None
        detail = f"attempt {last['attempts']} of the run {start['once']}: {last['state']}"
        if last["state"] == "succeeded":
            return {"code": "run_done", "detail": detail}
        if last["attempts"] >= start["max_attempts"] or (last["state"] == "failed" and not start["retry_failed"]):
            return {"code": "run_failed", "detail": detail}
        return None

    def begin(self, start: Json, token: int) -> Json:
        """Records a grant. Returns the fields that its reply has in addition to those of an acquire."""
        hold = {"owner": start["owner"], "lease_id": lease_id(start["lease"]), "token": token}
        attempt: Json = {}
        if "once" in start:
            last = self._run(start["lock"], start["once"])
            attempt = {"attempt": last["attempts"] + 1, "previous_attempt": last["state"]} if last else {"attempt": 1}
            hold |= {"run": start["once"], "attempt": attempt["attempt"]}
        self._holds[start["lock"]].insert(0, {**hold, "began_unix_ms": _unix_ms()})
        return attempt

    def end(self, name: str, how: str) -> None:
        """Records the end of the lock's hold, if that is a job's."""
        if (holds := self._holds[name]) and "end" not in holds[0]:
            holds[0] |= {"end": how, "ended_unix_ms": _unix_ms()}

    def finish(self, body: Json) -> Json:
        hold = next(hold for hold in self._holds[body["lock"]] if hold["token"] == body["token"])
        if "end" not in hold:
            hold |= {name: body[name] for name in ("result", "message") if name in body}
            self.end(body["lock"], "release")
        if "result" not in hold:
            return {"code": "lease_ended", "detail": "the lease is no longer live"}
        return {"token": hold["token"], "result": hold["result"]}

    def history(self, name: str, run: str | None) -> Json:
        holds = [
            {**hold, "duration_ms": hold.get("ended_unix_ms", _unix_ms()) - hold["began_unix_ms"]}
            for hold in self._holds[name]
        ]
        fields = {
            "holds": [hold for hold in holds[:HOLDS_SHOWN] if run is None or hold.get("run") == run],
            "last_success": next((hold for hold in holds if hold.get("result") == "succeeded"), None),
            "run": self._run(name, run),
        }
        return {"lock": name, "unix_ms": _unix_ms(), **{key: it for key, it in fields.items() if it is not None}}

    def _run(self, name: str, run: str | None) -> Json | None:
        """Returns the last attempt. One that was cancelled does not count."""
        for hold in self._holds[name]:
            if run is not None and hold.get("run") == run and hold.get("end") != "cancel":
                state = hold.get("result", "unfinished" if "end" in hold else "running")
                return {"state": state, "attempts": hold["attempt"], "token": hold["token"]}
        return None


def _unix_ms() -> int:
    return int(time.time() * 1000)
