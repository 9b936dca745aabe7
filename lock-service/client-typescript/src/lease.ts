import { randomBytes } from "node:crypto";

import { inBackground, now, sleep, timers } from "./clock.js";
import { MAX_PAUSE, type CallOptions, type Cluster } from "./cluster.js";
import { Diagnosis, type FailedAttempt } from "./diagnosis.js";
import { lockLostError, RefusedError, UnavailableError, type LockLostError, type LossCause } from "./errors.js";
import type { Json } from "./json.js";
import { log, warn } from "./log.js";
import { isLater, leaseId, tokensOf, type LeaseResult } from "./question.js";
import { heldBytes, Renewal } from "./renewal.js";
import type { Renewer, ScheduledLease } from "./renewer.js";

export const LEASE_GONE_CODES: readonly string[] = ["lease_ended", "lease_not_found"];

/** The client does not use this fraction of a TTL, because its clock and the cluster's can run at different rates. */
const RATE_DIFFERENCE = 0.01;
/**
 * The client does not use these milliseconds of a TTL either. Timers can fire late, and the length of a suspension is
 * known only to a hundredth of a second.
 */
const SCHEDULING_MARGIN = 250;
/** How long a caller waits for a release while none is confirmed. The release then continues in the background. */
const MAX_RELEASE_WAIT = 2000;
/** A lease outlasts an outage of the whole cluster, so a result is worth sending for longer than a short TTL. */
const MIN_FINISH_TIMEOUT = 30_000;

/**
 * Returns the smallest TTL that works. A renewal is due after a third of the TTL. The rest must cover the safety
 * margins, half a second for the renewal, and `stopTime` for the program to stop.
 */
export function smallestTtl(stopTime: number): number {
  return Math.ceil((SCHEDULING_MARGIN + 500 + stopTime) / (1 - RATE_DIFFERENCE - 1 / 3));
}

/** One lock of an acquire request. */
export interface RequestedLock {
  readonly name: string;
  readonly mode?: string | undefined;
  readonly permits?: number | undefined;
  /** Set only for locks with permits. */
  readonly limit?: number | undefined;
}

export interface LeaseOptions {
  readonly locks: readonly RequestedLock[];
  readonly names: readonly string[];
  /** Whether only one of the locks is wanted. */
  readonly isOneOf: boolean;
  readonly ttl: number;
  readonly stopTime: number;
  readonly maximumHold: number;
  /** See `CallOptions.closing`. */
  readonly closing: AbortSignal;
  /** Set by `lead`, and aborted when it returns. */
  readonly campaignEnd?: AbortSignal | undefined;
}

/** Learns when a hold has ended, and the loss if it was one. */
export type EndListener = (time: number, loss: LockLostError | undefined) => void;

/** The lease of one `Lock` object. It knows how long its locks are safe to use. The client's `Renewer` renews it. */
export class Lease implements ScheduledLease {
  readonly secret = randomBytes(16).toString("hex");
  private publicId: string | undefined;
  readonly cluster: Cluster;
  readonly bytes: number;
  renewal: Renewal | undefined;
  renewAt = Infinity;
  mayRenewAt = Infinity;
  /** Why the lock is not safe to use any more. */
  loss: LockLostError | undefined;
  /** Called once, when the lock is lost. */
  onLoss: ((loss: LockLostError) => void) | undefined;
  /** Whether the lease has a request of its own. Such a lease does not end with its last lock. */
  isCreatedFirst = false;
  /** Whether the lease holds the locks. While it still waits for them, a late renewal is not a loss. */
  private isHolding = false;
  private isEnded = false;
  /** The fencing tokens of the grant, even before the program gets them. */
  private granted: ReadonlyMap<string, number> | undefined;
  /** Whether a reply has shown that the lease no longer holds the locks. */
  private hasGrantEnded = false;
  position: string | undefined;
  private lostAt = Infinity;
  private endedAt = Infinity;
  private onEnd: EndListener | undefined;
  private deadline = -Infinity;
  private holdUntil = Infinity;
  private failure = "";
  private diagnosis = new Diagnosis(0, 0);

