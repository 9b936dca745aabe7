/** Installs the package as users do, and runs the example consumer with it. */

import assert from "node:assert/strict";
import { execFileSync, spawn } from "node:child_process";
import { once } from "node:events";
import { copyFileSync, mkdirSync, mkdtempSync, readdirSync, readFileSync, statSync, writeFileSync } from "node:fs";
import { rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import path from "node:path";
import { test } from "node:test";

import { eventually, startNode } from "./cluster.js";
import { installPacked } from "./pack.js";

void test("three consumers of the installed package do the jobs of each customer once and in order", async (t) => {
  const node = await startNode(t);
  const root = mkdtempSync(path.join(tmpdir(), "palisade-typescript-"));
  t.after(() => rm(root, { recursive: true }));
  const program = path.join(root, "program");
  const queue = path.join(root, "queue");
  for (const folder of [program, queue]) mkdirSync(folder);
  writeFileSync(path.join(program, "package.json"), '{ "type": "module" }');
  installPacked(".", program);
  copyFileSync(path.join(import.meta.dirname, "../examples/consumer.js"), path.join(program, "consumer.js"));

  // The package's types must compile without `@types/node` and the `dom` library, in a CommonJS project.
  const compilerOptions = { module: "commonjs", lib: ["es2022"], types: [], strict: true, noEmit: true };
  writeFileSync(path.join(program, "tsconfig.json"), JSON.stringify({ compilerOptions, files: ["types.ts"] }));
  writeFileSync(
    path.join(program, "types.ts"),
    'import { Client } from "palisade-client"; new Client().withLock("a", (lock) => lock.signal.aborted);',
  );
  execFileSync("npx", ["tsc", "--project", program], { stdio: "inherit" });

  const jobs = Array.from({ length: 60 }, (_, job) => `${"abc"[job % 3] ?? ""}-${String(job).padStart(3, "0")}.json`);
  for (const job of jobs) writeFileSync(path.join(queue, job), "{}");
  // One consumer can empty the queue while another still starts. So each says when it handles SIGTERM.
  const hook = 'data:text/javascript,process.on("newListener", (name) => name === "SIGTERM" && console.log("ready"))';
  const options = ["--import", hook, path.join(program, "consumer.js"), node.endpoint, queue];
  const consumers = [1, 2, 3].map(() => spawn(process.execPath, options, { stdio: ["ignore", "pipe", "inherit"] }));
  const signal = AbortSignal.timeout(60_000);
  await Promise.all(consumers.map((consumer) => once(consumer.stdout, "data", { signal })));
  const isEmpty = (): boolean => readdirSync(queue).every((file) => file.startsWith("done"));
  await eventually("the queue is empty", isEmpty);

  // A job is still in the queue if its consumer was paused, or has died, after the write.
  const readResults = (): string[] =>
    readdirSync(queue, { recursive: true, withFileTypes: true })
      .filter((entry) => entry.isFile())
      .map(({ parentPath, name }) => readFileSync(path.join(parentPath, name), "utf8"));
  const results = readResults();
  writeFileSync(path.join(queue, "a-000.json"), "{}");
  await eventually("the job is removed again", isEmpty);
  assert.deepEqual(readResults(), results);
  for (const consumer of consumers) {
    consumer.kill("SIGTERM");
    assert.deepEqual(await once(consumer, "exit"), [0, null]);
  }

  assert.deepEqual(readdirSync(path.join(queue, "done")), jobs.toSorted());
  for (const customer of "abc") {
    const own = jobs.filter((job) => job.startsWith(customer));
    const times = own.map((job) => statSync(path.join(queue, "done", job)).mtimeMs);
    assert.deepEqual(
      times,
      times.toSorted((a, b) => a - b),
    );
  }
});
