import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import type { TestContext } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { promisify } from "node:util";

import { TestNode } from "../src/testing.js";

/** A timeout in milliseconds that is so long that only a failing test reaches it. */
export const TEST_TIMEOUT = 60_000;
/** With this TTL, a client learns of a forced release within 4 s, and a busy machine loses no lock. */
export const SHORT_TTL = 12_000;

/** Starts a node that stops when the test ends. */
export async function startNode(t: TestContext): Promise<TestNode> {
  const node = await TestNode.start();
  t.after(() => node.stop());
  return node;
}

/** Waits until `condition` returns a truthy value. If it throws, it is called again. */
export async function eventually<T>(description: string, condition: () => T | Promise<T>): Promise<NonNullable<T>> {
  const until = performance.now() + TEST_TIMEOUT;
  let last: unknown;
  while (performance.now() < until) {
    try {
      const found = await condition();
      if (found) return found;
      last = found;
    } catch (error) {
      last = error;
    }
    await sleep(20);
  }
  assert.fail(`never came true: ${description} (${String(last)})`);
}

/** Gets JSON with `fetch`, independently of the client under test. */
export async function get(url: string): Promise<Record<string, unknown>> {
  const response = await fetch(url, { signal: AbortSignal.timeout(TEST_TIMEOUT) });
  assert.ok(response.ok, `${url}: HTTP ${response.status}`);
  return JSON.parse((await response.text()) || "{}") as Record<string, unknown>;
}

/** Runs a module that has `Client` in a process of its own. */
export function runProgram(text: string, env = process.env): Promise<{ stdout: string; stderr: string }> {
  const program = `import { Client } from ${JSON.stringify(new URL("../src/index.js", import.meta.url).href)};${text}`;
  const options = ["--input-type=module", "--eval", program];
  return promisify(execFile)(process.execPath, options, { timeout: TEST_TIMEOUT, env });
}
