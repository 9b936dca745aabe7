"""Checks the application's arguments before anything is sent. Each error names the parameter and its right form."""

from __future__ import annotations

import decimal
import inspect
import math
import numbers
import os
from collections.abc import Callable, Iterable, Mapping
from datetime import datetime
from typing import Any

from ._background import warn
from ._request import Json


def wrong_kind(name: str, form: str, value: object) -> TypeError:
    """Shows only the type, because the value may be a secret."""
    return TypeError(f"{name} must be {form}, not {type(value).__name__}")


def check_optional(kinds: type | tuple[type, ...], form: str, **options: object) -> None:
    for name, value in options.items():
        if value is not None and not isinstance(value, kinds):
            raise wrong_kind(name, form, value)


def check_files(**files: object) -> None:
    check_optional((str, os.PathLike), "the path of a file", **{name: it or None for name, it in files.items()})


def check_flags(**flags: object) -> None:
    """The string "false" would count as true."""
    for name, value in flags.items():
        if value not in (None, True, False, ""):
            raise wrong_kind(name, "True or False", value)


def check_query(**fields: object) -> None:
    """Reads also accept what has a natural text, such as a date or a UUID."""
    for name, value in fields.items():
        has_text = isinstance(value, (int, float)) or type(value).__str__ is not object.__str__
        if not has_text or isinstance(value, bool):
            raise wrong_kind(name, "a string", value)


def check_stop(stop: object) -> None:
    if stop is not None and not callable(getattr(stop, "is_set", None)):
        raise wrong_kind("stop", "an event, such as threading.Event()", stop)


def check_callback(name: str, callback: object, argument: str) -> None:
    """The client calls a callback much later, when an error could only be logged."""
    if callback is not None and not (callable(callback) and is_blocking(callback)):
        raise TypeError(f"{name} must be a plain function that takes {argument}, without `async` or `yield`")


def check_work(work: object, is_async: bool) -> None:
    if not callable(work):
        raise TypeError("work must be a function that takes the lock: write `lambda lock: ...`")
    if _is_any(work, inspect.isgeneratorfunction, inspect.isasyncgenfunction):
        raise TypeError("work must be a function without `yield`: a generator would run after the release")
    if not is_async and not is_blocking(work):
        raise TypeError("work is a coroutine function: use `AsyncClient`")


def check_decorated(function: object, is_async: bool) -> None:
    if not callable(function):
        raise TypeError('with_lock decorates a function: write `@client.with_lock("NAME")`')
    name = getattr(function, "__name__", "work")
    if is_async and not inspect.iscoroutinefunction(function):
        raise TypeError(f"{name} is not a coroutine function: use `Client`")
    if not is_async and not is_blocking(function):
        raise TypeError(f"{name} continues after it has returned: use `with client.lock(...)` in it")


def is_blocking(function: object) -> bool:
    """Whether a call runs the function's body."""
    return not _is_any(function, inspect.iscoroutinefunction, inspect.isgeneratorfunction, inspect.isasyncgenfunction)


def _is_any(function: object, *kinds: Callable[[object], bool]) -> bool:
    # An object that only claims to be a function, such as a mock with a `spec`, has no flags that `inspect` can read.
    has_flags = isinstance(getattr(getattr(function, "__code__", None), "co_flags", 0), int)
    return has_flags and any(is_kind(function) or is_kind(type(function).__call__) for is_kind in kinds)


def run_fields(run: str, max_attempts: int, retry_failed: bool) -> Json:
    if not isinstance(run, str):
        raise TypeError(f"run must be a string, such as a date or a version, not {run!r}")
    if not run:
        raise ValueError("run is empty: give it a name, such as a date or a version")
    if max_attempts is True or not isinstance(max_attempts, int) or max_attempts < 1:
        raise ValueError(f"max_attempts must be an integer of at least 1, not {max_attempts!r}")
    check_flags(retry_failed=retry_failed)
    return {"once": run, "max_attempts": max_attempts, "retry_failed": bool(retry_failed)}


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
            if not (isinstance(each, str) or (isinstance(each, Mapping) and isinstance(each.get("name"), str))):
                raise TypeError(f"{each!r} is not a lock name; write lock('a', 'b', ttl=15)")
        return [name, *others]
    if name is not None or others:
        raise TypeError("give either the names of locks, or one_of")
    check_optional(Iterable, "a list of names", one_of=one_of)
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


def seconds(name: str, value: Any, may_be_infinite: bool = False) -> float:
    if value is True or not isinstance(value, (float, int, numbers.Real, decimal.Decimal)):
        raise TypeError(f"{name} must be a number of seconds, not {value!r}")
    if math.isnan(value) or (math.isinf(value) and not may_be_infinite):
        raise ValueError(f"{name} must be a finite number of seconds, not {value!r}")
    return value if isinstance(value, int) else float(value)


def duration(name: str, value: object) -> float:
    if (checked := seconds(name, value)) < 0:
        raise ValueError(f"{name} must be 0 s or more, not {checked}")
    return checked


def wait_limit(timeout: object) -> float | None:
    """Negative numbers try once, because they can come from a deadline that has passed."""
    if type(timeout) is int and timeout == -1:
        warn("timeout=-1 tries only once; write timeout=None to wait without a limit")
    return None if timeout is None else seconds("timeout", timeout, may_be_infinite=True)
