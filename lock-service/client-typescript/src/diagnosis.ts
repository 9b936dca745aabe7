/** Explains why no renewal was confirmed before the local deadline. Nothing here decides whether a lock is lost. */

import { RefusedError, type LossCause, type Problem } from "./errors.js";

/** A shorter delay is less than a quarter of every TTL. All times are in milliseconds. */
const MIN_PAUSE = 250;
const MAX_PAUSES = 16;
/** An attempt that fails this close to the deadline was probably cut off by it. */
const CUT_OFF_TIME = 100;

/** Measures how late the timer of the renewal loop fires. */
export class Pauses {
  private dueAt = Infinity;
  /** Each pause that is longer than all later ones. */
  private past: readonly { end: number; length: number }[] = [];

  /** Records that the loop has run at `time`, and when it should run again. */
  expect(time: number, dueAt: number): void {
    const length = time - this.dueAt;
    if (length >= MIN_PAUSE)
      this.past = [...this.past.filter((old) => old.length > length), { end: time, length }].slice(-MAX_PAUSES);
    this.dueAt = dueAt;
  }

  /** Includes a pause that the loop has not noticed yet. */
  longest(since: number, time: number): number {
    const all = [...this.past, { end: time, length: time - this.dueAt }];
    return Math.max(...all.map(({ end, length }) => Math.min(length, end - since)));
  }
}

/** Why a node did not serve a request. */
export interface FailedAttempt {
  /** The node's URL, unless the failure is not about one node. */
  readonly node?: string | undefined;
  readonly reason: string;
  /** Whether an access token or a certificate was rejected. */
  readonly isRejected: boolean;
}

export function refusedAttempt(problem: Problem, node?: string): FailedAttempt {
  const isRejected = problem.code === "unauthenticated" || problem.code === "forbidden";
  return { node, reason: new RefusedError(problem).message, isRejected };
}

/** What has happened to a lease since its last confirmed renewal was `sent`. The next one was due at `dueAt`. */
export class Diagnosis {
  hasAttempted = false;
  /** The last failure of each node. So a dead node does not hide that the others reject the credential. */
  private failures: readonly FailedAttempt[] = [];

  constructor(
    private readonly sent: number,
    private readonly dueAt: number,
  ) {}

  record(failure: FailedAttempt, timeLeft: number): void {
    if (timeLeft <= 0 || (timeLeft < CUT_OFF_TIME && this.failures.length > 0 && !failure.isRejected)) return;
    this.failures = [...this.failures.filter(({ node }) => node && failure.node && node !== failure.node), failure];
  }

  explain(time: number, ttl: number, pauses: Pauses): [LossCause, string] {
    const rejections = this.failures.filter(({ isRejected }) => isRejected);
    if (rejections.length > 0) return ["rejected", `a credential was rejected (${describe(rejections)})`];
    const pause = Math.max(pauses.longest(this.sent, time), this.hasAttempted ? 0 : time - this.dueAt);
    if (pause >= ttl / 4 || !this.hasAttempted)
      return ["paused", `this process was paused for ${(pause / 1000).toFixed(1)} s`];
    return ["unreachable", `the cluster was unreachable (${describe(this.failures) || "no response"})`];
  }
}

function describe(failures: readonly FailedAttempt[]): string {
  return failures.map(({ node, reason }) => (node ? `${node}: ${reason}` : reason)).join("; ");
}
