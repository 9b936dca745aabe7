/** Tests that the client believes only answers to its own requests, and no more than they say. */

import assert from "node:assert/strict";
import { once } from "node:events";
import http from "node:http";
import type { AddressInfo } from "node:net";
import { test, type TestContext } from "node:test";

import { Client, LockHeldError } from "../src/index.js";
import { eventually, TEST_TIMEOUT } from "./cluster.js";
import { GRANT, ScriptedNodes, type Json } from "./scripted-nodes.js";

const OTHER = "0".repeat(32);
const TAKEN = { code: "lock_held", detail: "taken" };
const LONG = { ...GRANT, ttl_ms: 600_000, renew_after_ms: 300 };

/** Starts a node that gives these answers, and then repeats the last. */
async function inTurn(t: TestContext, ...answers: Json[]): Promise<[Client, ScriptedNodes]> {
  const nodes = await ScriptedNodes.start(t, 1, () => [200, answers.length > 1 ? answers.shift() : answers[0]]);
  return [new Client(nodes.urls, { timeout: TEST_TIMEOUT }), nodes];
}

void test("lock repeats after a foreign answer", async (t) => {
  for (const foreign of [
    { ...GRANT, lease_id: OTHER },
    { ...GRANT, request_id: OTHER },
    { ...GRANT, locks: [{ lock: "b", token: 7 }] },
    { code: "lease_ended", lease_id: OTHER },
    { result: "cancelled", position: "1.0" },
  ]) {
    const [client, nodes] = await inTurn(t, foreign, TAKEN);
    await assert.rejects(client.lock("a", { timeout: 0 }), LockHeldError);
    assert.ok(nodes.connections >= 2);
  }
});

void test("oneOf believes only one lock of its list", async (t) => {
  for (const names of [["c"], ["a", "b"], []]) {
    const [client] = await inTurn(t, { ...GRANT, locks: names.map((lock) => ({ lock, token: 7 })) }, TAKEN);
    await assert.rejects(client.lock({ oneOf: ["a", "b"] }, { timeout: 0 }), LockHeldError);
  }
});

void test("fence ignores the verdict on another token", async (t) => {
  const current = { lock: "a", position: "1.0", token: 8, verdict: "current" };
  const [client] = await inTurn(t, current, { ...current, token: 7, verdict: "superseded" });
  assert.equal(await client.fence("a", 7), "superseded");
});

void test("holders skips interim responses", async (t) => {
  const server = http.createServer((_, response) => {
    response.writeProcessing();
    response.end(JSON.stringify({ lock: "a", holders: [{ token: 7 }], position: "1.0" }));
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  t.after(() => {
    server.closeAllConnections();
    server.close();
  });
  const client = new Client(`127.0.0.1:${(server.address() as AddressInfo).port}`);
  assert.deepEqual(await client.holders("a"), [{ token: 7 }]);
});

void test("renew ignores foreign and old answers", async (t) => {
  for (const foreign of [{ lease_id: OTHER }, { position: "0.0" }]) {
    // A late grant is renewed before `lock` returns, so the answers change only afterwards.
    const answer = { ...LONG, ttl_ms: 100_000 };
    const [client, nodes] = await inTurn(t, answer);
    await client.withLock("a", async (lock) => {
      Object.assign(answer, LONG, foreign);
      const renewals = nodes.to("/v1/renew").length;
      await eventually("it is repeated", () => nodes.to("/v1/renew").length >= renewals + 2);
      assert.ok(lock.check() < 100_000);
    });
  }
});

void test("a renewal without the lock is a loss", async (t) => {
  for (const holds of [[], [{ lock: "a", token: 8 }]]) {
    const answer = { ...LONG };
    const [client] = await inTurn(t, answer);
    const lock = await client.lock("a");
    Object.assign(answer, { holds });
    await eventually("the loss is noticed", () => lock.signal.aborted);
    await assert.rejects(lock.release(), /no longer holds/);
  }
});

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
