/** The history of one lock of the fake cluster, and the rules for its runs. It forgets nothing. */

import type { Attempt, History, RecordedHold, RunState } from "../types.js";

const DEFAULT_MAX_ATTEMPTS = 3;
const SHOWN_HOLDS = 100;

/** The fields that a request to `/v1/start` adds to an acquire. */
export interface Job {
  readonly once?: string;
  readonly max_attempts?: number;
  readonly retry_failed?: boolean;
}

export class FakeHistory {
  /** The newest first. */
  private readonly holds: RecordedHold[] = [];

  /** Returns the code with which a request is refused, if it must not try its run. */
  refusalOf({ once, max_attempts = DEFAULT_MAX_ATTEMPTS, retry_failed }: Job): string | undefined {
    const run = this.run(once);
    if (!run || run.state === "running") return undefined;
    if (run.state === "succeeded") return "run_done";
    return (run.state === "failed" && !retry_failed) || run.attempts >= max_attempts ? "run_failed" : undefined;
  }

  /** Records a grant. Returns its attempt, if it has a run. */
  begin({ once }: Job, holder: Pick<RecordedHold, "lease_id" | "token" | "owner">): Attempt | undefined {
    const hold = { ...holder, began_unix_ms: Date.now(), duration_ms: 0 };
    const last = this.run(once);
    const attempt = (last?.attempts ?? 0) + 1;
    this.holds.unshift(once === undefined ? hold : { ...hold, run: once, attempt });
    return once === undefined ? undefined : { number: attempt, previous: last?.state as Attempt["previous"] };
  }

  /** Records the end of the current hold, if that is a recorded one. */
  end(how: Ending): void {
    const [hold] = this.holds;
    if (!hold || hold.end !== undefined) return;
    const ended_unix_ms = Date.now();
    this.holds[0] = { ...hold, ...how, ended_unix_ms, duration_ms: ended_unix_ms - hold.began_unix_ms };
  }

  resultOf(token: number | undefined): string | undefined {
    return this.holds.find((hold) => hold.token === token)?.result;
  }

  view(run: string | undefined): Omit<History, "lock"> {
    const holds = this.holds.slice(0, SHOWN_HOLDS).filter((hold) => run === undefined || hold.run === run);
    const last_success = this.holds.find(({ result }) => result === "succeeded");
    return { holds, last_success, run: this.run(run), unix_ms: Date.now() };
  }

  private run(name: string | undefined): History["run"] {
    // After a cancel, the program has not used the lock.
    const last = this.holds.find(({ run, end }) => run === name && end !== "cancel");
    if (last?.attempt === undefined) return undefined;
    const state: RunState = last.result ?? (last.end === undefined ? "running" : "unfinished");
    return { state, attempts: last.attempt, token: last.token };
  }
}

/** How a hold ends. */
export type Ending = Pick<RecordedHold, "result" | "message"> & { readonly end: string };
