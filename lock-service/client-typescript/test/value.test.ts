/** Tests the owner, the metadata, and a value that changes. */

import assert from "node:assert/strict";
import { test } from "node:test";

import { Client, type LockOptions } from "../src/index.js";
import { TEST_TIMEOUT } from "./cluster.js";
import { GRANT, ScriptedNodes } from "./scripted-nodes.js";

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
