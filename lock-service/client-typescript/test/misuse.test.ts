/** Wrong and unusual arguments, as plain JavaScript can pass them. */

/* eslint-disable @typescript-eslint/no-unsafe-never -- `never` gets the wrong values past the compiler */

import assert from "node:assert/strict";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";

import {
  Client,
  LockLostError,
  type ClientOptions,
  type LeadOptions,
  type Lock,
  type LockOptions,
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

void test("an owner, metadata or a value of the wrong type is refused", async () => {
  const client = new FakeCluster().client({ timeout: TEST_TIMEOUT });
  for (const options of [{ owner: 1 }, { metadata: { a: 1 } }, { metadata: new Map() }, { metadata: null }]) {
    const message = new RegExp(`\`${Object.keys(options).join()}\``);
    await assert.rejects(client.lock("a", options as unknown as LockOptions), { name: "TypeError", message });
  }
  const setting = client.withLock("a", (lock) => lock.setValue(undefined as unknown as null));
  await assert.rejects(setting, { name: "TypeError", message: /`value`/ });
});

void test("arguments in the wrong place are rejected, and take no lock", async () => {
  const client = new FakeCluster().client({ timeout: TEST_TIMEOUT }) as unknown as Untyped;
  await assert.rejects(client.withLock(["a"], 60_000, work), /`options` must be an object/);
  await assert.rejects(client.withLock("a", work, { ttl: 60_000 }), /`options` must be an object/);
  await assert.rejects(client.withLock("a", { ifAvailable: true }, work), /unknown option `ifAvailable`/);
  await assert.rejects(client.lock(["a"], 60_000), /`options` must be an object/);
  await assert.rejects(client.lock("a", work), /`options` must be an object/);
  await assert.rejects(client.lock("a", {}, work), /two arguments/);
  await assert.rejects(client.holders(undefined), /`name`/);
  assert.equal(await client.withLock("a", { timeout: 0 }, work), "done");
});

void test("`lock` returns an ordinary promise, whose properties a logger or a proxy can read", async () => {
  const cluster = new FakeCluster();
  const locking = cluster.client({ timeout: TEST_TIMEOUT }).lock("a");
  for (const key of Reflect.ownKeys(locking)) Reflect.get(locking, key);
  await using lock = await locking;
  assert.ok(lock.held);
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

void test("work that tests `aborted` and `error` on its lock, as with node-redlock, sees a loss but no release", async () => {
  const cluster = new FakeCluster();
  const client = cluster.client({ timeout: TEST_TIMEOUT });
  const released = await client.withLock("a", (lock) => lock);
  assert.deepEqual([released.aborted, released.error], [false, undefined]);
  const lost = await client.lock("a");
  cluster.lose("a");
  assert.ok(lost.aborted && lost.error instanceof LockLostError);
});

void test("a function that gets the lock in place of its signal rejects it, or sees its loss", async () => {
  const cluster = new FakeCluster();
  const signal = (await cluster.client({ timeout: TEST_TIMEOUT }).lock("a")) as never;
  assert.throws(() => new Request("http://127.0.0.1", { signal }), { name: "TypeError", message: /AbortSignal/ });
  assert.throws(() => AbortSignal.any([signal]), { name: "TypeError", message: /AbortSignal/ });
  await sleep(1, undefined, { signal });
  const sleeping = sleep(TEST_TIMEOUT, undefined, { signal });
  cluster.lose("a");
  await assert.rejects(sleeping, (error: Error) => error.cause instanceof LockLostError);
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
