/** Jobs are holds that the cluster records, together with the result of their work. */

import { types } from "node:util";

import { JobError, LockLostError } from "./errors.js";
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
    await lock.finish(failure ? { result: "failed", message: historyMessage(failure.error) } : { result: "succeeded" });
  } catch (error) {
    // The caller gets the error of the work instead.
    const isHidden = failure !== undefined && !(error instanceof LockLostError);
    if (isHidden) warn(`${lock.name}: the failure of the job may not be recorded: ${String(error)}`);
    throw error;
  }
}

/** Others can read the history, so it does not get the message of any error, which may contain secrets. */
function historyMessage(error: unknown): string {
  const type = error instanceof Error ? error.constructor.name : typeof error;
  const text = error instanceof JobError ? error.message.toWellFormed() : type;
  return text.slice(0, new TextEncoder().encodeInto(text, new Uint8Array(MAX_MESSAGE_BYTES)).read);
}
