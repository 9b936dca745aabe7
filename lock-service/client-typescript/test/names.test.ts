/** Tests with a fake resolver that fails or hangs. The scripted nodes listen at 127.0.0.1. */

import assert from "node:assert/strict";
import dns from "node:dns";
import { test, type TestContext } from "node:test";

import { Client } from "../src/index.js";
import { eventually, TEST_TIMEOUT } from "./cluster.js";
import { GRANT, ScriptedNodes } from "./scripted-nodes.js";

/** Two nodes with host names, and their client. */
class Lab {
  /** What the resolver does with both names. */
  answer: "127.0.0.1" | "127.0.0.2" | "fail" | "hang" = "127.0.0.1";
  readonly lookups: string[] = [];
  /** This node closes each connection without an answer. */
  dead: number | undefined;
  nodes!: ScriptedNodes;
  client!: Client;

  static async start(t: TestContext): Promise<Lab> {
    const lab = new Lab();
    lab.nodes = await ScriptedNodes.start(t, 2, ({ node }) => (node === lab.dead ? undefined : [200, GRANT]));
    t.mock.method(dns, "lookup", (host: string, _: unknown, callback: (...result: unknown[]) => void) => {
      lab.lookups.push(host);
      if (lab.answer === "fail") setImmediate(callback, new Error("no such name"));
      else if (lab.answer !== "hang") setImmediate(callback, null, [{ address: lab.answer, family: 4 }]);
    });
    const urls = lab.nodes.urls.map((url, node) => url.replace("127.0.0.1", `node${node}.test`));
    lab.client = new Client(urls, { timeout: TEST_TIMEOUT });
    return lab;
  }

  take(): Promise<void> {
    return this.client.withLock("a", () => undefined);
  }

  /** Takes locks. Before each, the node that answered last dies, and the other one comes back. */
  async takeWithFailovers(milliseconds: number): Promise<void> {
    for (const until = performance.now() + milliseconds; performance.now() < until;) {
      this.dead = this.nodes.requests.at(-1)?.node;
      await this.take();
    }
  }
}

void test("another node is reached while names fail", async (t) => {
  const began = performance.now();
  const lab = await Lab.start(t);
  await lab.take();
  lab.answer = "fail";
  await lab.takeWithFailovers(2500);
  const seconds = (performance.now() - began) / 1000;
  assert.ok(lab.lookups.length > 2 && lab.lookups.length <= 2 * (seconds + 1), `${lab.lookups.length} lookups`);
});

void test("a resolver that hangs gets one lookup per name", async (t) => {
  const lab = await Lab.start(t);
  await lab.take();
  lab.answer = "hang";
  lab.lookups.length = 0;
  await lab.takeWithFailovers(3500);
  assert.deepEqual(lab.lookups.sort(), ["node0.test", "node1.test"]);
});

void test("a changed address is used", async (t) => {
  const lab = await Lab.start(t);
  lab.answer = "127.0.0.2";
  const taken = lab.take();
  await eventually("both names have the first address", () => lab.lookups.length >= 2);
  lab.answer = "127.0.0.1";
  await assert.doesNotReject(taken);
});
