import { setMaxListeners } from "node:events";

import type { Cluster } from "./cluster.js";
import { LockLostError } from "./errors.js";
import type { Lease } from "./lease.js";

// What programs without `@types/node` and TypeScript's `dom` library do not have.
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

/** Warns of locks that the program has thrown away without a release. */
const forgotten = new FinalizationRegistry((lease: Lease) => {
  lease.reportForgotten();
});

/**
 * A lock, or several, that this process holds. It is renewed in the background until it is released.
 *
 * Every use looks at the clock, so it is right even if the event loop was blocked or the whole process stood still.
 */
export class Lock {
  /** Belongs to the lease as well, which must not refer to the lock. */
  private aborting: AbortController | undefined;
  private releasing: Promise<void> | undefined;
  private hasThrown = false;

  /** @internal */
  constructor(
    private readonly lease: Lease,
    private readonly tokens: ReadonlyMap<string, number>,
  ) {
    forgotten.register(this, lease, lease);
  }

  /** The fencing token, of the lock that was named first. Throws `LockLostError` like `check`. */
  get token(): number {
    this.check();
    return this.tokens.values().next().value as number;
  }

  /** The fencing token of one of several locks. Throws `LockLostError` like `check`. */
  tokenOf(name: string): number {
    this.check();
    const token = this.tokens.get(name);
    if (token === undefined) throw new TypeError(`${JSON.stringify(name)} is not one of the locks that were taken`);
    return token;
  }

  /**
   * Returns for how many milliseconds the lock is safe to use even if no further renewal succeeds. Throws `LockLostError`
   * from then on.
   */
  check(): number {
    const left = this.lease.remainingMs();
    if (this.lease.loss) {
      this.hasThrown = true;
      throw new LockLostError(this.lease.loss.message);
    }
    if (this.releasing) throw this.lease.lostError("it has been released");
    return left;
  }

  /** Whether `check` succeeds. */
  get held(): boolean {
    this.lease.remainingMs();
    return !this.lease.loss && !this.releasing;
  }

  /** Is aborted when the lock is lost, with the `LockLostError` as its reason. Not when it is released. */
  get signal(): AbortSignal {
    if (!this.aborting) {
      const { lease } = this;
      const aborting = new AbortController();
      // Programs pass it to everything that they call, and Node.js takes more than ten listeners for a leak.
      setMaxListeners(0, aborting.signal);
      this.aborting = aborting;
      if (lease.loss) aborting.abort(lease.loss);
      lease.onLoss = (loss) => {
        aborting.abort(loss);
      };
      lookFirst(aborting.signal, () => lease.remainingMs());
    }
    this.lease.remainingMs();
    return this.aborting.signal;
  }

  /** Frees the lock. Throws `LockLostError` if it was lost before: somebody else may have had it since. */
  release(): Promise<void> {
    this.releasing ??= this.free();
    return this.releasing;
  }

  /** Like `release`, but only throws a loss that the program cannot know yet, so that it never hides another error. */
  async [Symbol.asyncDispose](): Promise<void> {
    this.lease.remainingMs();
    const isKnown = this.hasThrown || this.aborting?.signal.aborted === true;
    try {
      await this.release();
    } catch (error) {
      if (!isKnown) throw error;
    }
  }

  /** @internal Whether it was lost, not released. */
  get isLost(): boolean {
    this.lease.remainingMs();
    return this.lease.loss !== undefined;
  }

  /** @internal How many permits of a lock of this cluster are held. See `Lease.permitsOf`. */
  permitsOf(cluster: Cluster, name: string): number {
    return this.lease.cluster === cluster && this.held ? this.lease.permitsOf(name) : 0;
  }

  private async free(): Promise<void> {
    try {
      this.check();
    } finally {
      forgotten.unregister(this.lease);
      await this.lease.end();
    }
  }
}

/** Makes a signal look at the clock before it says that it is not aborted: a blocked event loop runs no timers. */
function lookFirst(signal: AbortSignal, look: () => void): void {
  const isAborted = () => Reflect.get(AbortSignal.prototype, "aborted", signal);
  Object.defineProperties(signal, {
    aborted: {
      get: () => {
        look();
        return isAborted();
      },
    },
    throwIfAborted: {
      value: () => {
        look();
        AbortSignal.prototype.throwIfAborted.call(signal);
      },
    },
  });
}
