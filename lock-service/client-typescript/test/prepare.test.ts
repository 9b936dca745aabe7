/** npm runs the script `prepare` when it installs from Git, and passes on the settings of the application's install. */

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { copyFileSync, existsSync, mkdtempSync, readFileSync, writeFileSync } from "node:fs";
import { rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import path from "node:path";
import { test } from "node:test";

void test("prepare installs the build's dependencies in a production install", (t) => {
  const cwd = mkdtempSync(path.join(tmpdir(), "palisade-typescript-"));
  t.after(() => rm(cwd, { recursive: true }));
  copyFileSync("package.json", path.join(cwd, "package.json"));
  // The real build is slow, and the campaign `newcomer` runs it in this setting.
  writeFileSync(path.join(cwd, "build.js"), "");
  const env = { ...process.env, NODE_ENV: "production" };
  execFileSync("npm", ["run", "prepare", "--omit=dev", "--omit=optional", "--prefer-offline"], { cwd, env });

  const { devDependencies } = JSON.parse(readFileSync("package.json", "utf8")) as { devDependencies: object };
  const missing = Object.keys(devDependencies).filter((name) => !existsSync(path.join(cwd, "node_modules", name)));
  assert.deepEqual(missing, []);
  // The compiler's native program is an optional dependency.
  execFileSync(path.join(cwd, "node_modules/.bin/tsc"), ["--version"]);
});
