import { AsyncResource } from "node:async_hooks";
import { randomBytes } from "node:crypto";

import { now } from "./clock.js";
import { ATTEMPT, type Cluster } from "./cluster.js";
import { LockLostError, PalisadeError, RefusedError } from "./errors.js";
import type { Json } from "./node.js";
import { log, warn } from "./log.js";

export const LEASE_IS_GONE: readonly string[] = ["lease_ended", "lease_not_found"];

/** The share of a TTL that is not used, because the clocks of client and cluster can run at different rates. */
const RATE_DIFFERENCE = 0.01;
/**
 * Milliseconds that are not used: for late timers, and because the time of a suspension is only known in hundredths of
 * a second.
 */
const SCHEDULING_MARGIN = 250;
/** How long a caller waits for a release. After that, it goes on in the background. */
const LONGEST_RELEASE = 2000;
/** The longest time between two checks of the leases. */
const MAX_CHECK_INTERVAL = 250;

/**
 * The smallest TTL that works. A renewal is due after a third of it. Then half a second is left for the renewal, and
 * `stopTime` for the program to stop.
 */
export function smallestTtl(stopTime: number): number {
  return Math.ceil((SCHEDULING_MARGIN + 500 + stopTime) / (1 - RATE_DIFFERENCE - 1 / 3));
}

/** A lock as a request names it. */
export interface RequestedLock {
  readonly name: string;
  readonly permits?: number | undefined;
  /** Only locks with permits have it. */
  readonly limit?: number | undefined;
}

export interface LeaseOptions {
  readonly locks: readonly RequestedLock[];
  readonly names: readonly string[];
  readonly ttl: number;
  readonly stopTime: number;
  readonly maximumHold: number;
}

/** The lease of one lock: it renews itself, and knows how long the lock is safe to use. */
export class Lease {
  readonly secret = randomBytes(16).toString("hex");
  /** Why the lock is not safe to use any more. */
  loss: LockLostError | undefined;
  /** Is called once, with the loss. */
  onLoss: ((loss: LockLostError) => void) | undefined;
  /** Whether the lease holds the locks. While it still waits for them, a late renewal is not a loss. */
  private isHolding = false;
  private isEnded = false;
  private deadline = -Infinity;
  private holdUntil = Infinity;
  private renewAt = Infinity;
  private failure = "";

  constructor(
    readonly cluster: Cluster,
    private readonly options: LeaseOptions,
  ) {}

  /** How many permits of a lock the lease is for. All of them, if the lock is exclusive or shared. */
  permitsOf(name: string): number {
    const lock = this.options.locks.find((each) => each.name === name);
    return lock ? (lock.limit === undefined ? Infinity : (lock.permits ?? 1)) : 0;
  }

  /**
   * For how many milliseconds the locks are safe to use if no further renewal succeeds. Reports the loss if none are
   * left.
   */
  remainingMs(): number {
    const time = now();
    const left = Math.min(this.deadline, this.holdUntil) - time;
    // For good: a renewal that succeeds later changes nothing.
    if (left <= 0 && this.isHolding) {
      const wasTooLong = time >= this.holdUntil;
      const maximum = `it was held for longer than its maximum hold of ${this.options.maximumHold} ms`;
      this.lose(wasTooLong ? maximum : `no node confirmed a renewal in time${this.failure}`);
    }
    return left;
  }

  /** Begins to hold the locks. Returns false if the lease may be over. */
  async hold(): Promise<boolean> {
    // The time ran out during an outage, or while this process was paused. Only a renewal tells whether the lease is
    // still safe.
    if (this.remainingMs() <= 0) await this.renew();
    this.isHolding = this.remainingMs() > 0;
    this.holdUntil = now() + this.options.maximumHold;
    return this.isHolding;
  }

  /**
   * Moves the deadline. The lease lives for its TTL from when the node *received* the renewal, so we count from before it
   * was sent.
   */
  confirm(sent: number, reply: Json): void {
    if (this.isEnded || (this.isHolding && this.remainingMs() <= 0)) return; // Too late: others may have seen the loss.
    const ttl = reply["ttl_ms"] as number;
    this.deadline = Math.max(
      this.deadline,
      sent + ttl * (1 - RATE_DIFFERENCE) - SCHEDULING_MARGIN - this.options.stopTime,
    );
    this.renewAt = sent + Math.min(reply["renew_after_ms"] as number, ttl / 3);
    startRenewing(this);
  }

