/** Tests the requests of jobs. tests/clients/protocol has the rules for runs. */

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { once } from "node:events";
import { test } from "node:test";
import { promisify } from "node:util";

import { Client, JobError, type JobOptions } from "../src/index.js";
import { FakeCluster } from "../src/testing.js";
import { eventually, TEST_TIMEOUT } from "./cluster.js";
import { GRANT, ScriptedNodes } from "./scripted-nodes.js";

const PATIENT = { timeout: TEST_TIMEOUT };
const work = (): string => "done";

void test("wrong arguments of a job send nothing", async (t) => {
  const nodes = await ScriptedNodes.start(t, 1, () => [200, GRANT]);
  const client = new Client(nodes.urls, PATIENT);
  for (const names of [["a", "b"], { oneOf: ["a"] }] as unknown as string[]) {
    await assert.rejects(client.once(names, "v1", work), /TypeError: a job has one exclusive lock/);
  }
  for (const mode of [{ shared: true }, { limit: 2 }] as unknown as JobOptions[]) {
    await assert.rejects(client.record("a", mode, work), /TypeError: a job has one exclusive lock/);
  }
  await assert.rejects(client.once("a", undefined as unknown as string, work), /TypeError: .* name of a run/);
  await assert.rejects(client.record("a", { retryFailed: true } as JobOptions, work), /unknown option `retryFailed`/);
  for (const nextDue of [new Date(NaN), Date.now(), null] as Date[]) {
    await assert.rejects(client.once("a", "v1", { nextDue }, work), /TypeError: `nextDue` must be a valid Date/);
    await assert.rejects(client.record("a", { nextDue }, work), /TypeError: `nextDue` must be a valid Date/);
  }
  for (const maxAttempts of [0, 1.5, NaN])
    await assert.rejects(client.once("a", "v1", { maxAttempts }, work), RangeError);
  assert.deepEqual(nodes.requests, []);
});

void test("a grant that comes after an abort is cancelled, so that it is no attempt", async (t) => {
  const stopping = new AbortController();
  const nodes = await ScriptedNodes.start(t, 1, () => {
    stopping.abort();
    return [200, GRANT];
  });
  const client = new Client(nodes.urls, PATIENT);
  await assert.rejects(client.once("a", "v1", { signal: stopping.signal }, work), { name: "AbortError" });
  await eventually("the lease is revoked", () => nodes.to("/v1/leases/revoke").length);
  assert.notDeepEqual(nodes.to("/v1/cancel"), []);
});

void test("if a failure is not recorded, the caller gets the work's error and a warning", PATIENT, async (t) => {
  const nodes = await ScriptedNodes.start(t, 1, ({ path }) =>
    path === "/v1/finish" ? [404, { code: "hold_not_found" }] : [200, GRANT],
  );
  const error = new Error();
  Object.defineProperty(error, "constructor", { value: { name: "€".repeat(200) } });
  // eslint-disable-next-line @typescript-eslint/no-unsafe-class-instance-assignment -- `process` is an EventEmitter
  const warned = once(process, "warning");
  await assert.rejects(
    new Client(nodes.urls, PATIENT).once("a", "v1", () => Promise.reject(error)),
    error,
  );
  assert.match(String(await warned), /the failure of the job may not be recorded/);
  assert.equal(nodes.to("/v1/finish")[0]?.body["message"], "€".repeat(170));
  await eventually("the lock is released", () => nodes.to("/v1/leases/revoke").length);
});

void test("the message of a JobError is stored as valid UTF-8, without its cause", async () => {
  const client = new FakeCluster().client(PATIENT);
  const error = new JobError("no input: \ud800", { cause: new Error("sesame") });
  await assert.rejects(
    client.record("a", () => Promise.reject(error)),
    error,
  );
  assert.equal((await client.history("a")).holds[0]?.message, "no input: \ufffd");
});

void test("after the work, Node.js no longer tracks the program's promises", async () => {
  // The test runner tracks promises itself, so this needs a process of its own.
  const program = `
    import { executionAsyncId } from "node:async_hooks";
    import { FakeCluster } from "${new URL("../src/testing.js", import.meta.url).href}";
    await new FakeCluster().client({ timeout: ${TEST_TIMEOUT} }).record("a", () => undefined);
    await null;
    console.log(String(executionAsyncId()));`;
  const { stdout } = await promisify(execFile)(process.execPath, ["--input-type=module", "-e", program], PATIENT);
  assert.equal(stdout, "0\n");
});
