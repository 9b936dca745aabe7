/** Jobs are holds that the cluster records, together with the result of their work. */

import { ChildProcess } from "node:child_process";
import { types } from "node:util";
import { Worker } from "node:worker_threads";

import { LockLostError } from "./errors.js";
import type { Json } from "./json.js";
import type { Lock } from "./lock.js";
import { warn } from "./log.js";

const MAX_MESSAGE_BYTES = 512;

/** What the work has thrown. That can be any value, even `undefined`. */
export interface Failure {
  readonly error: unknown;
}

/** Checks the arguments of `once`, and returns them as fields of the request. */
export function runFields(run: string, maxAttempts: number | undefined, retryFailed: unknown): Json {
  if (maxAttempts !== undefined && !(Number.isInteger(maxAttempts) && maxAttempts >= 1)) {
    throw new RangeError(`\`maxAttempts\` must be a whole number from 1, not ${maxAttempts}`);
  }
  return {
    once: run,
    max_attempts: maxAttempts,
    retry_failed: retryFailed === undefined ? undefined : Boolean(retryFailed),
  };
}

/** Checks the option `nextDue`, and returns it as a field of the request. */
export function dueField(nextDue: unknown): Json {
  if (nextDue === undefined) return {};
  if (!types.isDate(nextDue) || Number.isNaN(nextDue.getTime())) throw new TypeError("`nextDue` must be a valid Date");
  return { next_due_unix_ms: nextDue.getTime() };
}

/** Records the result of the work, and releases the lock. Throws unless the cluster has recorded the result. */
export async function endJob(lock: Lock, signal: AbortSignal | undefined, failure: Failure | undefined): Promise<void> {
  // Work often returns when it is told to stop.
  if (signal?.aborted) {
    await lock.release();
    throw signal.reason;
  }
  try {
    await lock.finish(failure ? { result: "failed", message: typeOf(failure.error) } : { result: "succeeded" });
  } catch (error) {
    // The caller gets the error of the work instead.
    const isHidden = failure !== undefined && !(error instanceof LockLostError);
    if (isHidden) warn(`${lock.name}: the failure of the job may not be recorded: ${String(error)}`);
    throw error;
  }
}

/** Returns what the work of a job has returned, but throws if that shows that the work has not succeeded yet. */
export async function checkEnded<T>(returned: T): Promise<Awaited<T>> {
  const value = await returned;
  // In a race, a promise that has settled wins against a later entry.
  const pending = Symbol();
  const parts = partsOf(value);
  const results = await Promise.all(
    parts.filter(types.isPromise).map((each) => Promise.race([each, Promise.resolve(pending)])),
  );
  const what = results.includes(pending) ? "a pending promise" : [...parts, ...results].map(unendedWork).find(Boolean);
  if (what) throw new TypeError(`the work has returned ${what}; it must await its completion`);
  return value;
}

/** The depth is limited, because collections may contain themselves. */
function partsOf(value: unknown, depth = 3): unknown[] {
  if (Array.isArray(value) || types.isSet(value) || types.isMap(value)) {
    return depth > 0 ? Array.from<unknown>(value.values()).flatMap((each) => partsOf(each, depth - 1)) : [];
  }
  if (!value || Object.getPrototypeOf(value) !== Object.prototype) return [value];
  // Getters are not called, because they could start work.
  return Object.values<PropertyDescriptor>(Object.getOwnPropertyDescriptors(value))
    .map((field): unknown => field.value)
    .filter(types.isPromise);
}

/** Describes unfinished work. Only built-in types count: a library's finished response can be an iterator or a stream. */
function unendedWork(value: unknown): string | undefined {
  if (value instanceof ChildProcess && value.exitCode !== 0) return "a child process that has not succeeded";
  if (value instanceof Worker && value.threadId !== -1) return "a running worker";
  return types.isGeneratorObject(value) ? "a generator" : undefined;
}

/** Others can read the history, so it does not get the error's message, which may contain secrets. */
function typeOf(error: unknown): string {
  const type = error instanceof Error ? error.constructor.name : typeof error;
  return type.slice(0, new TextEncoder().encodeInto(type, new Uint8Array(MAX_MESSAGE_BYTES)).read);
}
