import os from "node:os";

/** Wall clock minus monotonic clock, at the time when `os.uptime` was last read. */
let difference = Date.now() - performance.now();
const atStart = os.uptime() * 1000 - performance.now();
let suspended = 0;

/**
 * Returns milliseconds on a clock that never goes back, and that includes the time for which the machine was suspended.
 *
 * On macOS and Windows, the monotonic clock of Node.js includes that time. On Linux, only `os.uptime` does. `os.uptime`
 * reads a file, so we call it only when the wall clock has jumped: after a suspension, or because somebody set the
 * clock.
 */
export function now(): number {
  const awake = performance.now();
  if (process.platform === "linux" && Math.abs(Date.now() - awake - difference) > 20) {
    difference = Date.now() - awake;
    suspended = Math.max(suspended, os.uptime() * 1000 - awake - atStart);
  }
  return awake + suspended;
}
