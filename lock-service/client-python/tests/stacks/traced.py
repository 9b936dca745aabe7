"""Uses locks with OpenTelemetry's SDK and its instrumentation of HTTP. Prints the spans as JSON."""

import asyncio
import contextlib
import json
import os
import time

import httpx
from opentelemetry import trace
from opentelemetry.instrumentation.httpx import HTTPXClientInstrumentor
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

import palisade

exporter, provider = InMemorySpanExporter(), TracerProvider()
provider.add_span_processor(SimpleSpanProcessor(exporter))
trace.set_tracer_provider(provider)
HTTPXClientInstrumentor().instrument()
tracer, TTL = trace.get_tracer("shop"), float(os.environ["TTL"])
client = palisade.Client(timeout=60, transport=httpx.HTTPTransport())


async def use_asyncio():
    async with palisade.AsyncClient(timeout=60, transport=httpx.AsyncHTTPTransport()).lock("asyncio"):
        pass


with tracer.start_as_current_span("caller"):
    with client.lock("threads", ttl=TTL, stop_time=0):
        time.sleep(TTL + 0.5)
        with contextlib.suppress(palisade.LockHeld):
            client.lock("threads", timeout=0, traceparent=f"00-{1:032x}-{2:016x}-01").acquire()
    asyncio.run(use_asyncio())
    with contextlib.suppress(palisade.LockLost), client.lock("lost", maximum_hold=0.01):
        time.sleep(0.02)

# Another thread may end the span of the lost lock. The test has a deadline.
while sum(span.name == "palisade.hold" for span in exporter.get_finished_spans()) < 3:
    time.sleep(0.01)
print(json.dumps([json.loads(span.to_json()) for span in exporter.get_finished_spans()]))
