/** Checks the application's arguments before anything is sent. Each error names the parameter and its right form. */

import { types } from "node:util";

import type { Json } from "./json.js";

export function hasOneOf(names: unknown): names is { oneOf: unknown } {
  return typeof names === "object" && names !== null && "oneOf" in names;
}

/** Returns a copy of the list `oneOf`, if `names` has one. */
export function checkOneOf(names: unknown, hasMode: boolean): string[] | undefined {
  if (!hasOneOf(names)) return undefined;
  const { oneOf, ...others } = names;
  const [other] = Object.keys(others);
  if (other !== undefined) throw new TypeError(`\`${other}\` belongs in the options, not beside \`oneOf\``);
  if (!Array.isArray(oneOf) || !oneOf.every((name) => typeof name === "string")) {
    throw new TypeError("`oneOf` must be a list of names");
  }
  if (hasMode) throw new TypeError("`oneOf` is always exclusive: leave out `shared`, `permits` and `limit`");
  return [...oneOf];
}

/** Returns a copy of the metadata, or `undefined` if there are none. */
export function checkMetadata(metadata: unknown = {}): Json | undefined {
  const isPlain = typeof metadata === "object" && metadata !== null && !(Symbol.iterator in metadata);
  if (!isPlain || Object.values(metadata).some((value) => typeof value !== "string")) {
    throw new TypeError("`metadata` must be a plain object whose values are strings");
  }
  return Object.keys(metadata).length > 0 ? { ...metadata } : undefined;
}

export function checkWork(work: unknown, message: string): void {
  if (typeof work !== "function") throw new TypeError(message);
  if (types.isGeneratorFunction(work)) throw new TypeError(`${message}: a generator would run after the release`);
}

export function rejectUnknownOptions(options: object, known: readonly string[]): void {
  const unknown = Object.keys(options).find((name) => !known.includes(name));
  if (unknown !== undefined) throw new TypeError(`unknown option \`${unknown}\`; known are ${known.join(", ")}`);
}

export function checkDuration(name: string, milliseconds: number): number {
  if (!Number.isFinite(milliseconds) || milliseconds < 0)
    throw new RangeError(`\`${name}\` must be a number of milliseconds, not ${milliseconds}`);
  return milliseconds;
}
