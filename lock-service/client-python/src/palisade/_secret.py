"""Keeps access tokens, lease secrets and passwords out of crash reports, which show the variables of each frame."""

from __future__ import annotations

import contextlib
import functools
import itertools
import sys
import traceback
from collections.abc import Callable
from types import FrameType
from typing import cast


class Secret(str):
    """A string whose `repr` hides it, also inside a collection."""

    __slots__ = ()

    def __repr__(self) -> str:
        return "<secret>"


def hides_arguments[F: Callable[..., object]](function: F) -> F:
    """For a function that gets secrets as plain strings."""

    @functools.wraps(function)
    def call(*arguments: object, **named: object) -> object:
        outer = sys.exc_info()[1]
        try:
            return function(*arguments, **named)
        except BaseException as error:
            del arguments, named
            clear_inner_frames(error, outer)
            raise

    return cast(F, call)


def clear_inner_frames(caught: BaseException, outer: BaseException | None) -> None:
    """Clears the variables of the frames below the caller's, where parsers and HTTP libraries have plain secrets.

    Every frame stays in the traceback, and those of a signal handler also keep their variables. `outer` is the
    exception that the application was handling at the call.
    """
    inner, seen = set(frames_of(caught)[:1]), set()
    error: BaseException | None = caught
    while error is not None and id(error) not in seen:
        seen.add(id(error))
        frames = frames_of(error)
        if frames and frames[0] in inner:  # Otherwise, the application has caught this error.
            handler = find_signal_handler(frames)
            inner.update(frames[:handler])
            is_ours = handler is None and frames[-1].f_globals.get("__package__") == __package__
            if is_ours and error.__suppress_context__:  # It replaces a library's error, which can contain the request.
                error.__context__ = outer
        error = error.__context__
    for frame in inner:
        with contextlib.suppress(RuntimeError):  # The caller's frame still runs.
            frame.clear()


def frames_of(error: BaseException) -> list[FrameType]:
    """From the frame that has caught the error to the one that has raised it."""
    return [frame for frame, _ in traceback.walk_tb(error.__traceback__)]


def find_signal_handler(frames: list[FrameType]) -> int | None:
    """Returns the index of a signal handler's frame. Only a handler gets the frame that calls it as an argument."""
    for index, (caller, called) in enumerate(itertools.pairwise(frames), 1):
        for value in list(called.f_locals.values()):
            if any(each is caller for each in (value if type(value) is tuple else [value])):
                return index
    return None
