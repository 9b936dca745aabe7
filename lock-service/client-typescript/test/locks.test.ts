/** Tests the guarantees of locks on a real cluster. */

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { after, before, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";

import { Client, LockHeldError, LockLostError, RefusedError, type Lock } from "../src/index.js";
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

void test("a lock has one holder, and the next holder has a higher fencing token", async () => {
  const first = await client.withLock("one", { value: "10.0.0.1:80" }, async (lock) => {
    await assert.rejects(client.lock("one", { timeout: 0 }), (error: Error) => {
      assert.ok(error instanceof LockHeldError);
      assert.match(error.message, /^the lock one is held by tests.*; try again later/);
      return true;
    });
    await assert.rejects(client.lock("one", { timeout: 200 }), /the work under this lock already holds one/);
    await assert.rejects(other.lock("one", { timeout: 200 }), /held by tests/);
    const [holder, ...more] = await client.holders("one");
    assert.deepEqual([holder?.owner, holder?.value, holder?.token], ["tests", "10.0.0.1:80", lock.token]);
    assert.equal(more.length, 0);
    assert.equal(await client.fence("one", lock.token), "current");
    return lock.token;
  });
  await client.withLock("one", async (lock) => {
    assert.ok(lock.token > first);
    assert.equal(await client.fence("one", first), "superseded");
    assert.equal(await client.fence("one", lock.token + 1000), "unknown");
  });
});

void test("shared locks, permits, several at once, and a minimum hold", async () => {
  const readers = [await client.lock("a", { shared: true }), await client.lock("a", { shared: true })];
  await assert.rejects(client.lock(["b", "a"], { timeout: 0 }), LockHeldError);
  const both = await client.lock(["b", { name: "a", mode: "shared" }], { timeout: 0 });
  assert.equal(both.token, both.tokenOf("b"));
  assert.equal(both.tokenOf("a"), readers[0]?.token);
  assert.throws(() => both.tokenOf("c"), TypeError);
  await Promise.all([...readers, both].map((lock) => lock.release()));

  const permits = [
    await client.lock("a", { permits: 2, limit: 3 }),
    await client.lock("a", { limit: 3, timeout: Infinity }),
  ];
  await assert.rejects(client.lock("a", { limit: 3, timeout: 0 }), LockHeldError);
  await Promise.all(permits.map((lock) => lock.release()));

  await (await client.lock("a", { minimumHold: 60_000 })).release();
  await assert.rejects(client.lock("a", { timeout: 0 }), LockHeldError);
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

void test("the leader is called again after a loss, and resigns by returning", async () => {
  const terms: number[] = [];
  const result = await client.lead("leader", { ttl: SHORT_TTL }, async (leadership) => {
    terms.push(leadership.token);
    if (terms.length === 1) {
      await revoke("leader");
      await waitForAbort(leadership.signal);
    }
    return "resigned";
  });
  assert.equal(result, "resigned");
  assert.equal(terms.length, 2);
  assert.deepEqual(await client.holders("leader"), []);
});

void test("a watch reports each event once, and can resume after any event", async () => {
  await client.withLock("watched", () => undefined);
  const seen: string[] = [];
  let position = "";
  for await (const event of client.watch("watched", { after: "1.0" })) {
    seen.push(event.type);
    position = event.position;
    if (event.type === "granted") break;
  }
  for await (const event of client.watch({ prefix: "watched" }, { after: position })) {
    seen.push(event.type);
    break;
  }
  assert.deepEqual(seen, ["granted", "released"]);
  const signal = AbortSignal.timeout(100);
  await assert.rejects(client.watch("nothing", { signal }).next(), { name: "TimeoutError" });
  const gone = client.watch("watched", { after: `1.0@${"0".repeat(32)}` }).next();
  await assert.rejects(gone, (error) => error instanceof RefusedError && error.code === "position_gone");
});

void test("https at a node without TLS is explained", async () => {
  const wrong = new Client(node.endpoint.replace("http:", "https:"), { timeout: 500 });
  // On a busy machine, a call can time out first.
  await eventually("the error says why", () => assert.rejects(wrong.lock("a"), /http, not https/).then(() => true));
});
