/** The real time, even while a test fakes timers: leases end in the cluster's time, whatever a test believes. */

import { AsyncResource } from "node:async_hooks";
import os from "node:os";
import nodeTimers from "node:timers";

/** The monotonic clock. Fake timers replace `performance.now` and `process.hrtime`, but not this. */
const monotonic = (): number => process.uptime() * 1000;

/** Wall clock minus monotonic clock, at the time when `os.uptime` was last read. */
let difference = Date.now() - monotonic();
const atStart = os.uptime() * 1000 - monotonic();
let suspended = 0;

/**
 * Returns milliseconds on a clock that never goes back, and that includes the time for which the machine was suspended.
 *
 * On macOS and Windows, the monotonic clock of Node.js includes that time. On Linux, only `os.uptime` does. `os.uptime`
 * reads a file, so we call it only when the wall clock has jumped: after a suspension, or because somebody set the
 * clock.
 */
export function now(): number {
  const awake = monotonic();
  if (process.platform === "linux" && Math.abs(Date.now() - awake - difference) > 20) {
    difference = Date.now() - awake;
    suspended = Math.max(suspended, os.uptime() * 1000 - awake - atStart);
  }
  return awake + suspended;
}

type Timers = Pick<typeof nodeTimers, "setTimeout" | "clearTimeout" | "setImmediate">;

let realTimers: Timers | undefined;

/** Returns the real timer functions. Returns fakes only if they were there before this module was loaded. */
export function timers(): Timers {
  if (realTimers) return realTimers;
  const { setTimeout, clearTimeout, setImmediate } = nodeTimers;
  // The fakes of `node:test` have other names, and those of Sinon and Vitest have a `clock`.
  const isReal = [setTimeout, setImmediate].every((each) => each.name.startsWith("set") && !("clock" in each));
  if (isReal) realTimers = { setTimeout, clearTimeout, setImmediate };
  return realTimers ?? nodeTimers;
}
timers();

/** Waits for this many milliseconds, or until `signal` is aborted. */
export function sleep(milliseconds: number, signal?: AbortSignal): Promise<void> {
  return new Promise((resolve) => {
    const end = (): void => {
      timers().clearTimeout(timer);
      signal?.removeEventListener("abort", end);
      resolve();
    };
    const timer = timers().setTimeout(end, milliseconds);
    signal?.addEventListener("abort", end);
    if (signal?.aborted) end();
  });
}

/** Waits until `work` has settled, but not for longer than this many milliseconds. Returns whether it has settled. */
export function waitAtMost(milliseconds: number, work: Promise<unknown>): Promise<boolean> {
  return new Promise((resolve) => {
    const end = (): void => {
      timers().clearTimeout(timer);
      resolve(true);
    };
    const timer = timers().setTimeout(resolve, Math.max(milliseconds, 0), false);
    work.then(end, end);
  });
}

/** Work that can continue for days runs in this async context, outside the trace of the call that has started it. */
const background = new AsyncResource("palisade-client");

/** Calls `work` after this many milliseconds. The timer does not keep the process alive. */
export function inBackground(milliseconds: number, work: () => void): NodeJS.Timeout {
  return background.runInAsyncScope(() => timers().setTimeout(work, milliseconds).unref());
}