  constructor(
    private readonly renewer: Renewer,
    readonly options: LeaseOptions,
  ) {
    this.cluster = renewer.cluster;
    this.bytes = heldBytes(options.names, options.isOneOf);
  }

  /**
   * Returns how many permits of the lock this lease asked for: `Infinity` if the lock is exclusive or shared, and 0 if
   * the lease did not ask for this lock. Without `countsShared`, a shared lock counts as 0 too.
   */
  permitsOf(name: string, countsShared: boolean): number {
    const lock = this.options.locks.find((each) => each.name === name && this.granted?.has(name));
    if (!lock || (lock.mode === "shared" && !countsShared)) return 0;
    return lock.limit === undefined ? Infinity : (lock.permits ?? 1);
  }

  /**
   * Returns for how many milliseconds the locks are safe to use if no further renewal succeeds. If no time is left,
   * reports the locks as lost.
   */
  remainingMs(): number {
    const time = now();
    const left = Math.min(this.deadline, this.holdUntil) - time;
    // The loss is final, even if a renewal succeeds later.
    if (left > 0 || !this.isHolding || this.loss) return left;
    if (time >= this.holdUntil) {
      this.markLost(`it was held for longer than its maximum hold of ${this.options.maximumHold} ms`);
    } else {
      const [cause, why] = this.diagnosis.explain(time, this.options.ttl, this.renewer.pauses);
      this.markLost(`no node confirmed a renewal in time: ${why}`, cause);
    }
    return left;
  }

  /** Most leases end before anything needs this hash. */
  get id(): string {
    return (this.publicId ??= leaseId(this.secret));
  }

  /** Whether the locks are released or lost. */
  get isOver(): boolean {
    return this.isEnded || this.loss !== undefined;
  }

  get nextCheckAt(): number {
    const end = this.isHolding ? Math.min(this.deadline, this.holdUntil) : Infinity;
    return this.renewal ? end : Math.min(this.renewAt, end);
  }

  get renewalTimeLimit(): number {
    return this.isHolding ? this.deadline : now() + this.cluster.timeout;
  }

  /** The locks that were granted, or else those that were asked for. */
  private get names(): readonly string[] {
    return this.options.names.filter((name) => this.granted?.has(name) ?? true);
  }

  /** Marks the locks as held. `grant` is the reply to a request that was sent at `sent`. Throws if it may have ended. */
  async hold(sent: number, grant: Json): Promise<void> {
    // Count only from the grant's own reply. The renewals during the wait may have reached another lease with the same
    // secret: a delayed duplicate request creates one, after the lease that got the grant has expired.
    this.granted = tokensOf(grant["locks"]);
    this.renewal?.leave(this);
    this.confirm(sent, grant);
    // The reply may be old. Then only a renewal shows that the lease still holds the locks.
    if (now() >= Math.min(this.renewAt, this.deadline)) await new Renewal(this.cluster, [this], false).send();
    this.isHolding = !this.hasGrantEnded && this.remainingMs() > 0;
    if (!this.isHolding)
      throw new UnavailableError(`the lock was granted, but could not be renewed${this.failure}`, true);
    this.holdUntil = now() + this.options.maximumHold;
    this.renewer.schedule(this);
    this.cluster.noteHeld(this.secret, this.endGrant.bind(this, "its lease expired or was revoked"));
  }

  /** Calls `listener` once, after the locks were released or the program was told of their loss. */
  whenEnded(listener: EndListener): void {
    this.onEnd = listener;
    if (this.loss) this.reportEnd();
  }

  reportEnd(): void {
    const { onEnd } = this;
    this.onEnd = undefined;
    onEnd?.(Math.min(this.lostAt, this.endedAt), this.loss);
  }

