/** Tests what the client does when nodes fail. The nodes follow a script. */

import assert from "node:assert/strict";
import os from "node:os";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";

import { Client, LockHeldError, LockLostError, RefusedError, UnavailableError } from "../src/index.js";
import type { ClientOptions, LockOptions } from "../src/index.js";
import { GRANT, ScriptedNodes } from "./scripted-nodes.js";

void test("an exceeded quota is both refused and unavailable, and lead keeps trying", async (t) => {
  const quota = { code: "quota_exceeded", retryable: true, outcome: "not_applied", retry_after_ms: 5000 };
  let rejections = 4;
  const nodes = await ScriptedNodes.start(t, 1, () => ((rejections -= 1) >= 0 ? [429, quota] : [200, GRANT]));
  const client = new Client(nodes.urls);
  const error = await client.lock("a").catch((error: unknown) => error);
  const kinds = [UnavailableError, RefusedError, LockHeldError].filter((kind) => error instanceof kind);
  assert.deepEqual([kinds, (error as RefusedError).code], [[UnavailableError, RefusedError], quota.code]);
  assert.equal(await client.lead("a", () => "led"), "led");
});

const HELD = { code: "lock_held", detail: "the lock is held" };
const LIMIT_REACHED = { code: "limit_reached", retryable: true, outcome: "not_applied", retry_after_ms: 5000 };

void test("a wait outlasts a full queue", async (t) => {
  let rejections = 1;
  const nodes = await ScriptedNodes.start(t, 1, ({ body }) => {
    if (body["wait_ms"] === 0) return [409, HELD];
    return (rejections -= 1) >= 0 ? [503, LIMIT_REACHED] : [200, GRANT];
  });
  await (await new Client(nodes.urls).lock("a")).release();
});

void test("a wait at a full queue ends as held, even after a lost response", async (t) => {
  let losses = 1;
  const nodes = await ScriptedNodes.start(t, 1, ({ path, body }) => {
    if (path !== "/v1/acquire") return [200, GRANT];
    if ((losses -= 1) >= 0) return undefined;
    return body["wait_ms"] === 0 ? [409, HELD] : [503, LIMIT_REACHED];
  });
  await assert.rejects(new Client(nodes.urls).lock("a", { timeout: 2000 }), LockHeldError);
  assert.ok(nodes.to("/v1/cancel").length > 0);
  assert.ok(nodes.to("/v1/acquire").length < 10);
});

void test("a lease that ends late in the wait after a restore means unavailable", async (t) => {
  const nodes = await ScriptedNodes.start(t, 1, ({ body }) => [
    409,
    { code: body["wait_ms"] === 0 ? "held_back" : "lease_ended" },
  ]);
  await assert.rejects(new Client(nodes.urls).lock("a", { timeout: 500 }), UnavailableError);
});

void test("the first poll of a wait allows for a slow network", async (t) => {
  const nodes = await ScriptedNodes.start(t, 1, async ({ path, headers }) => {
    if (path !== "/v1/acquire" || Number(headers["palisade-timeout-ms"]) > 5000) return [200, GRANT];
    await sleep(Number(headers["palisade-timeout-ms"]) * 1.25);
    return [409, { granted: false }];
  });
  await (await new Client(nodes.urls, { timeout: 20_000 }).lock("a")).release();
});

void test("the first use of a lock after a suspension notices the loss", async (t) => {
  if (process.platform !== "linux") {
    t.skip("the monotonic clock counts suspension here");
    return;
  }
  const nodes = await ScriptedNodes.start(t, 1, () => [200, GRANT]);
  const lock = await new Client(nodes.urls).lock("a");
  const [wall, uptime] = [Date.now.bind(Date), os.uptime.bind(os)];
  t.mock.method(Date, "now", () => wall() - 3_600_000);
  assert.ok(lock.check() > 13_000, "setting the wall clock changes nothing");
  t.mock.method(Date, "now", () => wall() + 20_000);
  t.mock.method(os, "uptime", () => uptime() + 20);
  assert.throws(() => lock.token, LockLostError);
  await assert.rejects(lock.release(), LockLostError);
});

void test("an answer that arrived while the event loop was blocked is used", async (t) => {
  const nodes = await ScriptedNodes.start(t, 1, ({ path }) => {
    // Block the event loop after the answer is sent, and before the client can read it.
    if (path === "/v1/acquire") setImmediate(block);
    return [200, GRANT];
  });
  const block = (): void => {
    const until = performance.now() + 2500;
    while (performance.now() < until);
  };
  await new Client(nodes.urls).withLock("a", () => undefined);
  assert.equal(nodes.to("/v1/acquire").length, 1);
});

void test("wrong arguments are refused before anything is sent", async (t) => {
  assert.throws(() => new Client(""), TypeError);
  assert.throws(() => new Client("a", { token: "a\nb" }), /not an access token/);
  assert.throws(
    () => new Client("a", { tokenFile: "secret" }),
    ({ message }: Error) => message.includes("ENOENT") && !message.includes("secret"),
  );
  assert.throws(() => new Client("a", { tokn: "a" } as ClientOptions), /unknown option `tokn`/);
  const nodes = await ScriptedNodes.start(t, 1, () => undefined);
  const client = new Client(`"${nodes.urls[0]?.toUpperCase() ?? ""}/" , `);
  const wrong: [LockOptions, RegExp][] = [
    [{ ttl: 2000 }, /use 2665 ms or more/],
    [{ ttl: Infinity }, /ttl/],
    [{ timeout: -1 }, /`timeout` must be a number of milliseconds/],
    [{ shared: true, limit: 2 }, /either shared or has permits/],
    [{ traceparent: "00\r\nconnection: close" }, /W3C trace context/],
    [{ wait: 5 } as LockOptions, /unknown option `wait`/],
  ];
  for (const [options, expected] of wrong) await assert.rejects(client.lock("a", options), expected);
  await assert.rejects(client.lock([]), /name at least one/);
  for (const name of [15, undefined]) {
    await assert.rejects(client.lock(["a", name as unknown as string]), /not a lock's name/);
  }
  assert.equal(nodes.requests.length, 0);
});
