/** Tests the owner, the metadata, and a value that changes. */

import assert from "node:assert/strict";
import { test } from "node:test";

import { Client, LockLostError, type LockOptions } from "../src/index.js";
import { TEST_TIMEOUT } from "./cluster.js";
import { GRANT, ScriptedNodes } from "./scripted-nodes.js";

void test("setValue waits for the call before it", async (t) => {
  let position = 1_000_000;
  const nodes: ScriptedNodes = await ScriptedNodes.start(t, 1, ({ path }) => {
    if (path !== "/v1/update") return [200, { ...GRANT, ttl_ms: 600_000, renew_after_ms: 200_000 }];
    return nodes.to(path).length === 1 ? undefined : [200, { lock: "a", position: `${(position += 1)}.0` }];
  });
  const lock = await new Client(nodes.urls, { timeout: TEST_TIMEOUT }).lock("a");
  await Promise.all([lock.setValue("old"), lock.setValue("new")]);
  await lock.release();
  await assert.rejects(lock.setValue("late"), LockLostError);
  const values = nodes.to("/v1/update").map(({ body }) => body["value"]);
  assert.match(values.join(), /^old(,old)+(,new)+$/);
});

void test("an owner, metadata or a value of the wrong type is refused", async (t) => {
  const nodes = await ScriptedNodes.start(t, 1, () => [200, GRANT]);
  const client = new Client(nodes.urls, { timeout: TEST_TIMEOUT });
  for (const options of [{ owner: 1 }, { metadata: { a: 1 } }, { metadata: new Map() }, { metadata: null }]) {
    const message = new RegExp(`\`${Object.keys(options).join()}\``);
    await assert.rejects(client.lock("a", options as unknown as LockOptions), { name: "TypeError", message });
  }
  const setting = client.withLock("a", (lock) => lock.setValue(undefined as unknown as null));
  await assert.rejects(setting, { name: "TypeError", message: /`value`/ });
});
