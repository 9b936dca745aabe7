/** Runs the same tests against the fake cluster and a real node, to show that they agree. */

import assert from "node:assert/strict";
import { AsyncLocalStorage } from "node:async_hooks";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, readdirSync, rmSync, writeFileSync } from "node:fs";
import os from "node:os";
import path from "node:path";
import { Readable } from "node:stream";
import { after, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";

import { LockLostError, RunFailedError, type Client, type Lock } from "../src/index.js";
import { FakeCluster, TestNode } from "../src/testing.js";
import { eventually, SHORT_TTL, TEST_TIMEOUT } from "./cluster.js";

const PATIENT = { timeout: TEST_TIMEOUT };

/** Does with a real node what a `FakeCluster` can do. */
class RealCluster {
  private readonly held = new Map<string, Lock>();

  constructor(private readonly node: TestNode) {}

  async hold(name: string): Promise<void> {
    this.held.set(name, await this.node.client(PATIENT).lock(name));
  }

  async free(name: string): Promise<void> {
    await this.held.get(name)?.release();
  }

  async lose(lock: string): Promise<void> {
    const [holder] = await this.node.client(PATIENT).holders(lock);
    const body = JSON.stringify({ lock, token: holder?.token, lease_id: holder?.["lease_id"], now: true });
    const headers = { "content-type": "application/json" };
    assert.ok((await fetch(`${this.node.endpoint}/v1/locks/force-release`, { method: "POST", headers, body })).ok);
  }

  async isHeld(name: string): Promise<boolean> {
    return (await this.node.client(PATIENT).holders(name)).length > 0;
  }
}

const node = await TestNode.start();
after(() => node.stop());

function onBoth(name: string, run: (cluster: FakeCluster | RealCluster, client: Client) => Promise<void>): void {
  const fake = new FakeCluster();
  void test(`fake: ${name}`, PATIENT, () => run(fake, fake.client(PATIENT)));
  void test(`real: ${name}`, PATIENT, () => run(new RealCluster(node), node.client(PATIENT)));
}

const never = (): never => assert.fail("the work must not run");

onBoth("one of several candidates does a run, and the next run is new", async (_, client) => {
  const results = await Promise.all([1, 2, 3, 4].map(() => client.once("report", "day 1", (_, attempt) => attempt)));
  assert.deepEqual(
    results.filter(({ ran }) => ran),
    [{ ran: true, value: { number: 1, previous: undefined } }],
  );
  assert.deepEqual(await client.once("report", "day 1", { timeout: 0 }, never), { ran: false });
  const next = await client.once("report", "day 2 & more", { owner: "me" }, (lock) => lock.token);
  assert.ok(next.ran);
  const { holds, last_success, run } = await client.history("report", "day 2 & more");
  assert.deepEqual(run, { state: "succeeded", attempts: 1, token: next.value });
  assert.deepEqual(holds, [last_success]);
  assert.deepEqual([holds[0]?.owner, holds[0]?.end, holds[0]?.result], ["me", "release", "succeeded"]);
  await assert.rejects(client.once("report", "", never), { code: "invalid_request" });
});

onBoth("a failed run is tried again only on request, and up to maxAttempts", async (_, client) => {
  const error = new SyntaxError("a secret");
  const attempts: unknown[] = [];
  const fail = (_: Lock, attempt: unknown): never => {
    attempts.push(attempt);
    throw error;
  };
  const again = { retryFailed: true, maxAttempts: 2 };
  await assert.rejects(client.once("failing", "v1", fail), error);
  await assert.rejects(client.once("failing", "v1", never), RunFailedError);
  await assert.rejects(client.once("failing", "v1", again, fail), error);
  await assert.rejects(client.once("failing", "v1", again, never), RunFailedError);
  assert.deepEqual(attempts.at(-1), { number: 2, previous: "failed" });
  const { holds, last_success } = await client.history("failing");
  assert.deepEqual(
    [holds.length, holds[0]?.result, holds[0]?.message, last_success],
    [2, "failed", "SyntaxError", undefined],
  );
});

onBoth("a waiter takes over a run whose holder has lost the lock", async (cluster, client) => {
  const outside = AsyncLocalStorage.snapshot();
  let waiter: Promise<unknown> | undefined;
  const first = client.once("takeover", "v1", async () => {
    waiter = outside(() => client.once("takeover", "v1", (_, attempt) => attempt));
    assert.equal((await client.history("takeover", "v1")).run?.state, "running");
    await cluster.lose("takeover");
  });
  await assert.rejects(first, LockLostError);
  assert.deepEqual(await waiter, { ran: true, value: { number: 2, previous: "unfinished" } });
});

onBoth("a generator function is refused before it gets a lock", async (cluster, client) => {
  await cluster.hold("generator");
  const options = { timeout: 0 };
  const works: (() => unknown)[] = [
    function* () {
      yield never();
    },
    async function* () {
      yield await Promise.resolve(never());
    },
  ];
  for (const work of works) {
    await assert.rejects(client.withLock("generator", options, work), TypeError);
    await assert.rejects(client.lead("generator", options, work), TypeError);
    await assert.rejects(client.once("generator", "v1", options, work), TypeError);
    await assert.rejects(client.record("generator", options, work), TypeError);
  }
});

onBoth("work that returns before it has succeeded is no success", async (_, client) => {
  async function* generate(): AsyncGenerator {
    yield await Promise.resolve(never());
  }
  const cases: [() => unknown, ErrorConstructor][] = [
    [() => generate(), TypeError],
    [() => [generate()], TypeError],
    [() => [[new Promise(() => undefined)]], TypeError],
    [() => ({ sent: new Promise(() => undefined) }), TypeError],
    [() => [Promise.resolve(), new Promise(() => undefined)], TypeError],
    [() => [Promise.resolve(), Promise.reject(new RangeError())], RangeError],
    [() => spawn(process.execPath, ["--version"]), TypeError],
  ];
  for (const [number, [work, error]] of cases.entries()) {
    await assert.rejects(client.once("early", `v${number}`, work), error);
    assert.equal((await client.history("early", `v${number}`)).run?.state, "failed");
    await assert.rejects(client.record("early", work), error);
  }
  assert.equal((await client.history("early")).last_success, undefined);
  assert.equal((await client.record("early", () => [Promise.resolve(), "done"]))[1], "done");
});

onBoth("a result that only resembles unfinished work is a success", async (_, client) => {
  const page = { next: never, [Symbol.asyncIterator]: never };
  const results = [
    new Map([[1, 2]]).values(),
    "a".matchAll(/a/g),
    page,
    [page],
    Readable.from("ab"),
    new Response("a").body,
  ];
  for (const result of results) assert.equal(await client.record("finished", () => result), result);
});

onBoth("work that may be incomplete records no result", async (cluster, client) => {
  const [stopping, failing] = [new AbortController(), new AbortController()];
  const [reason, error] = [new Error("the program stops"), new Error("the work was stopped")];
  const options = { maxAttempts: 4 };
  const returns = client.once("stopped", "v1", { ...options, signal: stopping.signal }, () => {
    stopping.abort(reason);
  });
  await assert.rejects(returns, reason);
  const throws = client.once("stopped", "v1", { ...options, signal: failing.signal }, () => {
    failing.abort();
    throw error;
  });
  await assert.rejects(throws, error);
  await assert.rejects(
    client.once("stopped", "v1", options, (lock) => lock.release()),
    LockLostError,
  );
  const tooLong = client.once("stopped", "v1", { ...options, maximumHold: 1 }, async ({ signal }) => {
    if (!signal.aborted) await once(signal, "abort");
  });
  await assert.rejects(tooLong, LockLostError);
  await eventually("the lock is free", async () => !(await cluster.isHeld("stopped")));
  const { holds, run } = await client.history("stopped", "v1");
  assert.deepEqual([run?.state, run?.attempts, holds.filter(({ result }) => result)], ["unfinished", 4, []]);
});

onBoth("record runs every time, and a plain lock is not recorded", async (_, client) => {
  assert.equal(await client.record("recorded", () => "done"), "done");
  await client.withLock("recorded", () => undefined);
  await assert.rejects(
    client.record("recorded", () => Promise.reject(new RangeError())),
    RangeError,
  );
  const { holds, run } = await client.history("recorded");
  assert.deepEqual([holds.map(({ result }) => result), run], [["failed", "succeeded"], undefined]);
});

onBoth("oneOf gets one lock of a pool", async (cluster, client) => {
  const pool = { oneOf: ["pool/2", "pool/1", "pool/0"] };
  await cluster.hold("pool/2");
  const first = await client.lock(pool);
  await client.withLock(pool, async (second) => {
    assert.deepEqual([first.name, second.name], ["pool/1", "pool/0"]);
    assert.throws(() => second.tokenOf("pool/1"), TypeError);
    await assert.rejects(client.lock(pool, { timeout: 0 }), { code: "lock_held" });
    await assert.rejects(client.lock({ oneOf: ["pool/0"] }), { code: "already_held" });
    // The caller holds one of the three, and may wait for another.
    const waiting = client.withLock(pool, (third) => [third.name, third.token > second.token]);
    assert.equal(await Promise.race([waiting, sleep(200, "waiting")]), "waiting");
    await first.release();
    assert.deepEqual(await waiting, ["pool/1", true]);
  });
  await cluster.free("pool/2");
  await assert.rejects(client.lock(pool, { shared: true }), /`oneOf` is always exclusive/);
  await assert.rejects(client.lock({ oneOf: [] }), /no locks/);
});

onBoth("a dispatcher whose jobs start each other waits for a free lock", async (_, client) => {
  const jobs: Promise<void>[] = [];
  const start = (): void => {
    jobs.push(
      client.withLock({ oneOf: ["dispatched/0", "dispatched/1"] }, async () => {
        if (jobs.length < 4) start();
        await sleep(500);
      }),
    );
  };
  start();
  for (const job of jobs) await job;
  assert.equal(jobs.length, 4);
});

onBoth("work can start a wait for its own lock outside its async context", async (_, client) => {
  const outside = AsyncLocalStorage.snapshot();
  const { next } = await client.withLock("again", async () => {
    const next = outside(() => client.withLock("again", () => "done"));
    assert.equal(await Promise.race([next, sleep(200, "waiting")]), "waiting");
    return { next };
  });
  assert.equal(await next, "done");
});

onBoth("oneOf is refused where it would mislead", async (_, client) => {
  const withOption = { oneOf: ["a"], timeout: 0 };
  await assert.rejects(client.lock(withOption), /`timeout` belongs in the options/);
  const lead = client.lead({ oneOf: ["a", "b"] } as unknown as string, () => "led");
  await assert.rejects(lead, /`lead` cannot use `oneOf`/);
});

onBoth("a program can set a lock's name", async (_, client) => {
  const name = await client.withLock("named", (lock) => Object.assign(lock, { name: "its own" }).name);
  assert.equal(name, "its own");
});

onBoth("an aborted wait leaves the queue", async (cluster, client) => {
  await cluster.hold("aborted");
  const stopping = new AbortController();
  const waiting = client.lock("aborted", { signal: stopping.signal });
  await sleep(200);
  stopping.abort();
  await assert.rejects(waiting, { name: "AbortError" });
  await cluster.free("aborted");
  await client.withLock("aborted", PATIENT, () => undefined);
});

void test("FakeCluster keeps a wait that needs several requests", async () => {
  const cluster = new FakeCluster();
  cluster.hold("a");
  const client = cluster.client();
  const order: number[] = [];
  const waits = [SHORT_TTL, 10 * SHORT_TTL].map((ttl) => client.withLock("a", { ttl }, () => order.push(ttl)));
  await sleep(SHORT_TTL);
  cluster.free("a");
  await Promise.all(waits);
  assert.deepEqual(order, [SHORT_TTL, 10 * SHORT_TTL]);
});

void test("FakeCluster refuses what it does not imitate", async () => {
  const client = new FakeCluster().client({ pathPrefix: "locks" });
  for (const options of [{ shared: true }, { limit: 2 }]) {
    await assert.rejects(client.lock("a", options), /TestNode/);
  }
  await assert.rejects(client.watch("a").next(), /`watch`.*TestNode/);
});

void test("FakeCluster throws if it is used wrongly", async () => {
  const cluster = new FakeCluster();
  cluster.hold("theirs");
  await cluster.client().withLock("ours", () => {
    const mistakes = [
      ["lose", "free"],
      ["lose", "theirs"],
      ["hold", "ours"],
      ["free", "ours"],
    ] as const;
    for (const [method, name] of mistakes) assert.throws(cluster[method].bind(cluster, name), /cannot/);
  });
  assert.deepEqual([cluster.isHeld("ours"), cluster.isHeld("theirs")], [false, true]);
});

void test("TestNode leaves nothing behind, and explains a failed start", async (t) => {
  const folder = mkdtempSync(path.join(os.tmpdir(), "palisade-typescript-"));
  const { env } = process;
  t.after(() => {
    process.env = env;
    rmSync(folder, { recursive: true });
  });
  t.mock.method(os, "tmpdir", () => folder);
  const stopped = await TestNode.start();
  await stopped.stop();
  await assert.rejects(fetch(`${stopped.endpoint}/healthz`));

  const broken = path.join(folder, "broken");
  writeFileSync(broken, '#!/bin/sh\necho "no ${PALISADE_NAME}disk" >&2; exit 3', { mode: 0o700 });
  process.env = { ...env, PALISADED: broken, PALISADE_NAME: "inherited" };
  await assert.rejects(TestNode.start(), /exit status 3.*no disk/s);
  process.env = { ...env, PALISADED: `${broken}-missing` };
  await assert.rejects(TestNode.start(), /set PALISADED/);
  assert.deepEqual(readdirSync(folder), ["broken"]);
});
