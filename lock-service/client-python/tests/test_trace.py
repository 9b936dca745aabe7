"""Which requests carry a trace context, with the real OpenTelemetry."""

from __future__ import annotations

import asyncio
import unittest
from typing import Any

from opentelemetry import trace

import palisade
from cluster import eventually
from test_retries import GRANT, LEASE, Nodes, Request

PARENT = "00-0123456789abcdef0123456789abcdef-0123456789abcdef-01"
OTHER = PARENT.replace("0123456789abcdef-01", "00000000000000ff-01")
SPAN = trace.NonRecordingSpan(
    trace.SpanContext(0x0123456789ABCDEF0123456789ABCDEF, 0x0123456789ABCDEF, False, trace.TraceFlags(1))
)


def answer(_node: int, path: str, _body: Request) -> Any:
    # Due soon, so that the test sees a renewal.
    return 200, {**GRANT, "renew_after_ms": 0} if path == "/v1/acquire" else {**LEASE, "was_live": True}


class Traces(unittest.TestCase):
    def test_the_current_span_is_passed_on_except_with_renewals(self) -> None:
        nodes = Nodes(self, 1, answer)
        client = palisade.Client(nodes.urls)
        with trace.use_span(SPAN), client.lock("a"):
            eventually("the lease is renewed", lambda: "/v1/renew" in dict(nodes.traces))
        expected = {"/v1/acquire": PARENT, "/v1/renew": None, "/v1/leases/revoke": PARENT}
        self.assertEqual(dict(nodes.traces), expected)

    def test_asyncio_passes_on_the_span_of_the_task(self) -> None:
        nodes = Nodes(self, 1, answer)

        async def work() -> None:
            with trace.use_span(SPAN):
                async with palisade.AsyncClient(nodes.urls).lock("a"):
                    pass

        asyncio.run(work())
        self.assertEqual(dict(nodes.traces)["/v1/acquire"], PARENT)

    def test_what_the_caller_gives_comes_first_and_nonsense_is_not_sent(self) -> None:
        nodes = Nodes(self, 1, answer)
        client = palisade.Client(nodes.urls)
        for given, expected in [(None, None), (OTHER, OTHER), (f"{OTHER}\r\nx: y", None)]:
            nodes.traces.clear()
            with client.lock("a", traceparent=given):
                pass
            self.assertEqual(dict(nodes.traces)["/v1/acquire"], expected)
        with trace.use_span(SPAN), client.lock("a", traceparent=OTHER):
            pass
        self.assertEqual(dict(nodes.traces)["/v1/acquire"], OTHER)


if __name__ == "__main__":
    unittest.main()
