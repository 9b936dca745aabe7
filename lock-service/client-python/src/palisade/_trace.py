"""Spans, and the W3C header `traceparent`, which says which trace a request belongs to.

The client uses OpenTelemetry only if the program has imported it.
"""

from __future__ import annotations

import contextlib
import re
import sys
from typing import Any, cast

TRACE_PARENT = re.compile("[0-9a-f]{2}-[0-9a-f]{32}-[0-9a-f]{16}-[0-9a-f]{2}")


def header(given: str | None) -> dict[str, str]:
    """Returns the header for `given`, or else for the caller's current span, if there is one."""
    trace = _module("opentelemetry.trace")
    parent = given or (trace and traceparent_of(trace.get_current_span()))
    return {"traceparent": parent} if parent and TRACE_PARENT.fullmatch(parent) else {}


def traceparent_of(span: Any) -> str | None:
    ids = span.get_span_context()
    return f"00-{ids.trace_id:032x}-{ids.span_id:016x}-{ids.trace_flags:02x}" if ids.is_valid else None


def continue_trace(traceparent: str | None) -> contextlib.AbstractContextManager[object]:
    """Makes `traceparent` the current span in a `with` block.

    The instrumentation of httpx replaces the header with that of its own span, which is a child of the current span.
    """
    trace = _module("opentelemetry.trace")
    if not (trace and traceparent and TRACE_PARENT.fullmatch(traceparent)):
        return contextlib.nullcontext()
    _, trace_id, span_id, flags = (int(part, 16) for part in traceparent.split("-"))
    current = trace.get_current_span().get_span_context()
    state = current.trace_state if current.trace_id == trace_id else None
    span = trace.NonRecordingSpan(trace.SpanContext(trace_id, span_id, False, trace.TraceFlags(flags), state))
    return cast("contextlib.AbstractContextManager[object]", trace.use_span(span))


def start_span(name: str, attributes: dict[str, Any]) -> Any:
    """Starts a child of the current span, without making it current. Returns None without OpenTelemetry."""
    trace = _module("opentelemetry.trace")
    return trace and trace.get_tracer("palisade").start_span(name, attributes=attributes)


def end_span(span: Any, attributes: dict[str, Any], error: BaseException | None) -> None:
    trace = _module("opentelemetry.trace")
    if trace and span is not None:
        span.set_attributes(attributes)
        if error is not None:
            span.set_status(trace.Status(trace.StatusCode.ERROR, str(error)))
        span.end()


def _module(name: str) -> Any:
    return sys.modules.get(name)
