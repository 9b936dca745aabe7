/** Runs the same tests against the fake cluster and a real node, to show that they agree. */

import assert from "node:assert/strict";
import { AsyncLocalStorage } from "node:async_hooks";
import { once } from "node:events";
import { mkdtempSync, readdirSync, rmSync, writeFileSync } from "node:fs";
import os from "node:os";
import path from "node:path";
import { after, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";

import { LockHeldError, LockLostError, type Client, type Lock } from "../src/index.js";
import { FakeCluster, TestNode } from "../src/testing.js";
import { SHORT_TTL, TEST_TIMEOUT } from "./cluster.js";

const ttl = SHORT_TTL;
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

onBoth("hold keeps the program out until free", async (cluster, client) => {
  await cluster.hold("held");
  await assert.rejects(client.lock("held", { timeout: 0 }), { name: "LockHeldError", code: "lock_held" });
  await assert.rejects(client.lock(["other", "held"], { timeout: 200 }), LockHeldError);
  assert.equal(await cluster.isHeld("other"), false);
  const waiting = client.withLock("held", () => "done");
  assert.equal(await Promise.race([waiting, sleep(200, "waiting")]), "waiting");
  await cluster.free("held");
  assert.equal(await waiting, "done");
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
  const oneOf = Array.from({ length: 1025 }, (_, number) => String(number));
  await assert.rejects(client.lock({ oneOf }), { code: "invalid_request" });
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

onBoth("lose aborts the signal, and frees all locks of the request", async (cluster, client) => {
  const lock = await client.lock(["lost", "too"], { ttl });
  const losing = cluster.lose("lost");
  if (losing) await Promise.all([losing, once(lock.signal, "abort")]);
  assert.throws(() => lock.token, LockLostError);
  assert.deepEqual([await cluster.isHeld("lost"), await cluster.isHeld("too")], [false, false]);
  await assert.rejects(lock.release(), /the cluster ended its lease/);
});

onBoth("lead runs again after lose", async (cluster, client) => {
  const tokens: number[] = [];
  await client.lead("election", { ttl }, async ({ token, signal }) => {
    if (tokens.push(token) === 1) await Promise.all([once(signal, "abort"), cluster.lose("election")]);
  });
  const [first = 0, second = 0] = tokens;
  assert.ok(tokens.length === 2 && second > first, tokens.join());
});

onBoth("holders and fence follow the grants", async (_, client) => {
  const old = await client.withLock("read", (lock) => lock.token);
  await client.withLock("read", { value: "here" }, async ({ token }) => {
    const holders = (await client.holders("read")).map((holder) => [holder.value, holder.token]);
    assert.deepEqual(holders, [["here", token]]);
    const verdicts = await Promise.all([old, token, token + 1e9].map((each) => client.fence("read", each)));
    assert.deepEqual(verdicts, ["superseded", "current", "unknown"]);
  });
  for (const names of ["", ["a", "a"]]) await assert.rejects(client.lock(names), { code: "invalid_request" });
});

onBoth("setValue changes what holders shows", async (cluster, client) => {
  const names = ["value/a", "value/b"];
  const lock = await client.lock(names, { owner: "alice", value: "starting", metadata: { version: "2" } });
  for (const value of ["ready", null]) {
    await lock.setValue(value);
    for (const name of names) {
      const [holder] = await client.holders(name);
      assert.deepEqual([holder?.owner, holder?.value], ["alice", value]);
    }
  }
  await cluster.lose("value/a");
  await assert.rejects(lock.setValue("late"), LockLostError);
  assert.ok(lock.signal.aborted);
});

onBoth("minimumHold keeps others out until it is over", async (cluster, client) => {
  await client.withLock("long", { minimumHold: 3_600_000 }, () => undefined);
  await assert.rejects(client.lock("long", { timeout: 0 }), LockHeldError);
  assert.equal(await cluster.isHeld("long"), false);
  const begin = performance.now();
  await client.withLock("short", { minimumHold: 500 }, () => undefined);
  await client.withLock("short", () => undefined);
  assert.ok(performance.now() - begin >= 450);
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
