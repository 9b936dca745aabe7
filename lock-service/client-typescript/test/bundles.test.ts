/** Loads the packed package with `import` and `require`, in Node.js and in bundles, with and without OpenTelemetry. */

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { mkdirSync, mkdtempSync, rmSync, symlinkSync, writeFileSync } from "node:fs";
import os from "node:os";
import path from "node:path";
import { after, test } from "node:test";

import { buildSync } from "esbuild";

import { TestNode } from "../src/testing.js";
import { TEST_TIMEOUT } from "./cluster.js";
import { installPacked } from "./pack.js";

const run = (program: string, ...options: string[]): string =>
  execFileSync(program, options, { encoding: "utf8", timeout: TEST_TIMEOUT }).trim();

const node = await TestNode.start();
const folder = mkdtempSync(path.join(os.tmpdir(), "palisade-typescript-"));
after(async () => {
  await node.stop();
  rmSync(folder, { recursive: true });
});

const FILES = {
  "package.json": "{}",
  "required.cjs": 'module.exports = require("palisade-client");',
  "plain.mjs": `
    import palisade, { LockHeldError } from "palisade-client";
    import { FakeCluster } from "palisade-client/testing";
    import required from "./required.cjs";
    const client = new required.Client(process.argv[2], { timeout: ${TEST_TIMEOUT} });
    const kinds = [LockHeldError, required.LockHeldError, palisade.LockHeldError];
    const isHeld = (error) => kinds.every((kind) => error instanceof kind);
    const tryTwice = (client) => client.withLock("a", () => client.lock("a", { timeout: 0 }).catch(isHeld));
    Promise.all([client, new FakeCluster().client()].map(tryTwice)).then((results) => console.log(results.join()));`,
  "copy.mjs": `
    import { createRequire } from "node:module";
    import * as bundled from "palisade-client";
    const other = createRequire(import.meta.url)("palisade-client");
    const error = new other.LockHeldError({ code: "lock_held" });
    const kinds = Object.keys(other).filter((name) => error instanceof bundled[name]);
    class Own extends bundled.LockHeldError {}
    console.log([other.Client === bundled.Client, kinds.sort(), error instanceof Own, new Own({}) instanceof Own].join(" "));`,
  "traced.mjs": `
    import { trace } from "@opentelemetry/api";
    import { FakeCluster } from "palisade-client/testing";
    const startSpan = (name) => (console.log(name), trace.wrapSpanContext({ traceId: "", spanId: "", traceFlags: 0 }));
    trace.setGlobalTracerProvider({ getTracer: () => ({ startSpan }) });
    new FakeCluster().client().withLock("a", () => undefined);`,
  "types.ts": `
    import { type Client, type Observation } from "palisade-client";
    import { FakeCluster, TestNode } from "palisade-client/testing";
    export const client: Client = new FakeCluster().client({ observer: ({ kind }: Observation) => kind });
    export const endpoint: Promise<string> = TestNode.start().then((node) => node.endpoint);`,
};

/** Installs the package in a new project. `source` is the folder of a package.json. */
function install(name: string, source: string): string {
  const project = path.join(folder, name);
  mkdirSync(project);
  for (const [file, text] of Object.entries(FILES)) writeFileSync(path.join(project, file), text);
  installPacked(source, project);
  return project;
}

/** Runs the program as it is, and in both kinds of bundles. Returns the outputs. */
function runInAllWays(program: string, external: string[] = []): string[] {
  const bundles = (["esm", "cjs"] as const).map((format) => {
    const outfile = `${program}.bundle.${format === "esm" ? "mjs" : "cjs"}`;
    const { warnings } = buildSync({
      entryPoints: [program],
      bundle: true,
      platform: "node",
      format,
      outfile,
      external,
    });
    assert.deepEqual(warnings, []);
    return outfile;
  });
  return [program, ...bundles].map((file) => run(process.execPath, file, node.endpoint));
}

const project = install("folder", ".");

void test("import and require give the same classes, also in bundles", () => {
  // `npm install git+URL` packs the root of the repository.
  for (const each of [project, install("repository", "../..")]) {
    assert.deepEqual(runInAllWays(path.join(each, "plain.mjs")), ["true,true", "true,true", "true,true"]);
  }
});

void test("a bundle works with conditions of its own, and knows the errors of another copy", () => {
  const [program, outfile] = [path.join(project, "copy.mjs"), path.join(project, "copy.bundle.mjs")];
  const options = { bundle: true, minify: true, platform: "node", format: "esm" } as const;
  buildSync({ ...options, entryPoints: [program], outfile, conditions: ["development"] });
  assert.equal(run(process.execPath, outfile), "false LockHeldError,PalisadeError,RefusedError false true");
});

void test("types resolve for import, require and bundlers, without other packages", () => {
  for (const extension of ["mts", "cts"])
    writeFileSync(path.join(project, `types-too.${extension}`), FILES["types.ts"]);
  for (const [module, moduleResolution, ...files] of [
    ["node16", "node16", "types-too.mts", "types-too.cts"],
    ["esnext", "bundler", "types.ts"],
    ["commonjs", "node10", "types.ts"],
  ]) {
    const options = {
      module,
      moduleResolution,
      target: "es2022",
      lib: ["es2022"],
      types: [],
      strict: true,
      noEmit: true,
    };
    writeFileSync(path.join(project, "tsconfig.json"), JSON.stringify({ compilerOptions: options, files }));
    // Applications choose their own compiler. TypeScript 7 has no `node10`, but the linter's TypeScript 6 has.
    const [compiler, ...flags] =
      moduleResolution === "node10"
        ? (["lint/node_modules/.bin/tsc", "--ignoreDeprecations", "6.0"] as const)
        : (["node_modules/.bin/tsc"] as const);
    execFileSync(compiler, [...flags, "--project", project], { stdio: "inherit" });
  }
});

void test("spans are made if the program has OpenTelemetry, inside its bundle or beside it", () => {
  symlinkSync(path.resolve("node_modules/@opentelemetry"), path.join(project, "node_modules/@opentelemetry"));
  for (const external of [[], ["@opentelemetry/api"]]) {
    for (const output of runInAllWays(path.join(project, "traced.mjs"), external)) {
      assert.equal(output, "palisade.wait\npalisade.hold");
    }
  }
});

void test("the example of an observer runs", () => {
  const output = run(process.execPath, "build/examples/observe.js", node.endpoint);
  assert.match(output, /^invoices: acquired after \d+ ms\ninvoices: released after \d+ ms$/);
});
