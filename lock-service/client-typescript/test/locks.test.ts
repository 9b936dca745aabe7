/** Tests the guarantees of locks on a real cluster. */

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { after, before, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";

import { Client, LockLostError, type Lock } from "../src/index.js";
import { TestNode } from "../src/testing.js";
import { eventually, get, SHORT_TTL, TEST_TIMEOUT } from "./cluster.js";

let node: TestNode;
let client: Client;
/** A second client. Inside `withLock`, the same client refuses to wait for the lock that the work already holds. */
let other: Client;

before(async () => {
  node = await TestNode.start();
  client = new Client(node.endpoint, { owner: "tests", timeout: TEST_TIMEOUT });
  other = new Client(node.endpoint, { timeout: TEST_TIMEOUT });
});

after(() => node.stop());

function view(name: string): Promise<Record<string, unknown>> {
  return get(`${node.endpoint}/v1/locks?${new URLSearchParams({ name }).toString()}`);
}

async function queueLength(name: string): Promise<number> {
  return ((await view(name))["queue"] as unknown[]).length;
}

/** Ends the lease of a lock's holder, as an administrator does. */
async function revoke(name: string): Promise<void> {
  const [holder] = await client.holders(name);
  const response = await fetch(`${node.endpoint}/v1/leases/revoke`, {
    method: "POST",
    headers: { "content-type": "application/json" },
    body: JSON.stringify({ lease_id: holder?.["lease_id"], now: true }),
  });
  assert.ok(response.ok);
}

async function waitForAbort(signal: AbortSignal): Promise<void> {
  await eventually("the loss is noticed", () => signal.aborted);
}

void test("each lock of a request has its own mode, and tokenOf knows no other lock", async () => {
  await other.withLock("a", { shared: true }, async (reader) => {
    await using both = await client.lock(["b", { name: "a", mode: "shared" }], { timeout: 0 });
    assert.equal(both.tokenOf("a"), reader.token);
    assert.throws(() => both.tokenOf("c"), TypeError);
  });
});

void test("a watch ends with the reason of its signal", async () => {
  await assert.rejects(client.watch("nothing", { signal: AbortSignal.timeout(100) }).next(), { name: "TimeoutError" });
});

void test("a reader may wait for its shared lock together with another, but not behind a writer", async () => {
  const both = [{ name: "read", mode: "shared" } as const, "read/other"];
  const { writer } = await client.withLock("read", { shared: true }, async () => {
    const blocker = await other.lock("read/other");
    const releaseLater = eventually("it waits", () => queueLength("read/other")).then(() => blocker.release());
    await Promise.all([client.withLock(both, () => undefined), releaseLater]);
    const writer = other.withLock("read", () => undefined);
    await eventually("the writer waits", () => queueLength("read"));
    await assert.rejects(client.lock(both), { code: "already_held" });
    return { writer };
  });
  await writer;
});

void test("an interrupted wait throws the signal's reason and leaves the queue", async () => {
  await other.withLock("wait", async () => {
    const interruption = new AbortController();
    const waiting = client.lock("wait", { signal: interruption.signal });
    await eventually("it waits", () => queueLength("wait"));
    interruption.abort(new Error("the request was cancelled"));
    await assert.rejects(waiting, /the request was cancelled/);
    await client.close();
    assert.equal(await queueLength("wait"), 0);
  });
});

void test("a loss aborts the signal, and is thrown at the end unless the work failed for another reason", async () => {
  const options = { ttl: SHORT_TTL };
  const lost = client.withLock("loss/1", options, async (lock) => {
    const { signal } = lock;
    await revoke("loss/1");
    await waitForAbort(signal);
    assert.ok(signal.reason instanceof LockLostError);
    assert.equal(lock.held, false);
  });
  // Most functions that take a signal throw an AbortError.
  const stopped = client.withLock("loss/2", options, async ({ signal }) => {
    await revoke("loss/2");
    await sleep(TEST_TIMEOUT, undefined, { signal });
  });
  const failed = client.withLock("loss/3", options, async ({ signal }) => {
    await revoke("loss/3");
    await waitForAbort(signal);
    throw new RangeError("something else");
  });
  await Promise.all([
    assert.rejects(lost, LockLostError),
    assert.rejects(stopped, LockLostError),
    assert.rejects(failed, RangeError),
  ]);
});

void test("the first use of a lock after a blocked event loop notices the loss", async () => {
  const uses: ((lock: Lock, signal: AbortSignal) => unknown)[] = [
    (lock) => lock.token,
    (_, signal) => {
      signal.throwIfAborted();
    },
    (_, signal) => {
      assert.equal(signal.aborted, false);
    },
    (lock) => {
      assert.equal(lock.signal.reason, undefined);
    },
    (lock) => {
      AbortSignal.any([lock.signal]).throwIfAborted();
    },
    (lock) => {
      new Request("http://node.invalid", { signal: lock.signal }).signal.throwIfAborted();
    },
  ];
  const options = { ttl: 6000, stopTime: 500 };
  const locks = await Promise.all(uses.map((_, number) => client.lock(`blocked/${number}`, options)));
  const signals = locks.map((lock) => lock.signal);
  Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, options.ttl);
  for (const [number, use] of uses.entries()) {
    assert.throws(() => use(locks[number] as Lock, signals[number] as AbortSignal));
  }
  for (const lock of locks) await assert.rejects(lock.release(), LockLostError);
});

void test("a listener is called if the lock is lost just after a test of `aborted`", async () => {
  let isTold = false;
  const lock = await client.lock("listener", { maximumHold: 200 });
  // On a busy machine, the lock may be lost even before the test.
  if (lock.signal.aborted) isTold = true;
  Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 250);
  lock.signal.addEventListener("abort", () => (isTold = true));
  await assert.rejects(lock.release(), LockLostError);
  assert.ok(isTold);
});

void test("a listener is called even if the lock was lost before it was added", async () => {
  let reason: unknown;
  const lock = await client.lock("late listener", { maximumHold: 1 });
  Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 5);
  lock.signal.addEventListener("abort", ({ target }) => (reason = (target as AbortSignal).reason as unknown));
  await assert.rejects(lock.release(), LockLostError);
  assert.ok(reason instanceof LockLostError);
});

void test("an earlier test of `aborted` does not hide a loss from `AbortSignal.any`", async () => {
  const lock = await client.lock("tested", { maximumHold: 200 });
  assert.equal(typeof lock.signal.aborted, "boolean");
  Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 250);
  assert.ok(AbortSignal.any([lock.signal]).aborted);
  await assert.rejects(lock.release(), LockLostError);
});

void test("a program that forgets a lock, or loses one, ends by itself and quietly", () => {
  const program = `
    import { Client } from ${JSON.stringify(new URL("../src/index.js", import.meta.url).href)};
    const client = new Client(${JSON.stringify(node.endpoint)});
    await client.lock("forgotten");
    const lost = await client.lock("quiet", { ttl: 6000, stopTime: 500 });
    Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 5500);
    await new Promise((resolve) => setTimeout(resolve, 100));
    process.exitCode = lost.held ? 1 : 0;`;
  const options = { encoding: "utf8", timeout: TEST_TIMEOUT } as const;
  assert.equal(execFileSync(process.execPath, ["--input-type=module", "--eval", program], options), "");
});
