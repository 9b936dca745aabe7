"""Builds the W3C header `traceparent`, which says which trace a request belongs to."""

from __future__ import annotations

import re
import sys

TRACE_PARENT = re.compile("[0-9a-f]{2}-[0-9a-f]{32}-[0-9a-f]{16}-[0-9a-f]{2}")


def header(given: str | None) -> str:
    """Returns the header for `given`, or else for the caller's current span. Returns "" if there is neither."""
    parent = given or _current()
    return f"traceparent: {parent}\r\n" if parent and TRACE_PARENT.fullmatch(parent) else ""


def _current() -> str | None:
    """The current span of OpenTelemetry, if the program uses it. The background thread has its caller's context."""
    trace = sys.modules.get("opentelemetry.trace")
    if trace is None:
        return None
    span = trace.get_current_span().get_span_context()
    return f"00-{span.trace_id:032x}-{span.span_id:016x}-{span.trace_flags:02x}" if span.is_valid else None
