import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { test } from "node:test";
import { inspect } from "node:util";

import { Client } from "../src/index.js";
import { eventually, TEST_TIMEOUT } from "./cluster.js";
import { GRANT, ScriptedNodes } from "./scripted-nodes.js";

const token = randomUUID();

function assertHides(value: unknown, secrets: unknown[]): true {
  const everything = { depth: 12, showHidden: true, getters: true, customInspect: false, maxStringLength: null };
  for (const print of [() => inspect(value, everything), () => JSON.stringify(value), () => String(value)]) {
    const text = print();
    assert.deepEqual(
      secrets.filter((secret) => typeof secret === "string" && text.includes(secret)),
      [],
    );
  }
  return true;
}

void test("a printed client, lock, observation or error shows no secret", async (t) => {
  const nodes = await ScriptedNodes.start(t, 1, ({ path }) => {
    if (path === "/v1/start") return undefined;
    return path === "/v1/update" ? [409, { code: "token_stale" }] : [200, GRANT];
  });
  const printed: unknown[] = [new Client(nodes.urls, { proxy: `http://me:${token}@127.0.0.1:1` })];
  const keep = (value: unknown): unknown => printed.push(value);
  const client = new Client(nodes.urls, { token, headers: { key: token }, timeout: TEST_TIMEOUT, observer: keep });
  await client
    .withLock("a", async (lock) => {
      // A promise of the work refers to the lock, through `AsyncLocalStorage`.
      printed.push(client, lock, lock.signal, Promise.resolve(), client.watch("a"));
      await lock.setValue("b");
    })
    .catch(keep);
  const job = client.record("a", keep).catch(keep);
  await eventually("the job is retried", () => nodes.to("/v1/start").length > 1);
  await client.close();
  await job;
  assert.match(inspect(printed), /LockLostError.*UnavailableError/s);
  const leases = nodes.requests.map(({ body }) => body["lease"]);
  for (const value of printed) assertHides(value, [token, btoa(`me:${token}`), ...leases]);
});

void test("an error about a setting shows no secret", () => {
  for (const create of [
    () => new Client(`http://me:${token},x@a`),
    () => new Client(`http://a?token=${token}`),
    () => new Client({ token } as never),
    () => new Client("a", token as never),
    () => new Client("a", { token: `Bearer ${token}` }),
    () => new Client("a", { token: [token] as never }),
    () => new Client("a", { tokenFile: token }),
    () => new Client("a", { proxy: `http://me:${token}@a:x` }),
  ]) {
    assert.throws(create, (error) => assertHides(error, [token]));
  }
});
