"""What the cluster has recorded about the jobs of a lock."""

from __future__ import annotations

from typing import TypedDict
from urllib.parse import urlencode

from ._arguments import check_query
from ._request import Request


class RecordedHold(TypedDict, total=False):
    """A hold of `once` or `record`. Fields without a value are absent. The HTTP API's reference explains them."""

    owner: str
    lease_id: str
    token: int
    run: str
    attempt: int
    began_unix_ms: int
    ended_unix_ms: int
    duration_ms: int
    end: str
    result: str
    message: str
    note: str


class Run(TypedDict):
    """The last attempt of a run. Its `state` is `running`, `succeeded`, `failed` or `unfinished`."""

    state: str
    attempts: int
    token: int


class History(TypedDict, total=False):
    """The last 100 `holds`, newest first. Fields without a value are absent."""

    lock: str
    holds: list[RecordedHold]
    last_success: RecordedHold
    run: Run
    due_unix_ms: int
    overdue: bool
    unix_ms: int


def history_request(name: str, run: str | None) -> Request:
    check_query(name=name, run="" if run is None else run)
    query = {"lock": name} if run is None else {"lock": name, "run": run}
    return Request(f"/v1/history?{urlencode(query)}")
