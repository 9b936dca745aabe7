/** Tests the loop that renews all leases of a client. */

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { json } from "node:stream/consumers";
import { test } from "node:test";

import { Client, type LockLostError } from "../src/index.js";
import { leaseId, Question } from "../src/question.js";
import { splitIntoBatches } from "../src/renewal.js";
import { FakeTransport } from "../src/testing/fake-transport.js";
import { Claim, Table } from "../src/testing/table.js";
import { eventually, TEST_TIMEOUT } from "./cluster.js";
import { GRANT, ScriptedNodes, type Json } from "./scripted-nodes.js";

const PATIENT = { timeout: TEST_TIMEOUT };

void test("splitIntoBatches keeps the limits of a request", () => {
  const leases = (length: number, bytes: number, timeLeft: number) =>
    Array.from({ length }, () => ({ bytes, timeLeft }));
  const sizes = (...all: { bytes: number; timeLeft: number }[][]) =>
    splitIntoBatches(all.flat()).map(({ length }) => length);
  assert.deepEqual(sizes(leases(2050, 70, 9000)), [1024, 1024, 2]);
  assert.deepEqual(sizes(leases(5, 1 << 19, 9000)), [2, 2, 1]);
  assert.deepEqual(sizes(leases(2, 1 << 21, 9000)), [1, 1]);
  assert.deepEqual(sizes(leases(3, 70, 9000), leases(1, 70, 5000)), [4]);
});

void test("a failing renewal lets the process exit once its lock is released", async (t) => {
  const nodes = await ScriptedNodes.start(t, 1, ({ path }) =>
    path === "/v1/renew"
      ? [503, { code: "no_leader", retryable: true }]
      : [200, { ...GRANT, ttl_ms: 100_000, renew_after_ms: 5000 }],
  );
  const program = `
    import { once } from "node:events";
    import { Client } from "palisade-client";
    const client = new Client(process.argv[1], { timeout: ${TEST_TIMEOUT} });
    await client.withLock("a", () => once(process.stdin.resume(), "end"));`;
  const child = spawn(process.execPath, ["--input-type=module", "--eval", program, nodes.urls.join()]);
  t.after(() => child.kill());
  await eventually("a renewal is tried", () => nodes.to("/v1/renew").length > 0);
  child.stdin.end();
  await eventually("the process has ended", () => child.exitCode === 0);
});

// A client renews the leases of a fake only after hours, so this test sends the request itself.
void test("the fake has a result for each lease of a renewal", async () => {
  const table = new Table();
  const leases = ["a", "b"].map((name) => table.add(new Claim(name.repeat(32), [name], undefined)).secret);
  const request = {
    path: "/v1/renew",
    headers: {},
    onAbort: () => undefined,
    onConnected: () => undefined,
  };
  const { body } = await new FakeTransport(table).send({ ...request, body: JSON.stringify({ leases }) });
  const reply = (await json(body)) as Json;
  const renewed = leases.map((secret = "") => ({ id: leaseId(secret), after: undefined }));
  assert.ok(new Question("/v1/renew", { leases }, { renewed }).isAnsweredBy(reply));
});

void test("maximumHold leaves the stop time after a pause", async (t) => {
  const nodes = await ScriptedNodes.start(t, 1, () => [200, GRANT]);
  const client = new Client(nodes.urls, PATIENT);
  const lock = await client.lock("a", { maximumHold: 100, stopTime: 500 });
  const pausedUntil = performance.now() + 700;
  while (performance.now() < pausedUntil);
  await eventually("it is freed", () => nodes.to("/v1/leases/revoke").length);
  assert.ok(!lock.held && performance.now() >= pausedUntil + 480);
});

void test("maximumHold aborts the signal while a renewal hangs", PATIENT, async (t) => {
  const nodes = await ScriptedNodes.start(t, 1, ({ path }) =>
    path === "/v1/renew" ? new Promise(() => undefined) : [200, { ...GRANT, ttl_ms: 30_000, renew_after_ms: 500 }],
  );
  const options = { ttl: 3_600_000, maximumHold: 2000 };
  const hanging = new Client(nodes.urls, PATIENT).withLock("a", options, ({ signal }) => once(signal, "abort"));
  await assert.rejects(hanging, /maximum hold/);
});

void test("the first use after a blocked event loop names the pause, before any timer has fired", async (t) => {
  const nodes = await ScriptedNodes.start(t, 1, () => [200, { ...GRANT, ttl_ms: 4000, renew_after_ms: 1000 }]);
  const lock = await new Client(nodes.urls, PATIENT).lock("a", { ttl: 4000, stopTime: 0 });
  Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 4000);
  assert.throws(() => lock.check(), { lossCause: "paused", message: /this process was paused for \d+\.\d s$/ });
  assert.equal((lock.signal.reason as LockLostError).lossCause, "paused");
});
