/** This test stops the timers of all clients in its process, so it has a file of its own. */

import assert from "node:assert/strict";
import { test } from "node:test";

import { timers } from "../src/clock.js";
import { Client } from "../src/index.js";
import { TEST_TIMEOUT } from "./cluster.js";
import { GRANT, ScriptedNodes } from "./scripted-nodes.js";

const TASKS = 300;
const HOUR = 3_600_000;

void test("many tasks share few connections", { timeout: TEST_TIMEOUT }, async (t) => {
  // An attempt that times out closes connections. Without timers, none does, however slow the machine is.
  t.mock.method(timers(), "setTimeout", () => setTimeout(() => undefined));
  const nodes = await ScriptedNodes.start(t, 1, () => [200, { ...GRANT, ttl_ms: HOUR, renew_after_ms: HOUR / 3 }]);
  const client = new Client(nodes.urls, { timeout: TEST_TIMEOUT });
  await Promise.all(Array.from({ length: TASKS }, () => client.withLock("a", { ttl: HOUR }, () => undefined)));
  await client.close();
  assert.equal(nodes.requests.length, 2 * TASKS);
  assert.ok(nodes.connections <= 64, `${nodes.connections} connections`);
});
