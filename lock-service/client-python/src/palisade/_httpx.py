"""Translates an attempt into a request of httpx, and httpx's errors into failures."""

from __future__ import annotations

import contextlib
import functools
import logging
import re
import socket
from typing import Any

import httpx

from ._attempt import CLOSED, MAX_SILENCE, NOT_HTTP, TIMED_OUT, Attempt, Target, describe_error, no_answer
from ._background import is_background
from ._nodes import NoAnswer

# httpcore logs each step of a request. In the client's threads, a log handler that is stuck would stop the renewals.
for _part in ("connection", "http11", "http2", "proxy", "socks"):
    logging.getLogger(f"httpcore.{_part}").addFilter(lambda _: not is_background())


def build_request(attempt: Attempt, target: Target) -> httpx.Request:
    limit = max(attempt.limit, MAX_SILENCE) if attempt.is_long else attempt.limit
    extensions: dict[str, Any] = {"timeout": {"connect": target.connect, "read": limit, "write": limit, "pool": limit}}
    if name := attempt.tls_name:
        extensions["sni_hostname"] = name
    return httpx.Request(
        attempt.method,
        _url(attempt.scheme, *target.address, attempt.path),
        headers=[(header.encode(), value.encode()) for header, value in attempt.headers.items()],
        content=attempt.content,
        extensions=extensions,
    )


@functools.lru_cache(maxsize=256)
def _url(scheme: str, host: str, port: int, path: str) -> httpx.URL:
    return httpx.URL(scheme=scheme, host=host, port=port, raw_path=path.encode())


def failure_of(attempt: Attempt, error: Exception) -> NoAnswer:
    if isinstance(error, NoAnswer):
        return error
    if isinstance(error, httpx.ProxyError):
        return attempt.refused_by_proxy(str(error))
    if isinstance(error, httpx.ConnectTimeout):
        return attempt.not_connected(error, TIMED_OUT)
    if isinstance(error, (httpx.ConnectError, httpx.InvalidURL)):
        return attempt.not_connected(error)
    if isinstance(error, httpx.TimeoutException):
        return no_answer(TIMED_OUT)
    if isinstance(error, httpx.RemoteProtocolError) and "disconnected" in str(error):
        return no_answer(CLOSED)
    if isinstance(error, httpx.RemoteProtocolError) and re.match("illegal (request|status) line", str(error)):
        return no_answer(NOT_HTTP)
    return no_answer(describe_error(error))


def shut_down(stream: Any) -> None:
    """Ends the connection of httpcore's `network_stream`. Unlike `close`, this wakes the thread that reads."""
    if connected := stream and stream.get_extra_info("socket"):
        with contextlib.suppress(OSError):  # It is already closed.
            socket.socket.shutdown(connected, socket.SHUT_RDWR)  # The method of `SSLSocket` would turn encryption off.
