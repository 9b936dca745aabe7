/** The idioms of other lock libraries, and wrong arguments, as plain JavaScript can pass them. */

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { test } from "node:test";

import {
  Client,
  LockLostError,
  type ClientOptions,
  type LeadOptions,
  type Lock,
  type OnceOptions,
} from "../src/index.js";
import { FakeCluster } from "../src/testing.js";
import { eventually, startNode, TEST_TIMEOUT } from "./cluster.js";
import { ScriptedNodes } from "./scripted-nodes.js";

type Untyped = Record<keyof Client, (...all: unknown[]) => Promise<unknown>>;

const work = (): string => "done";
const VALUES = {
  true: true,
  string: "false",
  integer: 60_000,
  fraction: -0.5,
  list: [1, 2],
  object: { a: 1 },
  map: new Map(),
  date: new Date(),
  signal: new AbortController().signal,
  controller: new AbortController(),
  promise: Promise.resolve("a"),
  function: work,
  async: async () => {
    await Promise.resolve();
  },
  generator: function* () {
    yield 1;
  },
};
const TEXT = "string integer fraction";
/** The values that each option accepts. It must reject all others. The compiler demands a row for a new option. */
const CLIENT: Record<keyof ClientOptions, string> = {
  ...{ token: "string", tokenFile: "", ca: "string", certificate: "", key: "", proxy: "", headers: "", agent: "" },
  ...{ pathPrefix: "string", owner: "string date", timeout: "integer", observer: "function async" },
};
const LOCK: Record<keyof (LeadOptions & OnceOptions), string> = {
  ...{ timeout: "integer", ttl: "integer", minimumHold: "integer", maximumHold: "integer", stopTime: "integer" },
  ...{ permits: "integer", limit: "integer", maxAttempts: "integer", nextDue: "date", signal: "signal" },
  ...{ shared: "true", throughOutages: "true", retryFailed: "true", onLeader: "function async" },
  ...{ value: "string date", owner: "string", traceparent: "string", metadata: "" },
};

async function assertRejectsOthers(name: string, accepted: string, call: (value: never) => unknown): Promise<void> {
  for (const [label, value] of Object.entries(VALUES)) {
    if (accepted.split(" ").includes(label)) continue;
    const expected = { name: /^(Type|Range)Error$/, message: new RegExp(name) };
    await assert.rejects(
      Promise.resolve().then(() => call(value as never)),
      expected,
      `${name} = ${label} in ${String(call)}`,
    );
  }
}

void test("each public parameter rejects wrong values before any request", async (t) => {
  const nodes = await ScriptedNodes.start(t, 1, () => [403, { code: "forbidden" }]);
  const client = new Client(nodes.urls);
  for (const [name, accepted] of Object.entries(CLIENT)) {
    await assertRejectsOthers(name, accepted, (it) => new Client(nodes.urls, { [name]: it }));
  }
  const calls: ((name: string, options: object, job: typeof work) => unknown)[] = [
    (name, options) => client.lock(name, options),
    (name, options, job) => client.withLock(name, options, job),
    (name, options, job) => client.lead(name, options, job),
    (name, options, job) => client.record(name, options, job),
    (name, options, job) => client.once(name, "v1", options, job),
  ];
  for (const call of calls) {
    await assertRejectsOthers("name", "string", (it) => call(it, {}, work));
    await assertRejectsOthers("option", "", (it) => call("a", it, work));
    if (call.length === 3) await assertRejectsOthers("work", "function async", (it) => call("a", {}, it));
    for (const [name, accepted] of Object.entries(LOCK)) {
      await assertRejectsOthers(name, accepted, (it) => call("a", { [name]: it }, work));
    }
  }
  const others: Parameters<typeof assertRejectsOthers>[] = [
    ["endpoints", "string", (it) => new Client(it)],
    ["option", "", (it) => new Client(nodes.urls, it)],
    ["oneOf", "", (it) => client.lock({ oneOf: it })],
    ["run", "string", (it) => client.once("a", it, work)],
    ["name", TEXT, (it) => client.holders(it)],
    ["name", TEXT, (it) => client.history(it)],
    ["run", TEXT, (it) => client.history("a", it)],
    ["name", TEXT, (it) => client.fence(it, 1)],
    ["token", "integer", (it) => client.fence("a", it)],
    ["name", "string", (it) => client.watch(it)],
    ["prefix", TEXT, (it) => client.watch({ prefix: it })],
    ["option", "", (it) => client.watch("a", it)],
    ["after", TEXT, (it) => client.watch("a", { after: it })],
    ["signal", "signal", (it) => client.watch("a", { signal: it })],
  ];
  for (const row of others) await assertRejectsOthers(...row);
  assert.deepEqual(nodes.requests, []);
});

