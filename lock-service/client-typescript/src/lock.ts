import { setMaxListeners } from "node:events";

import type { Cluster } from "./cluster.js";
import { lockLostError } from "./errors.js";
import type { Json } from "./json.js";
import type { EndListener, Lease } from "./lease.js";
import type { Attempt } from "./types.js";
import { ValueSender } from "./value.js";

// These declarations let programs compile that have neither `@types/node` nor TypeScript's `dom` library.
declare global {
  interface SymbolConstructor {
    readonly asyncDispose: unique symbol;
  }
  interface AbortSignal {
    readonly aborted: boolean;
  }
  interface URL {
    href: string;
  }
}

/** Warns when a `Lock` is garbage-collected without a release. */
const forgotten = new FinalizationRegistry((lease: Lease) => {
  lease.reportForgotten();
});

/**
 * One or several locks that this process holds. The client renews their lease in the background until you release them.
 *
 * Every use of this object reads the clock. So it notices a loss even if the event loop was blocked or the whole
 * process was paused.
 */
export class Lock {
  /** The name of the first lock that was acquired. With `oneOf`, this is the lock that you got. */
  name: string;
  /** The lease refers to this controller. It must not refer to the `Lock`, or a forgotten `Lock` is never collected. */
  private aborting: AbortController | undefined;
  /** The lease has secrets, and no logger can look into a function. */
  private readonly lease: () => Lease;
  private releasing: Promise<void> | undefined;
  private values: ValueSender | undefined;
  private hasThrown = false;
  /** @internal Set if the request has named a run. */
  readonly attempt: Attempt | undefined;

  /** @internal */
  constructor(
    lease: Lease,
    private readonly tokens: ReadonlyMap<string, number>,
    attempt?: Attempt,
  ) {
    this.lease = () => lease;
    this.attempt = attempt;
    this.name = this.names[0] as string;
    forgotten.register(this, lease, lease);
  }

  /** @internal The locks that were acquired. */
  get names(): string[] {
    return [...this.tokens.keys()];
  }

  /** The fencing token. With several locks, it belongs to the first lock that you named. Throws like `check`. */
  get token(): number {
    this.check();
    return this.firstToken;
  }

  /** The fencing token of one of several locks. Throws `LockLostError` like `check`. */
  tokenOf(name: string): number {
    this.check();
    const token = this.tokens.get(name);
    if (token === undefined) throw new TypeError(`${JSON.stringify(name)} is not one of the locks that were taken`);
    return token;
  }

  /**
   * Returns for how many milliseconds the lock is safe to use even if no further renewal succeeds. Throws
   * `LockLostError` if the lock is lost or released.
   */
  check(): number {
    const left = this.lease().remainingMs();
    const { loss } = this.lease();
    if (loss) {
      this.hasThrown = true;
      throw lockLostError(loss.message, loss.lossCause);
    }
    if (this.releasing) throw this.lease().lostError("it has been released");
    return left;
  }

  /** Whether `check` succeeds. */
  get held(): boolean {
    this.lease().remainingMs();
    return !this.lease().loss && !this.releasing;
  }

  /**
   * A signal that is aborted when the lock is lost, with the `LockLostError` as its reason. A release does not abort
   * it. Unlike other signals, it also calls a listener that you add after it was aborted.
   */
  get signal(): AbortSignal {
    if (!this.aborting) {
      const lease = this.lease();
      const aborting = new AbortController();
      // Programs pass the signal to many functions. Node.js would warn of a leak above ten listeners.
      setMaxListeners(0, aborting.signal);
      this.aborting = aborting;
      if (lease.loss) aborting.abort(lease.loss);
      lease.onLoss = (loss) => {
        aborting.abort(loss);
      };
      checkDeadlineOnUse(aborting.signal, () => lease.remainingMs());
      callLateListeners(aborting.signal);
    }
    // `AbortSignal.any` needs this check, because it bypasses `aborted`.
    this.lease().remainingMs();
    return this.aborting.signal;
  }

  /** @internal Work that mistakes the lock for its signal, which node-redlock would pass, must still see a loss. */
  get aborted(): boolean {
    return this.signal.aborted;
  }

  /** @internal See `aborted`. */
  get reason(): unknown {
    return this.signal.reason as unknown;
  }

  /** @internal node-redlock's name for `reason`. */
  get error(): unknown {
    return this.reason;
  }

  /** @internal Node.js's timers and streams accept any object with `aborted` as a signal, and then call this. */
  addEventListener(...listener: Parameters<EventTarget["addEventListener"]>): void {
    this.signal.addEventListener(...listener);
  }

  /** @internal See `addEventListener`. */
  removeEventListener(...listener: Parameters<EventTarget["removeEventListener"]>): void {
    this.signal.removeEventListener(...listener);
  }

