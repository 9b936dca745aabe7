"""Checks the application's arguments before anything is sent. Each error names the parameter and its right form."""

from __future__ import annotations

import numbers
from collections.abc import Iterable, Mapping
from datetime import datetime
from typing import Any

from ._request import Json


def run_fields(run: str, max_attempts: int, retry_failed: bool) -> Json:
    if not isinstance(run, str):
        raise TypeError(f"run must be a string, such as a date or a version, not {run!r}")
    if not run:
        raise ValueError("run is empty: give it a name, such as a date or a version")
    if not isinstance(max_attempts, int) or max_attempts < 1:
        raise ValueError(f"max_attempts must be a whole number from 1 on, not {max_attempts!r}")
    return {"once": run, "max_attempts": max_attempts, "retry_failed": retry_failed}


def due_field(next_due: datetime | None) -> Json:
    if next_due is None:
        return {}
    if not isinstance(next_due, datetime):
        raise TypeError(f"next_due must be a datetime, not {next_due!r}")
    if next_due.utcoffset() is None:
        raise ValueError("next_due has no time zone: give it one, as in `datetime.now(timezone.utc)`")
    return {"next_due_unix_ms": round(next_due.timestamp() * 1000)}


def check_names(name: object, others: tuple[object, ...], one_of: Iterable[str] | None) -> list[Any]:
    """Returns the locks that a call of `lock` names."""
    if one_of is None:
        for each in (name, *others):
            if not isinstance(each, (str, Mapping)):
                raise TypeError(f"{each!r} is no lock's name; write lock('a', 'b', ttl=15)")
        return [name, *others]
    if name is not None or others:
        raise TypeError("give either the names of locks, or one_of")
    names = list(one_of)
    if isinstance(one_of, str) or not all(isinstance(each, str) for each in names):
        raise TypeError(f"one_of must be a list of names, not {one_of!r}")
    if not names:
        raise ValueError("one_of needs at least one name")
    return names


def check_metadata(metadata: Mapping[str, str] | None) -> dict[str, str]:
    if metadata is None:
        return {}
    if not isinstance(metadata, Mapping):
        raise TypeError(f"metadata must be a dict, not {type(metadata).__name__}")
    for name, text in metadata.items():
        if not isinstance(name, str) or not isinstance(text, str):
            raise TypeError(f"metadata must have only strings, not {name!r}: {text!r}")
    return dict(metadata)


def check_seconds(**times: object) -> None:
    """Names the option that is not a number, for example the text of an environment variable."""
    for name, seconds in times.items():
        if seconds is not None and not isinstance(seconds, numbers.Number):
            raise TypeError(f"{name} must be a number of seconds, not {seconds!r}")
