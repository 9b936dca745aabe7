/** The requests that renew leases, and which leases share one. */

import { now } from "./clock.js";
import { ATTEMPT_TIMEOUT, type Cluster } from "./cluster.js";
import { refusedAttempt, type FailedAttempt } from "./diagnosis.js";
import { PalisadeError, RefusedError } from "./errors.js";
import type { Json } from "./json.js";
import { leaseResults, type LeaseResult } from "./question.js";

/** A node refuses a renewal with more leases, or whose leases hold locks with more bytes in their names. */
const MAX_BATCH_LEASES = 1024;
const MAX_BATCH_BYTES = 1 << 20;
/** How long a lease waits after a renewal has failed early. */
const PAUSE = 500;
/** The last attempt ends this long before the deadline, so that the message of a loss can contain its error. */
const LAST_ATTEMPT_MARGIN = 50;

/** How much of a batch a lease needs. Each lock counts more than its name, so that the reply stays small too. */
export function heldBytes(names: readonly string[], isOneOf: boolean): number {
  const sizes = names.map((name) => Buffer.byteLength(name) + 64);
  return sizes.reduce((total, size) => (isOneOf ? Math.max(total, size) : total + size), 0);
}

/** Distributes leases among as few requests as the nodes allow, the most urgent first. */
export function splitIntoBatches<T extends { bytes: number; timeLeft: number }>(leases: readonly T[]): T[][] {
  const batches: T[][] = [];
  let batch: T[] = [];
  let bytes = 0;
  for (const lease of [...leases].sort((a, b) => a.timeLeft - b.timeLeft)) {
    bytes += lease.bytes;
    if (batch.length === 0 || batch.length === MAX_BATCH_LEASES || bytes > MAX_BATCH_BYTES) {
      batches.push((batch = []));
      bytes = lease.bytes;
    }
    batch.push(lease);
  }
  return batches;
}

/** What a renewal reads from a lease, and what it tells the lease. */
export interface Renewable {
  readonly id: string;
  readonly secret: string;
  readonly options: { readonly ttl: number };
  /** The position of the last reply that confirmed the grant. */
  readonly position: string | undefined;
  /** When to give up a renewal that begins now. */
  readonly renewalTimeLimit: number;
  /** The request that renews the lease now. */
  renewal: Renewal | undefined;
  /** Takes what a renewal that was sent at `sent` says about this lease. */
  noteResult(result: LeaseResult, sent: number, retryAt: number): void;
  /** Records that a renewal has begun. */
  noteAttempt(): void;
  /** Keeps the reason for the message of a loss, which can come before the request gives up. */
  noteFailedAttempt(failure: FailedAttempt): void;
  /** Records why a renewal has failed, and when to try again. */
  noteFailure(reason: string, retryAt: number): void;
}

/** One request that renews one or several leases. */
export class Renewal {
  private readonly aborting = new AbortController();
  /** How many leases still want the answer. */
  private users: number;

  constructor(
    private readonly cluster: Cluster,
    private readonly leases: readonly Renewable[],
    /** See `CallOptions.isBackground`. */
    private readonly isBackground = true,
  ) {
    for (const lease of leases) lease.renewal = this;
    this.users = leases.length;
  }

  /** Lets the lease ignore the answer. Aborts the request if no lease wants it any more. */
  leave(lease: Renewable): void {
    lease.renewal = undefined;
    this.users -= 1;
    if (this.users === 0) this.aborting.abort();
  }

  /** Sends the request, with retries, and gives each lease its result. */
  async send(): Promise<void> {
    const sent = now();
    for (const lease of this.leases) lease.noteAttempt();
    // A lease that has little time left must not cut off the renewal of the others.
    const limit = Math.max(...this.leases.map((lease) => lease.renewalTimeLimit));
    let results: readonly LeaseResult[] = [];
    let failure = "";
    try {
      results = leaseResults(await this.call(limit - LAST_ATTEMPT_MARGIN));
    } catch (error) {
      if (this.users === 0) return;
      if (!(error instanceof PalisadeError)) throw error;
      failure = error.message;
    }
    // If the request has used up its time, the leases that still wait for their locks are due again at once.
    const retryAt = Math.min(now() + PAUSE, limit);
    for (const [number, lease] of this.leases.entries()) {
      // A lease has left if it was released or lost, or got its grant. A renewal says nothing about a later grant.
      if (lease.renewal !== this) continue;
      lease.renewal = undefined;
      const result = results[number];
      if (result?.problem && this.leases.length > 1) lease.noteFailedAttempt(refusedAttempt(result.problem));
      if (result) lease.noteResult(result, sent, retryAt);
      else lease.noteFailure(failure, retryAt);
    }
  }

  /** Returns the reply. It is an error only if the request has one lease. */
  private async call(until: number): Promise<Json> {
    const { leases, isBackground } = this;
    const secrets = leases.map(({ secret }) => secret);
    const body = leases.length === 1 ? { lease: secrets[0] } : { leases: secrets };
    const attempt = Math.min(ATTEMPT_TIMEOUT, ...leases.map(({ options }) => options.ttl / 6));
    const expected = { renewed: leases.map(({ id, position }) => ({ id, after: position })) };
    const options = { until, attempt, isRenewal: true, isBackground, expected, signal: this.aborting.signal };
    const urgent = Math.min(...leases.map((lease) => lease.renewalTimeLimit)) - LAST_ATTEMPT_MARGIN;
    const onFailure = (failure: FailedAttempt): void => {
      for (const lease of leases) if (lease.renewal === this) lease.noteFailedAttempt(failure);
    };
    try {
      return await this.cluster.call("/v1/renew", body, { ...options, urgent, onFailure, onRefusal: onFailure });
    } catch (error) {
      if (error instanceof RefusedError && leases.length === 1) return error.problem;
      throw error;
    }
  }
}
