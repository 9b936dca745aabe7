/** Runs the queue consumer of docs/reference/typescript.md against PostgreSQL. */

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { chownSync, existsSync, mkdtempSync, readdirSync, readFileSync, rmSync } from "node:fs";
import os from "node:os";
import path from "node:path";
import { test, type TestContext } from "node:test";
import { runInNewContext } from "node:vm";

import * as palisade from "../src/index.js";
import { FakeCluster } from "../src/testing.js";
import { TEST_TIMEOUT } from "./cluster.js";

/** Where Debian installs PostgreSQL. */
const VERSIONS = "/usr/lib/postgresql";
const programs = (existsSync(VERSIONS) ? readdirSync(VERSIONS) : [])
  .map((version) => path.join(VERSIONS, version, "bin"))
  .find((folder) => existsSync(path.join(folder, "initdb")));
const skip = programs === undefined && process.env["CI"] !== "true" && "PostgreSQL is not installed";

/** Creates a database, and returns a function that runs statements in it, without a server. */
function createDatabase(t: TestContext): (sql: string) => string {
  assert.ok(programs, "PostgreSQL is not installed");
  const cwd = mkdtempSync(path.join(os.tmpdir(), "palisade-typescript-"));
  t.after(() => {
    rmSync(cwd, { recursive: true });
  });
  // PostgreSQL refuses to run as root.
  const nobody = process.getuid?.() === 0 ? { uid: 65534, gid: 65534 } : undefined;
  if (nobody) chownSync(cwd, nobody.uid, nobody.gid);
  const options = { ...nobody, cwd, encoding: "utf8", stdio: "pipe", timeout: TEST_TIMEOUT } as const;
  execFileSync(path.join(programs, "initdb"), ["--no-sync", "--no-locale", "--pgdata", "data"], options);
  const single = ["--single", "-F", "-D", "data", "-c", "exit_on_error=on", "postgres"];
  return (sql) =>
    execFileSync(path.join(programs, "postgres"), single, { ...options, input: sql.replace(/\s+/g, " ") });
}

void test("the queue example credits a message once, although its consumer is paused", { skip }, async (t) => {
  const run = createDatabase(t);
  run(`CREATE TABLE customer (id text PRIMARY KEY, balance int, fence bigint);
       CREATE TABLE credited (message text PRIMARY KEY);
       INSERT INTO customer VALUES ('ada', 0, 0)`);
  const cluster = new FakeCluster();
  let pauses = 2;
  const db = {
    query(text: string, values: unknown[]): void {
      // The process is paused until its lock is lost, and then writes.
      if (pauses > 0) cluster.lose("customers/ada");
      pauses -= 1;
      run(`PREPARE query AS ${text}; EXECUTE query(${values.map((value) => `'${String(value)}'`).join()})`);
    },
  };
  const queue: object[] = [];
  const acknowledged: string[] = [];
  for (const [id, amount] of Object.entries({ first: 100, second: 20 })) {
    const acknowledge = (): number => acknowledged.push(id);
    const message: object = { id, customer: "ada", amount, acknowledge, giveBack: () => queue.push(message) };
    queue.push(message);
  }

  const page = readFileSync(new URL("../../../../docs/reference/typescript.md", import.meta.url), "utf8");
  const [, example = ""] = /## A queue consumer.*?```ts\n(.*?)```/s.exec(page) ?? [];
  await runInNewContext(`(async () => { ${example} })()`, { ...palisade, client: cluster.client(), db, queue });
  assert.deepEqual(acknowledged, ["first", "second"]);
  assert.match(run("SELECT balance FROM customer"), /balance = "120"/);
});
