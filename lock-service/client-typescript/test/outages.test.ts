/** Tests that nodes that hang only delay a program by a second or two. Many of these tests use scripted nodes. */

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";

import { Client, LockHeldError, LockLostError, type Holder } from "../src/index.js";
import { Cluster, eventually, TEST_TIMEOUT } from "./cluster.js";
import { GRANT, LEASE, ScriptedNodes } from "./scripted-nodes.js";

const TASKS = 300;
const TAKEN = { code: "lock_held", detail: "a is held by b" };

const take = (client: Client, times: number): Promise<void>[] =>
  Array.from({ length: times }, () => client.withLock("a", () => undefined));

/** An answer that never comes. */
const hang = (): Promise<undefined> => new Promise(() => undefined);

void test("many calls succeed although one node hangs", async (t) => {
  const nodes = await ScriptedNodes.start(t, 3, ({ node }) => (node === 0 ? hang() : [200, GRANT]));
  const tasks: Promise<void>[] = [];
  // Clients begin with different nodes.
  for (let count = 0; count < 6; count += 1)
    tasks.push(...take(new Client(nodes.urls, { timeout: TEST_TIMEOUT }), TASKS / 6));
  await assert.doesNotReject(Promise.all(tasks));
});

void test("a wait leaves a hung node, and keeps its ids", async (t) => {
  let hung: number | undefined;
  const nodes = await ScriptedNodes.start(t, 2, ({ node, path, body }) => {
    if (path === "/v1/acquire" && body["wait_ms"] === 0) return [409, TAKEN];
    if (path === "/v1/acquire") hung ??= node;
    return hung === node ? hang() : [200, path === "/v1/acquire" ? GRANT : LEASE];
  });
  await new Client(nodes.urls, { timeout: TEST_TIMEOUT }).withLock("a", () => undefined);
  const [first, second] = nodes.to("/v1/acquire").filter(({ body }) => body["wait_ms"] !== 0);
  assert.deepEqual(first?.body, second?.body);
  assert.notEqual(first?.node, second?.node);
});

void test("the timeout of a wait stays within a minute after many retries", async (t) => {
  let lost = 0;
  const nodes = await ScriptedNodes.start(t, 1, ({ path, body }) => {
    if (path === "/v1/acquire" && body["wait_ms"] === 0) return [409, TAKEN];
    if (path === "/v1/acquire" && (lost += 1) < 10) return undefined;
    return [200, GRANT];
  });
  await new Client(nodes.urls).withLock("a", () => undefined);
  // Nodes reject a request whose timeout is longer than a minute.
  const times = nodes.to("/v1/acquire").map(({ headers }) => Number(headers["palisade-timeout-ms"]));
  assert.ok(times.length > 10 && Math.max(...times) <= 60_000, times.join());
});

void test("a renewal does not queue behind other requests", async (t) => {
  const nodes = await ScriptedNodes.start(t, 1, async ({ path }) => {
    if (path !== "/v1/renew") await sleep(500);
    return [200, { ...GRANT, ttl_ms: 10 * TEST_TIMEOUT, renew_after_ms: 100 }];
  });
  const client = new Client(nodes.urls, { timeout: TEST_TIMEOUT });
  const lock = await client.lock("a");
  const tasks = take(client, 100);
  await eventually("it is renewed", () => nodes.to("/v1/renew").length);
  assert.ok(nodes.to("/v1/acquire").length < 100);
  await Promise.all(tasks);
  await lock.release();
});

void test("a release that no node confirms continues in the background", async (t) => {
  let isBack = false;
  const nodes = await ScriptedNodes.start(t, 2, ({ path }) =>
    path === "/v1/acquire" || isBack ? [200, { ...GRANT, ttl_ms: 10 * TEST_TIMEOUT }] : undefined,
  );
  const client = new Client(nodes.urls, { timeout: TEST_TIMEOUT });
  const lock = await client.lock("a", { ttl: 10 * TEST_TIMEOUT });
  const begin = performance.now();
  await lock.release();
  assert.ok(performance.now() - begin < TEST_TIMEOUT, "release returns long before the TTL is over");
  const asked = nodes.requests.length;
  isBack = true;
  await client.close();
  assert.ok(nodes.requests.length > asked);
});

void test("a maximum hold ends the lock, and lead only reacts to its own loss", async (t) => {
  const cluster = await Cluster.start();
  t.after(() => cluster.close());
  const [client, other] = [
    new Client(cluster.urls, { timeout: TEST_TIMEOUT }),
    new Client(cluster.urls, { timeout: TEST_TIMEOUT }),
  ];
  const lock = await client.lock("long", { maximumHold: 1000, ttl: 2 * TEST_TIMEOUT });
  await eventually("the loss is reported", () => lock.signal.aborted);
  assert.match(String(lock.signal.reason), /longer than its maximum hold of 1000 ms/);
  // The lock must become free long before its TTL is over.
  await (await other.lock("long", { timeout: TEST_TIMEOUT / 2 })).release();

  let terms = 0;
  const failed = client.lead("election", () => {
    terms += 1;
    lock.check();
  });
  await assert.rejects(failed, LockLostError);
  assert.equal(terms, 1);
});

void test("work that waits for its own lock or permits gets already_held", async (t) => {
  const cluster = await Cluster.start();
  t.after(() => cluster.close());
  const client = new Client(cluster.urls, { timeout: TEST_TIMEOUT });
  const isToldSo = (error: unknown): boolean => error instanceof LockHeldError && error.code === "already_held";
  for (const [name, options] of Object.entries({ exclusive: {}, permits: { permits: 2, limit: 3 } })) {
    const nested = client.withLock(name, options, () => client.lock(name, { ...options, timeout: 5000 }));
    await assert.rejects(nested, isToldSo);
  }
  await client.withLock("enough", { limit: 2 }, () => client.withLock("enough", { limit: 2 }, () => undefined));
});

void test("onLeader names other leaders, and tells when nobody leads", async (t) => {
  const cluster = await Cluster.start();
  t.after(() => cluster.close());
  const [client, other] = [
    new Client(cluster.urls, { timeout: TEST_TIMEOUT }),
    new Client(cluster.urls, { timeout: TEST_TIMEOUT }),
  ];
  const leaders: (Holder | undefined)[] = [];
  // Nobody gets the lock for a while after its release.
  const first = await other.lock("election", { value: "first", minimumHold: 3000 });
  const led = client.lead("election", { onLeader: (leader) => leaders.push(leader) }, () => sleep(500, "led"));
  await eventually("the leader is known", () => leaders.length);
  await first.release();
  assert.equal(await led, "led");
  assert.deepEqual(
    leaders.map((leader) => leader?.value),
    ["first", undefined],
  );
});

void test("a warning names a forgotten lock", async (t) => {
  const cluster = await Cluster.start();
  t.after(() => cluster.close());
  const program = `
    import { Client } from ${JSON.stringify(new URL("../src/index.js", import.meta.url).href)};
    const client = new Client(${JSON.stringify(cluster.urls)});
    process.on("warning", (warning) => { console.log(warning.message); process.exit(); });
    const forget = async () => { await client.lock("forgotten"); };
    await forget();
    setInterval(() => globalThis.gc(), 100);`;
  const options = ["--expose-gc", "--input-type=module", "--eval", program];
  const printed = execFileSync(process.execPath, options, { encoding: "utf8", timeout: TEST_TIMEOUT, stdio: "pipe" });
  assert.match(printed, /forgotten was forgotten without a release/);
});