void test("the forms of node-redlock and Web Locks name the right form, and take no lock", async () => {
  const cluster = new FakeCluster();
  const client = cluster.client({ timeout: TEST_TIMEOUT }) as unknown as Untyped;
  await assert.rejects(async () => {
    await using lock = client.lock("a") as unknown as AsyncDisposable;
    assert.ok(!(lock as unknown));
  }, /= await client.lock/);
  await assert.rejects(client.withLock(["a"], 60_000, work), /ttl: 60000/);
  await assert.rejects(client.withLock(["a"], 60_000, {}, work), /ttl: 60000/);
  await assert.rejects(client.lock(["a"], 60_000), /ttl: 60000/);
  await assert.rejects(client.lock(["a"], undefined, 60_000), /ttl: 60000/);
  await assert.rejects(client.withLock("a", {}, work, { ttl: 60_000 }), /last argument/);
  await assert.rejects(client.lock("a", work), /withLock/);
  await assert.rejects(client.lock("a", {}, work), /withLock/);
  await assert.rejects(client.withLock("a", work, { ttl: 60_000 }), /last argument/);
  await assert.rejects(client.withLock("a", { ifAvailable: true }, work), /timeout: 0/);
  await assert.rejects(client.withLock("a", { mode: "shared" }, work), /shared: true/);
  await assert.rejects(client.holders(undefined), /`name`/);
  assert.equal(await client.withLock("a", { timeout: 0 }, work), "done");
});

void test("`using` without `await` releases the lock, and reports a loss", async () => {
  const cluster = new FakeCluster();
  const client = cluster.client({ timeout: TEST_TIMEOUT });
  {
    using lock = await client.lock("a");
    assert.ok(lock.held);
  }
  await eventually("it is free", () => !cluster.isHeld("a"));
  await assert.rejects(async () => {
    using lock = await client.lock("a");
    cluster.lose(lock.name);
  }, LockLostError);
});

void test("work that takes the lock for node-redlock's signal sees a loss", async () => {
  const cluster = new FakeCluster();
  const running = cluster.client({ timeout: TEST_TIMEOUT }).withLock("a", (signal) => {
    assert.deepEqual([signal.aborted, signal.error], [false, undefined]);
    cluster.lose("a");
    assert.ok(signal.aborted && signal.error instanceof LockLostError);
  });
  await assert.rejects(running, LockLostError);
});

void test("a loss stops a child process that got the lock as its signal", async () => {
  const cluster = new FakeCluster();
  let failure: unknown;
  const running = cluster.client({ timeout: TEST_TIMEOUT }).withLock("a", async (signal) => {
    const child = spawn("sleep", ["60"], { signal: signal as never });
    const failed = new Promise((resolve) => child.on("error", resolve));
    cluster.lose("a");
    failure = await failed;
  });
  await assert.rejects(running, LockLostError);
  assert.ok(failure instanceof Error && failure.cause instanceof LockLostError);
});

void test("a bound call ignores the argument of its scheduler", async () => {
  const client = new FakeCluster().client({ timeout: TEST_TIMEOUT }) as unknown as Untyped;
  assert.equal(await client.withLock("a", {}, () => 7, new Date()), 7);
});

void test("unusual arguments that have a clear meaning stay valid", async (t) => {
  const { endpoint } = await startNode(t);
  const client = new Client([new URL(endpoint), undefined] as never, { timeout: TEST_TIMEOUT }) as unknown as Untyped;
  class Options {
    ttl = 60_000;
  }
  const unset = { signal: null, value: null, shared: 0, traceparent: "", ttl: undefined };
  for (const options of [
    undefined,
    false,
    0,
    "",
    new Options(),
    Object.create(null),
    unset,
    { shared: 1, value: new Date() },
  ]) {
    assert.equal(await client.withLock("a", options, work), "done");
  }
  for (const locking of ["b", "c"].map(client.lock.bind(client))) await ((await locking) as Lock).release();
  assert.deepEqual(await client.holders(42), []);
  for (const token of ["1", 1n]) assert.equal(await client.fence("a", token), "superseded");
});
