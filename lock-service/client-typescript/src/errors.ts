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

/** The base of all errors of this package, except `TypeError` and `RangeError` for wrong arguments. */
export class PalisadeError extends Error {
  override name = "PalisadeError";
  /** True if an answer was lost, so that the request may have had an effect. */
  readonly maybeApplied: boolean = false;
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

  /** @internal A class has only one base, but `RefusedForNowError` needs two. */
  static override [Symbol.hasInstance](value: unknown): boolean {
    return super[Symbol.hasInstance](value) || (this === RefusedError && value instanceof RefusedForNowError);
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
 * No node could serve the request in time.
 *
 * The error for an exceeded quota or limit, or a full disk, is both an `UnavailableError` and a `RefusedError`.
 */
export class UnavailableError extends PalisadeError {
  override name = "UnavailableError";
  /** @internal */
  readonly reason: string;

  constructor(
    reason: string,
    override readonly maybeApplied: boolean,
  ) {
    const effect = maybeApplied ? "; the request may have been applied" : "";
    super(`no node could serve the request in time (${reason})${effect}`);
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

/** The lock is no longer held: stop using what it protects. */
export class LockLostError extends PalisadeError {
  override name = "LockLostError";
}
