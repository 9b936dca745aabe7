/** Tests how the client parses settings, with the tables in tests/support/inputs that the clients of all languages share. */

import assert from "node:assert/strict";
import { mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { after, test } from "node:test";

import { findCluster } from "../src/login.js";
import { Credentials, parseEndpoints, readCertificates } from "../src/settings.js";

interface Row {
  readonly case: string;
  readonly where?: readonly string[];
  readonly text?: string;
  readonly base64?: string;
  readonly result?: unknown;
  readonly error?: string;
  readonly secret?: string;
}

const folder = mkdtempSync(path.join(tmpdir(), "palisade-typescript-"));
const file = path.join(folder, "file");
const clusters = path.join(folder, "palisade", "clusters.json");
mkdirSync(path.dirname(clusters));
for (const name of Object.keys(process.env))
  if (name.startsWith("PALISADE_")) Reflect.deleteProperty(process.env, name);
process.env["XDG_CONFIG_HOME"] = folder;
after(() => {
  rmSync(folder, { recursive: true });
});

/**
 * Calls `read` with the input of each row, and compares the result or the error. A row without a result expects
 * `defaultResult`.
 */
function check(table: string, place: string, read: (input: Buffer) => unknown, defaultResult?: unknown): void {
  const rows = JSON.parse(
    readFileSync(new URL(`../../../../tests/support/inputs/${table}`, import.meta.url), "utf8"),
  ) as Row[];
  for (const row of rows.filter(({ where }) => where?.includes(place) ?? true)) {
    const input = row.base64 === undefined ? Buffer.from(row.text ?? "") : Buffer.from(row.base64, "base64");
    const { error, secret } = row;
    if (error === undefined) {
      assert.deepEqual(read(input), row.result ?? defaultResult, row.case);
      continue;
    }
    const isRight = ({ message }: Error) => message.includes(error) && !(secret && message.includes(secret));
    assert.throws(() => read(input), isRight, row.case);
  }
}

const urls = (endpoints: string | readonly string[]): string[] => parseEndpoints(endpoints).map(({ url }) => url);

/** Returns the settings that `new Client()` would use with these environment variables. */
function settingsWith(variables: Record<string, string>): { endpoints: string[]; token: string | undefined } {
  Object.assign(process.env, variables);
  try {
    const found = findCluster({ token: undefined, tokenFile: undefined, ca: undefined });
    return { endpoints: urls(found.endpoints), token: new Credentials(found.token, found.tokenFile).read() };
  } finally {
    for (const name of Object.keys(variables)) Reflect.deleteProperty(process.env, name);
  }
}

void test("access tokens", () => {
  check("access-tokens.json", "file", (input) => {
    writeFileSync(file, input);
    return new Credentials(undefined, file).read();
  });
  check("access-tokens.json", "variable", (input) => {
    return settingsWith({ PALISADE_ENDPOINTS: "a", PALISADE_TOKEN: input.toString() }).token;
  });
});

void test("endpoints", () => {
  check("endpoints.json", "program", (input) => urls(input.toString()));
  writeFileSync(clusters, '{"current": "main", "clusters": {"main": {"endpoints": ["stored"]}}}');
  const stored = ["http://stored:7101"];
  check(
    "endpoints.json",
    "variable",
    (input) => settingsWith({ PALISADE_ENDPOINTS: input.toString() }).endpoints,
    stored,
  );
});

void test("names of files", () => {
  writeFileSync(file, "sesame");
  check("file-names.json", "variable", (input) => {
    const name = input.toString().replace("FILE", file);
    return settingsWith({ PALISADE_ENDPOINTS: "a", PALISADE_TOKEN_FILE: name }).token && "FILE";
  });
});

void test("CA files", () => {
  check("ca-files.json", "file", (input) => {
    writeFileSync(file, input);
    return readCertificates(file).split("-----BEGIN").length - 1;
  });
});

void test("the file of palisade login", () => {
  check("clusters-files.json", "file", (input) => {
    writeFileSync(clusters, input);
    try {
      return settingsWith({});
    } catch (error) {
      if ((error as Error).message.startsWith("no nodes")) return undefined;
      throw error;
    }
  });
});

void test("files without an end are refused", () => {
  assert.throws(() => readCertificates("/dev/zero"), /longer than 16 MiB/);
  assert.throws(() => new Credentials(undefined, "/dev/zero"), /EFBIG/);
});
