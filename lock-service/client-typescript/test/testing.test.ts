/** Runs the same tests against the fake cluster and a real node, to show that they agree. */

import assert from "node:assert/strict";
import { AsyncLocalStorage } from "node:async_hooks";
import { spawn } from "node:child_process";
import { mkdtempSync, readdirSync, rmSync, writeFileSync } from "node:fs";
import os from "node:os";
import path from "node:path";
import { Readable } from "node:stream";
import { after, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";

import { type Client, type Lock } from "../src/index.js";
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

onBoth("a wait outlasts the client's request timeout", async (cluster) => {
  await cluster.hold("long");
  const options = { timeout: 3000 };
  const client = cluster instanceof FakeCluster ? cluster.client(options) : node.client(options);
  const waiting = client.lock("long");
  await Promise.race([waiting, sleep(options.timeout + 500)]);
  await cluster.free("long");
  await (await waiting).release();
});

onBoth("a run needs a name", async (_, client) => {
  await assert.rejects(client.once("report", "", never), { code: "invalid_request" });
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
    [() => [[sleep(50)]], TypeError],
    [() => ({ sent: sleep(50) }), TypeError],
    [() => [Promise.resolve(), sleep(50)], TypeError],
    [() => [Promise.resolve(), Promise.reject(new RangeError())], RangeError],
    [() => spawn(process.execPath, ["--version"]), TypeError],
    [() => Readable.from("ab"), TypeError],
    [() => new Response("a").body, TypeError],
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
    { body: Readable.from("ab") },
    new Response("a"),
  ];
  for (const result of results) assert.equal(await client.record("finished", () => result), result);
});

onBoth("aborted work records no result", async (cluster, client) => {
  const [stopping, failing] = [new AbortController(), new AbortController()];
  const [reason, error] = [new Error("the program stops"), new Error("the work was stopped")];
  const returns = client.once("stopped", "v1", { signal: stopping.signal }, () => {
    stopping.abort(reason);
  });
  await assert.rejects(returns, reason);
  const throws = client.once("stopped", "v1", { signal: failing.signal }, () => {
    failing.abort();
    throw error;
  });
  await assert.rejects(throws, error);
  await eventually("the lock is free", async () => !(await cluster.isHeld("stopped")));
  const { holds, run } = await client.history("stopped", "v1");
  assert.deepEqual([run?.state, run?.attempts, holds.filter(({ result }) => result)], ["unfinished", 2, []]);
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

void test("FakeCluster keeps a wait that needs several requests, also with a path prefix", async () => {
  const cluster = new FakeCluster();
  cluster.hold("a");
  const client = cluster.client({ pathPrefix: "locks" });
  const order: number[] = [];
  const waits = [SHORT_TTL, 10 * SHORT_TTL].map((ttl) => client.withLock("a", { ttl }, () => order.push(ttl)));
  await sleep(SHORT_TTL);
  cluster.free("a");
  await Promise.all(waits);
  assert.deepEqual(order, [SHORT_TTL, 10 * SHORT_TTL]);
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
