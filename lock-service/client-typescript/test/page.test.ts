/** Compiles the examples of docs/reference/typescript.md, and runs them one after the other. */

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { mkdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { test } from "node:test";

import { Cluster } from "./cluster.js";

/** Definitions that the examples use, but that the page does not show. */
const DEFINITIONS = `
const work = async (signal: AbortSignal, token: number) => { signal.throwIfAborted(); console.log("token", token); };
const [scheduled, next] = [new Date(), new Date(Date.now() + 86_400_000)];
const left = [true, true, false];
const workToDo = () => left.shift();
const queries: unknown[][] = [];
const db = { query: async (text: string, values: unknown[]) => { queries.push([text, ...values]); } };
const message = { id: "1", customer: "a", amount: 1, acknowledge: async () => console.log("acknowledged"), giveBack: async () => {} };
const queue = [message];
`;

void test("the examples of the handbook's page run", async (t) => {
  const cluster = await Cluster.start();
  t.after(() => cluster.close());
  const root = new URL("../../", import.meta.url);
  const page = readFileSync(new URL("../../docs/reference/typescript.md", root), "utf8");
  const [first = "", ...rest] = [...page.matchAll(/```ts\n(.*?)```/gs)].map((block) => block[1] ?? "");
  assert.ok(rest.length > 1);
  let program = [DEFINITIONS, first, ...rest.map((block) => `{\n${block}}\n`)].join("\n");
  for (const [node, url] of cluster.urls.entries()) program = program.replace(`http://127.0.0.1:710${node + 1}`, url);

  // The folder is inside the package, so that the examples can import the package by its name.
  const folder = new URL("build/page/", root);
  rmSync(folder, { recursive: true, force: true });
  mkdirSync(folder);
  writeFileSync(new URL("page.ts", folder), program);
  const config = {
    extends: "../../tsconfig.json",
    compilerOptions: { rootDir: ".", outDir: "out" },
    include: ["page.ts"],
  };
  writeFileSync(new URL("tsconfig.json", folder), JSON.stringify(config));
  const options = { cwd: folder, encoding: "utf8" } as const;
  execFileSync("npx", ["tsc"], options);
  const printed = execFileSync(process.execPath, ["out/page.js"], options);
  const lines = printed.replace(/\d+/g, "N").trim().split("\n");
  const job = ["token N", "made the report", "succeeded N"];
  const tokens = ["token N", ...job, "acknowledged", "token N", "token N", "N N", "token N"];
  assert.deepEqual(lines, [...tokens, "N.N granted", "N.N released", "superseded"]);
});
