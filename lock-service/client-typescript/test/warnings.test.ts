/**
 * Tests that correct programs cause no warnings. Warnings belong to the whole process, and each file of tests has a
 * process of its own. So no test in this file may leave a client behind that still tries to release a lock.
 */

import assert from "node:assert/strict";
import { test, type TestContext } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";

import { Client } from "../src/index.js";
import { startNode, TEST_TIMEOUT } from "./cluster.js";

/** Returns a list that receives the warnings of this process until the test ends. */
function collectWarnings(t: TestContext): Error[] {
  const warnings: Error[] = [];
  const listen = (warning: Error): number => warnings.push(warning);
  process.on("warning", listen);
  t.after(() => process.off("warning", listen));
  return warnings;
}

void test("many functions can listen to the signal of a lock without a warning", async (t) => {
  const node = await startNode(t);
  const warnings = collectWarnings(t);
  await new Client(node.endpoint, { timeout: TEST_TIMEOUT }).withLock("signal", ({ signal }) =>
    Promise.all(Array.from({ length: 20 }, () => sleep(10, undefined, { signal }))),
  );
  assert.deepEqual(warnings, []);
});

void test("hundreds of waits share a signal without a warning, and an aborted wait frees the lock at once", async (t) => {
  const node = await startNode(t);
  const warnings = collectWarnings(t);
  const client = new Client(node.endpoint, { timeout: TEST_TIMEOUT });
  const holder = await new Client(node.endpoint, { timeout: TEST_TIMEOUT }).lock("shared signal");
  const stopping = new AbortController();
  const waits = Array.from({ length: 100 }, () => client.lock("shared signal", { signal: stopping.signal }));
  const ends = Promise.allSettled(waits);
  await sleep(500);
  const released = holder.release();
  stopping.abort(new Error("the program stops"));
  assert.ok((await ends).filter(({ status }) => status === "rejected").length >= 99);
  await released;
  for (let count = 0; count < 100; count += 1) {
    const stop = new AbortController();
    const aborted = client.lock(`again/${count}`, { signal: stop.signal });
    if (count % 2) await sleep(count % 3);
    stop.abort();
    // The lock may have been acquired before the abort.
    await aborted.then((lock) => lock.release()).catch(() => undefined);
    await (await client.lock(`again/${count}`, { timeout: 0 })).release();
  }
  await client.close();
  assert.deepEqual(warnings, []);
});
