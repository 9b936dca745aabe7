/** Tests that fake timers do not stop renewals. Each case needs a process in which the client was not loaded yet. */

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { test } from "node:test";
import { promisify } from "node:util";

import { TEST_TIMEOUT } from "./cluster.js";
import { GRANT, ScriptedNodes } from "./scripted-nodes.js";

/** Each sets up fake timers, and defines `advance` and `restore`. Jest and Vitest use those of Sinon. */
const FAKES = {
  "node:test": `
    const { timers } = (await import("node:test")).mock;
    timers.enable();
    const [advance, restore] = [() => timers.tick(3_600_000), () => timers.reset()];`,
  Sinon: `
    const clock = (await import("@sinonjs/fake-timers")).install({ toNotFake: ["nextTick", "queueMicrotask"] });
    const [advance, restore] = [() => clock.tick(3_600_000), () => clock.uninstall()];`,
};
const ANSWER = { ...GRANT, ttl_ms: 30_000, renew_after_ms: 10 };
const VIEW = { lock: "a", holders: [], position: "1.0" };
const LOAD = 'const { Client } = await import("palisade-client");';

for (const [name, fake] of Object.entries(FAKES)) {
  for (const [when, setUp] of Object.entries({ before: LOAD + fake, after: fake + LOAD })) {
    void test(`lock is renewed with the fake timers of ${name}, if the client is loaded ${when} them`, async (t) => {
      const nodes = await ScriptedNodes.start(t, 1, ({ path }) => [200, path.includes("?") ? VIEW : ANSWER]);
      const program = `${setUp}
        const client = new Client(process.argv[1], { timeout: ${TEST_TIMEOUT} });
        const first = await client.lock("a");
        advance();
        first.check();
        ${when === "before" ? "" : "restore();"}
        await client.withLock("a", async (lock) => {
          // Without timers: ask until a renewal has moved the deadline.
          for (let left = Infinity; left >= (left = lock.check()); ) await client.holders("a");
        });
        console.log("renewed");`;
      const options = ["--no-warnings", "--input-type=module", "--eval", program, nodes.urls.join()];
      const { stdout } = await promisify(execFile)(process.execPath, options, { timeout: TEST_TIMEOUT });
      assert.equal(stdout, "renewed\n");
    });
  }
}
