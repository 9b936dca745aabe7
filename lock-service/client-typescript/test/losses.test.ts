/** Tests that every way to end a hold reports a loss first, and revokes the lease afterwards. */

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { once } from "node:events";
import { test } from "node:test";
import { promisify } from "node:util";

import { Client, LockLostError, type Lock } from "../src/index.js";
import { eventually, TEST_TIMEOUT } from "./cluster.js";
import { GRANT, ScriptedNodes } from "./scripted-nodes.js";

const REVOKE = "/v1/leases/revoke";
const ENDED = { code: "lease_ended" };

async function lose({ signal }: Lock): Promise<void> {
  if (!signal.aborted) await once(signal, "abort", { signal: AbortSignal.timeout(TEST_TIMEOUT) });
}

/** The client's own release after the maximum hold comes too late for these tests. */
const BRIEF = { maximumHold: 1, stopTime: 2 * TEST_TIMEOUT, ttl: 5 * TEST_TIMEOUT };
const LONG_GRANT = { ...GRANT, ttl_ms: BRIEF.ttl, renew_after_ms: TEST_TIMEOUT };

const holds: Record<string, (client: Client) => Promise<unknown>> = {
  withLock: (client) => client.withLock("a", BRIEF, lose),
  once: (client) => client.once("a", "v1", BRIEF, lose),
  "a job whose result is rejected": (client) => client.once("a", "v1", () => undefined),
  "await using": async (client) => {
    await using lock = await client.lock("a", BRIEF);
    await lose(lock);
    lock.check();
  },
};

for (const [name, hold] of Object.entries(holds)) {
  void test(`${name} reports a loss before the revocation, and the next acquire waits for it`, async (t) => {
    const nodes = await ScriptedNodes.start(t, 1, ({ path }) =>
      path === "/v1/finish" ? [409, ENDED] : [200, LONG_GRANT],
    );
    const client = new Client(nodes.urls, { timeout: TEST_TIMEOUT });
    await assert.rejects(hold(client), LockLostError);
    // The nodes share this event loop, so they receive nothing unless the call waits.
    assert.deepEqual(nodes.to(REVOKE), []);
    await client.withLock("a", { timeout: 0 }, () => {
      const paths = nodes.requests.map(({ path }) => path);
      assert.ok(paths.slice(0, paths.lastIndexOf("/v1/acquire")).includes(REVOKE), paths.join());
    });
  });
}

void test("after a loss, a process tries to revoke, but exits long before the TTL is over", async (t) => {
  const nodes = await ScriptedNodes.start(t, 1, ({ path }) => (path === REVOKE ? undefined : [200, LONG_GRANT]));
  const program = `
    import { Client } from ${JSON.stringify(new URL("../src/index.js", import.meta.url).href)};
    const client = new Client(${JSON.stringify(nodes.urls)}, { timeout: ${TEST_TIMEOUT} });
    const work = ({ signal }) => new Promise((resolve) => (signal.aborted ? resolve() : (signal.onabort = resolve)));
    await client.withLock("a", ${JSON.stringify(BRIEF)}, work).catch((error) => console.log(error.name));`;
  const options = ["--input-type=module", "--eval", program];
  const { stdout } = await promisify(execFile)(process.execPath, options, { timeout: TEST_TIMEOUT });
  assert.equal(stdout, "LockLostError\n");
  await eventually("the revocation arrives", () => nodes.to(REVOKE).length);
});