  /**
   * Moves the local deadline after a node has confirmed the lease. The TTL starts when the node *receives* the request.
   * The client does not know that moment, so it counts from `sent`, which is earlier.
   */
  confirm(sent: number, reply: Json): void {
    // A confirmation after the deadline is too late: the program may have seen the loss already.
    if (this.isOver || (this.isHolding && this.remainingMs() <= 0)) return;
    const ttl = reply["ttl_ms"] as number;
    // A repeated request does not renew the lease, so a part of the TTL may be over.
    const began = sent - Math.max(ttl - (reply["remaining_ms"] as number), 0);
    this.deadline = began + ttl * (1 - RATE_DIFFERENCE) - SCHEDULING_MARGIN - this.options.stopTime;
    const period = Math.min(Math.max(reply["renew_after_ms"] as number, ttl / 20), ttl / 3);
    this.renewAt = began + period;
    this.mayRenewAt = began + period / 2;
    this.failure = "";
    this.diagnosis = new Diagnosis(began, this.renewAt);
    if (this.granted) this.position = reply["position"] as string;
    this.renewer.schedule(this);
  }

  noteResult(result: LeaseResult, sent: number, retryAt: number): void {
    if (result.problem) {
      const error = new RefusedError(result.problem);
      this.noteFailure(error.message, retryAt);
      if (this.granted && isLeaseGone(error)) this.endGrant(`its lease expired or was revoked${this.failure}`);
    } else if (!isLater(result.renewal["position"], this.position)) {
      const reason = "the reply is older than the last one";
      this.noteFailedAttempt({ reason, isRejected: false });
      this.noteFailure(reason, retryAt);
    } else if (this.isGrantIn(result.renewal["holds"])) {
      this.confirm(sent, result.renewal);
    } else {
      this.endGrant("its lease no longer holds it");
    }
  }

  noteAttempt(): void {
    this.diagnosis.hasAttempted = true;
  }

  noteFailedAttempt(failure: FailedAttempt): void {
    this.diagnosis.record(failure, this.deadline - now());
  }

  noteFailure(reason: string, retryAt: number): void {
    this.failure = ` (${reason})`;
    this.renewAt = this.mayRenewAt = retryAt;
    this.renewer.schedule(this);
  }

  /**
   * Ends the lease, which releases its locks and ends its waits. Never fails. If no node has confirmed the end after
   * `MAX_RELEASE_WAIT`, the client keeps trying in the background. See also `freeUntilDeadline`.
   */
  async end(undecidedRequest?: string): Promise<void> {
    if (this.isEnded) return;
    const { isHolding } = this;
    this.markEnded();
    await (isHolding ? this.freeUntilDeadline(undecidedRequest) : this.free(undecidedRequest));
  }

  /** Records the result of a job, which releases its lock. Ends the lease even if it throws. */
  async finish(lock: string, token: number, result: Json): Promise<void> {
    this.markEnded();
    const { closing, ttl } = this.options;
    const until = now() + (this.cluster.hasClosed(closing) ? this.cluster.timeout : Math.max(ttl, MIN_FINISH_TIMEOUT));
    try {
      await this.cluster.call("/v1/finish", { lock, token, lease: this.secret, ...result }, { until });
    } catch (error) {
      if (hasHoldEnded(error)) this.markLost(`its result was not recorded (${error.message})`);
      await this.freeUntilDeadline();
      if (this.loss) throw this.loss;
      // Other refusals do not tell whether an earlier attempt has recorded the result.
      throw error instanceof RefusedError ? new UnavailableError(error.message, true) : error;
    }
    if (this.isCreatedFirst) await this.releaseOnCluster(undefined, MAX_RELEASE_WAIT);
  }

  private markEnded(): void {
    this.isEnded = true;
    this.isHolding = false;
    this.endedAt = now();
    this.stopRenewals();
  }

  /**
   * Like `free`, but does not wait after a loss, or past the local deadline. Some programs stop their work only when the
   * release returns, and by then the next holder may have started.
   */
  private async freeUntilDeadline(undecidedRequest?: string): Promise<void> {
    const freeing = this.free(undecidedRequest);
    if (!this.loss && (await this.cluster.waitForRelease(freeing, MAX_RELEASE_WAIT, this.deadline))) return;
    this.cluster.freeInBackground(this.names, freeing);
  }

