/** A node's description of why it rejected a request. The reference of the HTTP API lists all fields. */
export interface Problem {
  readonly code: string;
  readonly detail?: string;
  readonly title?: string;
  readonly field?: string;
  readonly retryable?: boolean;
  readonly outcome?: string;
  readonly retry_after_ms?: number;
  readonly [field: string]: unknown;
}

/** The mark that the instances of each class have. See `mark`. */
const marks = new Map<unknown, symbol>();

/** The base of all errors of this package, except `TypeError` and `RangeError` for wrong arguments. */
export class PalisadeError extends Error {
  override name = "PalisadeError";
  /** True if an answer was lost, so that the request may have had an effect. */
  readonly maybeApplied: boolean = false;

  /** @internal */
  static override [Symbol.hasInstance](value: unknown): boolean {
    const own = marks.get(this);
    return own ? own in (Object(value) as object) : super[Symbol.hasInstance](value);
  }
}

/** The cluster rejected the request. The request had no effect, unless `maybeApplied` is set. */
export class RefusedError extends PalisadeError {
  override name = "RefusedError";
  /** One of the codes in the HTTP API's reference. */
  readonly code: string;

  constructor(
    readonly problem: Problem,
    override readonly maybeApplied = false,
  ) {
    super(`${problem.detail ?? problem.title ?? "the request was rejected"} (${problem.code})`);
    this.code = problem.code;
  }
}

/** Somebody else holds the lock, and the lock did not become free within `timeout`. */
export class LockHeldError extends RefusedError {
  override name = "LockHeldError";
}

/** The run gets no further attempt: the last one has failed, or it has had `maxAttempts`. */
export class RunFailedError extends RefusedError {
  override name = "RunFailedError";
}

/**
 * No node could serve the request in time, or the cluster grants no locks yet because it was restored from a backup.
 *
 * The error for an exceeded quota or limit, or a full disk, is both an `UnavailableError` and a `RefusedError`.
 */
export class UnavailableError extends PalisadeError {
  override name = "UnavailableError";
  /** @internal */
  readonly reason: string;
  /** @internal Set if every node that was asked has rejected the access token. */
  declare tokenRejection?: Problem;

  constructor(
    reason: string,
    override readonly maybeApplied: boolean,
    summary = "no node could serve the request in time",
  ) {
    const effect = maybeApplied ? "; the request may have been applied" : "";
    super(`${summary} (${reason})${effect}`);
    this.reason = reason;
  }
}

/**
 * @internal The cluster kept rejecting the request because of a quota, a limit or a full disk. It may work later.
 * Programs can catch this as `UnavailableError`, or as `RefusedError`.
 */
export class RefusedForNowError extends UnavailableError {
  readonly code: string;

  constructor(
    reason: string,
    readonly problem: Problem,
  ) {
    super(reason, false);
    this.code = problem.code;
  }
}

/**
 * Why no node confirmed a renewal in time: an access token or a certificate was rejected, this process was paused or its
 * event loop was blocked, or the cluster was unreachable.
 */
export type LossCause = "rejected" | "paused" | "unreachable";

/** The lock is no longer held: stop using what it protects. */
export class LockLostError extends PalisadeError {
  override name = "LockLostError";
  /** Set only if the lock was lost because no node confirmed a renewal in time. */
  declare readonly lossCause?: LossCause;
}

/** @internal */
export function lockLostError(message: string, lossCause: LossCause | undefined): LockLostError {
  return Object.assign(new LockLostError(message), lossCause && { lossCause });
}

/**
 * Throw this in the work of `once` or `record` to store a message in the job history, up to 512 bytes. Everybody who may
 * read the lock can read it. Of other errors, the history gets only the class, because their text may contain secrets.
 */
export class JobError extends PalisadeError {
  override name = "JobError";
}

/**
 * Makes `instanceof` also accept the errors of other copies of this package. Bundlers make such copies, and Next.js lets
 * them share a client. `name` is given because bundlers rename classes.
 */
function mark(type: { readonly prototype: object }, name: string): void {
  const symbol = Symbol.for(`palisade-client.${name}`);
  marks.set(type, symbol);
  Object.defineProperty(type.prototype, symbol, { value: true });
}

const exported = {
  ...{ PalisadeError, RefusedError, LockHeldError, RunFailedError },
  ...{ UnavailableError, LockLostError, JobError },
};
for (const [name, type] of Object.entries(exported)) mark(type, name);
// A class has only one base, but this one needs two.
Object.defineProperty(RefusedForNowError.prototype, marks.get(RefusedError) as symbol, { value: true });
