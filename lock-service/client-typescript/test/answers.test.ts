/** Tests that the client believes no more than answers say. tests/clients/protocol has the cases of all clients. */

import assert from "node:assert/strict";
import { test, type TestContext } from "node:test";

import { Client } from "../src/index.js";
import { eventually, TEST_TIMEOUT } from "./cluster.js";
import { GRANT, ScriptedNodes, type Json } from "./scripted-nodes.js";

const TAKEN = { code: "lock_held", detail: "taken" };
const LONG = { ...GRANT, ttl_ms: 600_000, renew_after_ms: 300 };

/** Starts a node that gives these answers, and then repeats the last. */
async function inTurn(t: TestContext, ...answers: Json[]): Promise<[Client, ScriptedNodes]> {
  const nodes = await ScriptedNodes.start(t, 1, () => [200, answers.length > 1 ? answers.shift() : answers[0]]);
  return [new Client(nodes.urls, { timeout: TEST_TIMEOUT }), nodes];
}

void test("lock counts only with what is left of the grant", async (t) => {
  const [client] = await inTurn(t, TAKEN, { ...LONG, renew_after_ms: 200_000 }, { ...GRANT, remaining_ms: 13_000 });
  assert.ok((await client.withLock("a", { ttl: 600_000 }, (lock) => lock.check())) < 13_000);
});

void test("lock refuses an old grant that has ended", async (t) => {
  const nodes: ScriptedNodes = await ScriptedNodes.start(t, 1, async ({ path, body }) => {
    if (body["wait_ms"] === 0) return [409, TAKEN];
    if (path === "/v1/acquire") await eventually("a new lease is renewed", () => nodes.to("/v1/renew").length >= 2);
    return [200, { ...LONG, holds: [] }];
  });
  await assert.rejects(new Client(nodes.urls).lock("a"), /no longer holds/);
});

void test("maximumHold leaves the stop time after a pause", async (t) => {
  const [client, nodes] = await inTurn(t, GRANT);
  const lock = await client.lock("a", { maximumHold: 100, stopTime: 500 });
  const pausedUntil = performance.now() + 700;
  while (performance.now() < pausedUntil);
  await eventually("it is freed", () => nodes.to("/v1/leases/revoke").length);
  assert.ok(!lock.held && performance.now() >= pausedUntil + 480);
});