  /**
   * Replaces the `value` of the lock, or of all locks that were acquired together. `null` removes it. Calls for one
   * `Lock` run one after the other, so none overtakes an earlier one.
   *
   * Throws `LockLostError` like `check`. After another error, each lock has the old or the new value.
   */
  async setValue(value: string | null): Promise<void> {
    if (typeof (value as unknown) !== "string" && value !== null)
      throw new TypeError("`value` must be a string or null");
    this.check();
    this.values ??= new ValueSender(this.lease, this.tokens);
    try {
      await this.values.send(value);
    } finally {
      this.check();
    }
  }

  /**
   * Releases the lock. Throws `LockLostError` at once if the lock was already lost: somebody else may have held it
   * since. Otherwise waits for the cluster, but never past the lock's local deadline, and for only 2 s if the cluster
   * confirms no release. In both cases, the release continues in the background, and `Client.close` waits for it. The
   * release keeps the process alive for up to one TTL, or for 2 s after a loss.
   */
  release(): Promise<void> {
    this.releasing ??= this.checkAndEndLease();
    return this.releasing;
  }

  /** @internal For `using` without `await` in plain JavaScript, which would otherwise fail and keep the lock. */
  [Symbol.dispose](): void {
    const isNews = this.isLost && !this.isLossKnown;
    // A release fails only with the loss, which is thrown below.
    this.lease().cluster.freeInBackground(
      this.names,
      this.release().catch(() => undefined),
    );
    if (isNews) this.check();
  }

  /**
   * Like `release`, but throws `LockLostError` only if the program has not been told of the loss yet. A second error
   * for the same loss would hide the error that the program has thrown.
   */
  async [Symbol.asyncDispose](): Promise<void> {
    this.lease().remainingMs();
    const isKnown = this.isLossKnown;
    try {
      await this.release();
    } catch (error) {
      if (!isKnown) throw error;
    }
  }

  /** @internal Like `release`, and records the result of a job. Also throws if the program has released the lock. */
  finish(result: Json): Promise<void> {
    this.releasing = this.checkAndEndLease(result);
    return this.releasing;
  }

  /** @internal The fencing token, even after a loss. */
  get firstToken(): number {
    return this.tokens.values().next().value as number;
  }

  /** @internal See the option `stopTime`. */
  get stopTime(): number {
    return this.lease().options.stopTime;
  }

  /** @internal See `Lease.whenEnded`. */
  whenEnded(listener: EndListener): void {
    this.lease().whenEnded(listener);
  }

  /** @internal Whether the lock was lost. A release is not a loss. */
  get isLost(): boolean {
    this.lease().remainingMs();
    return this.lease().loss !== undefined;
  }

  /** @internal How many permits of the lock `name` in `cluster` this object holds. See `Lease.permitsOf`. */
  permitsOf(cluster: Cluster, name: string, countsShared: boolean): number {
    return this.lease().cluster === cluster && this.held ? this.lease().permitsOf(name, countsShared) : 0;
  }

  private get isLossKnown(): boolean {
    return this.hasThrown || this.aborting?.signal.aborted === true;
  }

  private async checkAndEndLease(result?: Json): Promise<void> {
    try {
      this.check();
      if (result) await this.lease().finish(this.names[0] as string, this.firstToken, result);
    } finally {
      forgotten.unregister(this.lease());
      await this.lease().end();
      this.lease().reportEnd();
    }
  }
}

/**
 * Makes `aborted` and `throwIfAborted` call `checkDeadline` first. Timers alone would abort the signal too late,
 * because a blocked event loop runs no timers.
 */
function checkDeadlineOnUse(signal: AbortSignal, checkDeadline: () => void): void {
  const isAborted = () => Reflect.get(AbortSignal.prototype, "aborted", signal);
  Object.defineProperties(signal, {
    aborted: {
      get: () => {
        checkDeadline();
        return isAborted();
      },
    },
    throwIfAborted: {
      value: () => {
        checkDeadline();
        AbortSignal.prototype.throwIfAborted.call(signal);
      },
    },
  });
}

/**
 * Reading `Lock.signal` can abort the signal. Without this, `lock.signal.addEventListener(...)` would then miss the loss
 * for good, even directly after a test of `aborted`.
 */
function callLateListeners(signal: AbortSignal): void {
  const value = (...listener: Parameters<EventTarget["addEventListener"]>): void => {
    if (signal.aborted) {
      const late = new AbortController();
      late.signal.addEventListener(...listener);
      void Promise.resolve(signal.reason).then(late.abort.bind(late));
    } else {
      AbortSignal.prototype.addEventListener.call(signal, ...listener);
    }
  };
  Object.defineProperty(signal, "addEventListener", { value, writable: true, configurable: true });
}
