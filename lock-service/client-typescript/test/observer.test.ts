/** Tests the observer and the spans, with the real OpenTelemetry SDK. */

import assert from "node:assert/strict";
import { createRequire } from "node:module";
import { test } from "node:test";

import { context, propagation, SpanStatusCode, trace } from "@opentelemetry/api";
import { AsyncLocalStorageContextManager } from "@opentelemetry/context-async-hooks";
import { W3CTraceContextPropagator } from "@opentelemetry/core";
import { HttpInstrumentation } from "@opentelemetry/instrumentation-http";
import { InMemorySpanExporter, SimpleSpanProcessor, TracerProvider } from "@opentelemetry/sdk-trace";

import { Client, LockHeldError, LockLostError, type Lock } from "../src/index.js";
import { FakeCluster } from "../src/testing.js";
import { eventually, TEST_TIMEOUT } from "./cluster.js";
import { GRANT, ScriptedNodes } from "./scripted-nodes.js";

const exporter = new InMemorySpanExporter();
trace.setGlobalTracerProvider(new TracerProvider({ spanProcessors: [new SimpleSpanProcessor({ exporter })] }));
context.setGlobalContextManager(new AsyncLocalStorageContextManager().enable());
propagation.setGlobalPropagator(new W3CTraceContextPropagator());

/** Runs `work` inside a new span. Returns the id of this span, and a function that lists the spans of its trace. */
async function inSpan(work: () => Promise<unknown>) {
  const { spanId, traceId } = await trace.getTracer("test").startActiveSpan("caller", async (span) => {
    await work();
    return span.spanContext();
  });
  return { spanId, spans: () => exporter.getFinishedSpans().filter((span) => span.spanContext().traceId === traceId) };
}

/** Releases a lock, fails to get one, and loses one. */
async function useLocks(cluster: FakeCluster, client: Client): Promise<void> {
  const lock = await client.lock(["a", "b"]);
  await assert.rejects(client.lock("b", { timeout: 50 }), LockHeldError);
  await lock.release();
  await lock.release();
  const lost = await client.lock("a");
  cluster.lose("a");
  await assert.rejects(lost.release(), LockLostError);
}

void test("observer learns of an aborted wait", async () => {
  const seen: string[] = [];
  const client = new FakeCluster().client({ observer: ({ kind }) => seen.push(kind) });
  await assert.rejects(client.lead("a", { signal: AbortSignal.abort() }, () => undefined));
  assert.deepEqual(seen, ["waiting", "failed"]);
});

void test("observer learns of losses after the program, and without a release", async () => {
  const cluster = new FakeCluster();
  const order: string[] = [];
  const client = cluster.client({ observer: ({ kind }) => kind === "lost" && order.push("observer") });
  const locks: Lock[] = [await client.lock("a"), await client.lock("b")];
  for (const { signal } of locks) signal.addEventListener("abort", () => order.push("program"));
  for (const name of ["a", "b"]) cluster.lose(name);
  await eventually("both are observed", () => order.length >= 4);
  assert.deepEqual(order, ["program", "program", "observer", "observer"]);
});

void test("spans of waits and holds are children of the caller's span", async () => {
  const cluster = new FakeCluster();
  const { spanId, spans } = await inSpan(() => useLocks(cluster, cluster.client()));
  await eventually("the spans are exported", () => spans().length >= 5);
  assert.ok(spans().every((span) => span.parentSpanContext?.spanId === spanId));
  assert.deepEqual(
    spans().map(({ name, attributes, status }) => [
      name,
      ...["locks", "fencing_token", "outcome"].map((key) => attributes[`palisade.${key}`]),
      status.code === SpanStatusCode.ERROR,
    ]),
    [
      ["palisade.wait", ["a", "b"], 1, "acquired", false],
      ["palisade.wait", ["b"], undefined, "failed", false],
      ["palisade.hold", ["a", "b"], 1, "released", false],
      ["palisade.wait", ["a"], 3, "acquired", false],
      ["palisade.hold", ["a"], 3, "lost", true],
    ],
  );
});

void test("the acquire continues the wait's span, also through HTTP instrumentation", async (t) => {
  const nodes = await ScriptedNodes.start(t, 1, () => [200, GRANT]);
  const client = new Client(nodes.urls, { timeout: TEST_TIMEOUT });
  const sent = (): string => String(nodes.to("/v1/acquire").at(-1)?.headers["traceparent"]);
  const given = "0123456789abcdef0123456789abcdef";
  for (const sender of ["palisade.wait", "POST"]) {
    if (sender === "POST") {
      new HttpInstrumentation({ disableIncomingRequestInstrumentation: true }).enable();
      createRequire(import.meta.url)("node:http"); // The instrumentation patches the module when it is required.
    }
    const { spans } = await inSpan(() => client.withLock("a", () => undefined));
    const span = await eventually("it is exported", () =>
      spans().find((each) => sent().includes(each.spanContext().spanId)),
    );
    assert.equal(span.name, sender);
    if (sender === "POST") {
      const wait = await eventually("it is exported", () => spans().find(({ name }) => name === "palisade.wait"));
      assert.equal(span.parentSpanContext?.spanId, wait.spanContext().spanId);
    }
    await inSpan(() => client.withLock("a", { traceparent: `00-${given}-0123456789abcdef-01` }, () => undefined));
    assert.ok(sent().includes(given));
  }
});