  /**
   * Ends the lease, and with it all that it holds and waits for. Never fails, and takes two seconds at most. If no node
   * has confirmed it by then, it tries again in the background until the TTL is over.
   */
  async end(undecidedRequest?: string): Promise<void> {
    if (this.isEnded) return;
    this.isEnded = true;
    this.isHolding = false;
    leases.delete(this);
    if (await this.releaseOnCluster(undecidedRequest, now() + LONGEST_RELEASE)) return;
    const rest = this.releaseOnCluster(undecidedRequest, now() + this.options.ttl).then((isFree) => {
      const names = this.options.names.join(", ");
      if (!isFree) warn(`${names} could not be released, and becomes free after ${this.options.ttl} ms${this.failure}`);
    });
    this.cluster.freeInBackground([], rest);
  }

  /**
   * Warns that the program has lost its `Lock` object without a release. The lock stays held, because the program may
   * need it until it ends.
   */
  reportForgotten(): void {
    if (!leases.has(this)) return;
    const names = this.options.names.join(", ");
    warn(`the lock ${names} was forgotten without a release, and stays taken until this process ends`);
  }

  /** Reports a loss, and renews or ends the lease if it is time. Returns when to call this again. */
  checkDeadlines(): number {
    this.remainingMs();
    const time = now();
    if (this.loss) {
      // After the longest hold, the lock is freed once the program has had time to stop.
      const endAt = time >= this.holdUntil ? this.holdUntil + this.options.stopTime : -Infinity;
      if (time < endAt) return endAt;
      leases.delete(this);
      if (endAt > 0) this.cluster.freeInBackground([], this.end());
      return Infinity;
    }
    if (time >= this.renewAt) void this.renew();
    return Math.min(this.renewAt, this.isHolding ? Math.min(this.deadline, this.holdUntil) : Infinity);
  }

  private async releaseOnCluster(undecidedRequest: string | undefined, until: number): Promise<boolean> {
    try {
      if (undecidedRequest !== undefined) {
        // The request may have been granted. Cancelling it frees the lock even before its minimum hold is over.
        await this.cluster.call("/v1/cancel", { lease: this.secret, request_id: undecidedRequest }, { until });
      }
      await this.cluster.call("/v1/leases/revoke", { lease: this.secret }, { until });
      return true;
    } catch (error) {
      this.failure = ` (${(error as Error).message})`;
      return isGone(error);
    }
  }

  private async renew(): Promise<void> {
    const sent = now();
    // The last attempt ends shortly before the deadline, so that the message of a loss can contain its error.
    const until = this.isHolding ? this.deadline - 50 : sent + this.cluster.timeout;
    const attempt = Math.min(ATTEMPT, this.options.ttl / 6);
    this.renewAt = Infinity;
    try {
      const options = { until, attempt, isRenewal: true };
      this.confirm(sent, await this.cluster.call("/v1/renew", { lease: this.secret }, options));
    } catch (error) {
      if (!(error instanceof PalisadeError)) throw error;
      this.failure = ` (${error.message})`;
      this.renewAt = now() + 500;
      if (this.isHolding && isGone(error)) this.lose(`the cluster ended its lease${this.failure}`);
    }
  }

  lostError(reason: string): LockLostError {
    return new LockLostError(`${this.options.names.join(", ")}: the lock is not held: ${reason}`);
  }

  private lose(reason: string): void {
    if (this.loss) return;
    this.loss = this.lostError(reason);
    log("%s", this.loss.message);
    this.onLoss?.(this.loss);
  }
}

/** All leases that are renewed. One timer looks after them, which does not keep the process alive. */
const leases = new Set<Lease>();
let timer: NodeJS.Timeout | undefined;
/** Renewals can go on for days, so they do not belong to the trace of whoever acquired the lock. */
const ownContext = new AsyncResource("palisade-client");

function startRenewing(lease: Lease): void {
  leases.add(lease);
  if (!timer) ownContext.runInAsyncScope(scheduleCheck, undefined, MAX_CHECK_INTERVAL);
}

function scheduleCheck(delay: number): void {
  timer = setTimeout(() => {
    timer = undefined;
    // Timers stand still while the machine is suspended, so look at the clock often.
    let next = now() + MAX_CHECK_INTERVAL;
    for (const lease of leases) next = Math.min(next, lease.checkDeadlines());
    if (leases.size > 0) scheduleCheck(Math.max(next - now(), 1));
  }, delay).unref();
}

function isGone(error: unknown): boolean {
  return error instanceof RefusedError && LEASE_IS_GONE.includes(error.code);
}
