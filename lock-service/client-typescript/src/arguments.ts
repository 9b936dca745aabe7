/** Checks the application's arguments before anything is sent. Each error names the parameter and its right form. */

import { inspect, types } from "node:util";

import type { Json } from "./json.js";

/** The options that have no check of their own. */
const KINDS: readonly { names: string[]; form: string; accepts: (value: unknown) => boolean }[] = [
  { names: ["token", "pathPrefix", "traceparent"], form: "a string", accepts: (it) => kindOf(it) === "String" },
  {
    names: ["owner", "value"],
    form: "a string",
    accepts: (it) => typeof it !== "bigint" && (JSON.stringify(it) as string | undefined)?.[0] === '"',
  },
  { names: ["after"], form: "an event's position", accepts: hasText },
  {
    names: ["ca", "certificate", "key", "tokenFile"],
    form: "the path of a file",
    accepts: (it) => ["String", "URL", "Uint8Array"].includes(kindOf(it)),
  },
  { names: ["headers", "metadata"], form: "a plain object whose values are strings", accepts: isObject },
  {
    names: ["shared", "throughOutages", "retryFailed"],
    form: "true or false",
    accepts: (it) => it === true || it === 1,
  },
  { names: ["permits", "limit"], form: "a whole number", accepts: Number.isInteger },
  { names: ["signal"], form: "an AbortSignal, such as `controller.signal`", accepts: isSignal },
  {
    names: ["observer", "onLeader"],
    form: "a function",
    accepts: (it) => typeof it === "function" && !types.isGeneratorFunction(it),
  },
];

export function hasOneOf(names: unknown): names is { oneOf: unknown } {
  return typeof names === "object" && names !== null && "oneOf" in names;
}

/** Returns a copy of the list `oneOf`, if `names` has one. */
export function checkOneOf(names: unknown, hasMode: boolean): string[] | undefined {
  if (!hasOneOf(names)) return undefined;
  const { oneOf, ...others } = names;
  const [other] = Object.keys(others);
  if (other !== undefined) throw new TypeError(`\`${other}\` belongs in the options, not next to \`oneOf\``);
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

/** Returns the options and the work of a method whose options may be left out. */
export function splitWork<O extends object, W>(method: string, rest: [W] | [O, W], known: readonly string[]): [O, W] {
  const [options, work] = rest.length === 1 ? [undefined, rest[0]] : rest;
  const checked = checkOptions(options, known);
  const form = `${method} needs a function that does the work as its last argument, after any options`;
  if (typeof work !== "function") throw new TypeError(form);
  if (types.isGeneratorFunction(work)) throw new TypeError(`${form}: a generator would run after the release`);
  return [checked, work];
}

/** Returns the options. Falsy values, as in `isUrgent && { timeout: 0 }`, stand for none. */
export function checkOptions<O extends object>(options: O | undefined | false, known: readonly string[]): O {
  if (!options) return {} as O;
  if (!isObject(options)) throw wrongKind("options", `an object with any of ${known.join(", ")}`, options);
  for (const [name, value] of Object.entries(options)) {
    if (!known.includes(name)) throw new TypeError(`unknown option \`${name}\`; known are ${known.join(", ")}`);
    const kind = KINDS.find(({ names }) => names.includes(name));
    if (value && kind && !kind.accepts(value)) throw wrongKind(name, kind.form, value);
  }
  return options;
}

/** Checks an argument of a read, which also accepts what has a natural text, such as a number. */
export function checkText(name: string, value: string): string {
  if (!hasText(value)) throw wrongKind(name, "a string", value);
  return value;
}

/** Shows only the type, because the value may be a secret. */
export function wrongKind(name: string, form: string, value: unknown): TypeError {
  return new TypeError(`\`${name}\` must be ${form}, not ${kindOf(value)}`);
}

function kindOf(value: unknown): string {
  return Object.prototype.toString.call(value).slice("[object ".length, -1);
}

function isObject(value: unknown): boolean {
  return ["Object", "Module"].includes(kindOf(value));
}

function hasText(value: unknown): boolean {
  if (Array.isArray(value)) return value.length === 1 && typeof value[0] === "string";
  const text = String(value);
  if (typeof value === "object" && value !== null) return !types.isDate(value) && !text.startsWith("[object ");
  return ["string", "bigint"].includes(typeof value) || Number.isFinite(value);
}

function isSignal(value: unknown): boolean {
  return typeof value === "object" && value !== null && "aborted" in value && "addEventListener" in value;
}

export function checkDuration(name: string, milliseconds: number): number {
  if (!Number.isFinite(milliseconds) || milliseconds < 0)
    throw new RangeError(`\`${name}\` must be a number of milliseconds, not ${inspect(milliseconds)}`);
  return milliseconds;
}