  /** Like `end`, for a lease that has already ended in this client. */
  private async free(undecidedRequest: string | undefined): Promise<void> {
    const first = this.releaseOnCluster(undecidedRequest, MAX_RELEASE_WAIT);
    this.cluster.addRelease(
      first.then((result) => (result === "released" ? undefined : this.retryRelease(undecidedRequest))),
    );
    await first;
  }

  /**
   * Tries for one TTL, and for a former leader as long as it campaigns. Leases do not expire during an outage, so its old
   * lease would block the next election. After a loss, these retries do not keep the process alive.
   */
  private async retryRelease(undecidedRequest: string | undefined): Promise<void> {
    const { ttl, closing, campaignEnd } = this.options;
    const isBackground = this.loss !== undefined;
    do {
      const result = await this.releaseOnCluster(undecidedRequest, ttl, { closing, isBackground });
      if (result === "released") return;
      if (result === "rejected" || !this.loss || !campaignEnd) break;
      await sleep(MAX_PAUSE, campaignEnd); // Some errors come at once.
    } while (!campaignEnd.aborted);
    warn(`${this.names.join(", ")} could not be released, and becomes free after ${ttl} ms${this.failure}`);
  }

  /**
   * Warns that the `Lock` object was garbage-collected without a release. The lock stays held, because the program may
   * rely on the lock until the process ends.
   */
  reportForgotten(): void {
    if (this.isOver) return;
    const names = this.names.join(", ");
    warn(`the lock ${names} was leaked without a release, and stays held until this process exits`);
  }

  private stopRenewals(): void {
    this.renewal?.leave(this);
    this.renewer.remove(this);
  }

  private async releaseOnCluster(
    undecidedRequest: string | undefined,
    timeout: number,
    { closing = this.cluster.closing, ...others }: CallOptions = {},
  ): Promise<"released" | "rejected" | "unavailable"> {
    // Each request has its own timeout, because the first may have waited long for its turn.
    const options = (): CallOptions => ({ closing, until: now() + timeout, ...others });
    try {
      if (undecidedRequest !== undefined) {
        // The request may have been granted. Cancelling it frees the lock even before its minimum hold is over.
        await this.cluster.call("/v1/cancel", { lease: this.secret, request_id: undecidedRequest }, options());
      }
      await this.cluster.call("/v1/leases/revoke", { lease: this.secret }, options());
      return "released";
    } catch (error) {
      this.failure = ` (${(error as Error).message})`;
      if (error instanceof UnavailableError) return "unavailable";
      return isLeaseGone(error) ? "released" : "rejected";
    }
  }

  /** Whether `holds` names each lock that was granted, with its fencing token. */
  isGrantIn(holds: unknown): boolean {
    const held = tokensOf(holds);
    return [...(this.granted ?? [])].every(([name, token]) => held.get(name) === token);
  }

  /** Records that the lease no longer holds the locks. */
  endGrant(reason: string): void {
    this.hasGrantEnded = true;
    this.failure = ` (${reason})`;
    if (this.isHolding) this.markLost(reason);
  }

  lostError(reason: string, cause?: LossCause): LockLostError {
    return lockLostError(`${this.names.join(", ")}: the lock is not held: ${reason}`, cause);
  }

  private markLost(reason: string, cause?: LossCause): void {
    if (this.loss) return;
    this.loss = this.lostError(reason, cause);
    this.lostAt = now();
    this.stopRenewals();
    if (this.lostAt >= this.holdUntil) {
      // After the maximum hold, the program gets `stopTime` to stop. Then the client releases the lock.
      inBackground(this.options.stopTime, () => void this.end());
    }
    log("%s", this.loss.message);
    this.onLoss?.(this.loss);
    // Not at once: other locks may be lost at the same moment, and the observer may be slow.
    timers().setImmediate(this.reportEnd.bind(this));
  }
}

/** Whether the cluster has refused a request of a holder because it no longer holds the lock. */
export function hasHoldEnded(error: unknown): error is RefusedError {
  return isLeaseGone(error) || (error instanceof RefusedError && error.code === "token_stale");
}

function isLeaseGone(error: unknown): boolean {
  return error instanceof RefusedError && LEASE_GONE_CODES.includes(error.code);
}
