/** Compiles the handbook's examples with the strict options, and runs those of docs/reference/typescript.md. */

import assert from "node:assert/strict";
import { execFileSync, spawnSync } from "node:child_process";
import { mkdirSync, readdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { test } from "node:test";

import { startNode } from "./cluster.js";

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
const TEST_IMPORTS = 'import assert from "node:assert/strict"; import { test } from "node:test";';

const PACKAGE = new URL("../../", import.meta.url);
const REPOSITORY = new URL("../../", PACKAGE);
const PAGE = "docs/reference/typescript.md";

function examplesOf(page: string): string[] {
  const text = readFileSync(new URL(page, REPOSITORY), "utf8");
  return [...text.matchAll(/```(?:ts|typescript)\n(.*?)```/gs)].map((block) => block[1] ?? "");
}

/** Compiles the programs, and returns their folder. It is inside the package, so that they can import it by its name. */
function compile(name: string, programs: Record<string, string>): URL {
  const folder = new URL(`build/${name}/`, PACKAGE);
  rmSync(folder, { recursive: true, force: true });
  mkdirSync(folder);
  for (const [file, program] of Object.entries(programs)) writeFileSync(new URL(`${file}.ts`, folder), program);
  const config = {
    extends: "../../tsconfig.json",
    compilerOptions: { rootDir: ".", outDir: "out" },
    include: ["*.ts"],
  };
  writeFileSync(new URL("tsconfig.json", folder), JSON.stringify(config));
  const { status, stdout } = spawnSync("npx", ["tsc"], { cwd: folder, encoding: "utf8" });
  assert.equal(status, 0, stdout);
  return folder;
}

void test("the examples of all other pages compile", () => {
  const docs = readdirSync(new URL("docs", REPOSITORY), { recursive: true, encoding: "utf8" });
  const pages = ["README.md", "lock-service/client-typescript/README.md", ...docs.map((file) => `docs/${file}`)];
  const programs = pages
    .filter((page) => page.endsWith(".md") && page !== PAGE && examplesOf(page).length > 0)
    .map((page) => [page.replaceAll("/", "-"), [TEST_IMPORTS, ...examplesOf(page)].join("\n")] as const);
  assert.ok(programs.length > 1);
  compile("other-pages", Object.fromEntries(programs));
});

void test("the examples of the handbook's page run", async (t) => {
  const node = await startNode(t);
  const [first = "", ...rest] = examplesOf(PAGE);
  assert.ok(rest.length > 1);
  let program = [DEFINITIONS, first, ...rest.map((block) => `{\n${block}}\n`)].join("\n");
  program = program.replace(/http:\/\/127\.0\.0\.1:7101,[^"]*/, node.endpoint);

  const cwd = compile("page", { page: program });
  const printed = execFileSync(process.execPath, ["out/page.js"], { cwd, encoding: "utf8" });
  const lines = printed.replace(/\d+/g, "N").trim().split("\n");
  const job = ["token N", "made the report", "succeeded N"];
  const tokens = ["token N", ...job, "acknowledged", "token N", "token N", "N N", "token N"];
  assert.deepEqual(lines, [...tokens, "N.N granted", "N.N released", "superseded"]);
});
