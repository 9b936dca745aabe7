"""Keeps access tokens, lease secrets and passwords out of crash reports, which show the variables of each frame."""

from __future__ import annotations


class Secret(str):
    """A string whose `repr` hides it, also inside a collection."""

    __slots__ = ()

    def __repr__(self) -> str:
        return "<secret>"


def hide_inner_frames(error: BaseException, outer: BaseException | None) -> None:
    """Removes the frames below the caller's from an exception, and the exceptions that they were handling.

    The frames of parsers and HTTP libraries have plain copies of secrets. `outer` is the exception that the application
    was handling at the call, which stays in the chain.
    """
    if error.__traceback__ is not None:
        error.__traceback__.tb_next = None
    if error is not outer:
        error.__context__ = outer
