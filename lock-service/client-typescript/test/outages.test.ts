/** Tests that slow requests, and work that hangs or waits for itself, block nothing else. */

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";

import { Client, LockHeldError } from "../src/index.js";
import { eventually, runProgram, startNode, TEST_TIMEOUT } from "./cluster.js";
import { GRANT, ScriptedNodes } from "./scripted-nodes.js";

const take = (client: Client, times: number): Promise<void>[] =>
  Array.from({ length: times }, () => client.withLock("a", () => undefined));

void test("a renewal does not queue behind other requests", async (t) => {
  const nodes = await ScriptedNodes.start(t, 1, async ({ path }) => {
    if (path !== "/v1/renew") await sleep(500);
    return [200, { ...GRANT, ttl_ms: 10_000, renew_after_ms: 100 }];
  });
  const client = new Client(nodes.urls, { timeout: TEST_TIMEOUT });
  const lock = await client.lock("a");
  const tasks = take(client, 100);
  await eventually("it is renewed", () => nodes.to("/v1/renew").length);
  assert.ok(nodes.to("/v1/acquire").length < 100);
  await Promise.all(tasks);
  await lock.release();
});

void test("work that waits for its own lock or permits gets already_held", async (t) => {
  const node = await startNode(t);
  const client = new Client(node.endpoint, { timeout: TEST_TIMEOUT });
  const isToldSo = (error: unknown): boolean => error instanceof LockHeldError && error.code === "already_held";
  for (const [name, options] of Object.entries({ exclusive: {}, permits: { permits: 2, limit: 3 } })) {
    const nested = client.withLock(name, options, () => client.lock(name, { ...options, timeout: 5000 }));
    await assert.rejects(nested, isToldSo);
  }
  await client.withLock("enough", { limit: 2 }, () => client.withLock("enough", { limit: 2 }, () => undefined));
});

void test("a warning names a forgotten lock", async (t) => {
  const node = await startNode(t);
  const program = `
    import { Client } from ${JSON.stringify(new URL("../src/index.js", import.meta.url).href)};
    const client = new Client(${JSON.stringify(node.endpoint)});
    process.on("warning", (warning) => { console.log(warning.message); process.exit(); });
    const forget = async () => { await client.lock("forgotten"); };
    await forget();
    setInterval(() => globalThis.gc(), 100);`;
  const options = ["--expose-gc", "--input-type=module", "--eval", program];
  const printed = execFileSync(process.execPath, options, { encoding: "utf8", timeout: TEST_TIMEOUT, stdio: "pipe" });
  assert.match(printed, /forgotten was leaked without a release/);
});

void test("close waits for a burst of releases that nobody awaits, for as long as they are confirmed", async (t) => {
  // Together, they take longer than `close` waits without progress.
  const count = 32 * 20;
  const nodes = await ScriptedNodes.start(t, 1, async ({ path }) => {
    if (path === "/v1/leases/revoke") await sleep(200);
    return [200, { ...GRANT, ttl_ms: 5 * TEST_TIMEOUT, renew_after_ms: TEST_TIMEOUT }];
  });
  await runProgram(`
    const client = new Client(${JSON.stringify(nodes.urls)}, { timeout: ${TEST_TIMEOUT} });
    const locks = await Promise.all(Array.from({ length: ${count} }, () => client.lock("a")));
    for (const lock of locks) lock.release();
    await client.close();
    process.exit();`);
  assert.equal(new Set(nodes.to("/v1/leases/revoke").map(({ body }) => body["lease"])).size, count);
});

void test("close warns of releases that it leaves behind, even if the process exits at once", async (t) => {
  const nodes = await ScriptedNodes.start(t, 1, ({ path }) => (path === "/v1/acquire" ? [200, GRANT] : undefined));
  const { stderr } = await runProgram(`
    const client = new Client(${JSON.stringify(nodes.urls)}, { timeout: ${TEST_TIMEOUT} });
    (await client.lock("a")).release();
    await client.close();
    process.exit();`);
  assert.match(stderr, /closed while locks are still being released/);
});
