import os from "node:os";

import { acquire, heldByCaller } from "./acquire.js";
import { Cluster } from "./cluster.js";
import { follow } from "./election.js";
import { LockLostError } from "./errors.js";
import type { Holder, LockEvent } from "./types.js";
import { smallestTtl } from "./lease.js";
import type { Lock } from "./lock.js";
import { findCluster } from "./login.js";
import { Credentials, readCertificates } from "./settings.js";
import { watch } from "./watch.js";

/** All times are in milliseconds. */
export interface ClientOptions {
  /** The access token, for clusters with an `--auth-file`. */
  readonly token?: string | undefined;
  /** The file that has the access token. It can be replaced at any time. */
  readonly tokenFile?: string | URL | undefined;
  /** A PEM file with the CAs to trust for `https`, by default those of Node.js. */
  readonly ca?: string | URL | undefined;
  /** Who acquires the locks, for people. Default: host and process id. */
  readonly owner?: string | undefined;
  /** How long a call may take, retries included. Waiting for a lock comes on top. Default: 5000. */
  readonly timeout?: number | undefined;
}

/** All times are in milliseconds. */
export interface LockOptions {
  /** How long to wait: 0 tries once. Default: as long as it takes. */
  readonly timeout?: number | undefined;
  /** Ends the wait. What the request may have taken is freed in the background. */
  readonly signal?: AbortSignal | undefined;
  /** How long others must wait for the lock if this process dies. Default: 15000. */
  readonly ttl?: number | undefined;
  /** Share the lock with others who do. */
  readonly shared?: boolean | undefined;
  /** Take so many of the lock's `limit` permits. Default: 1. */
  readonly permits?: number | undefined;
  /** How many permits there are. Everybody must name the same number. */
  readonly limit?: number | undefined;
  /** Nobody else gets the lock for so long, even if it is released earlier. */
  readonly minimumHold?: number | undefined;
  /** The longest time that you may hold it. After that, it counts as lost, and is freed. Default: none. */
  readonly maximumHold?: number | undefined;
  /** A text that everybody can read while the lock is held. */
  readonly value?: string | undefined;
  /** How long you need to stop after a loss. The lock counts as lost so much earlier. Default: 1000. */
  readonly stopTime?: number | undefined;
  /** Go on waiting if no node answers, instead of throwing `UnavailableError`. */
  readonly throughOutages?: boolean | undefined;
  /** The W3C trace context that acquiring the lock belongs to. */
  readonly traceparent?: string | undefined;
}

/** One of several locks in a mode of its own, as in the HTTP API. */
export type LockRequest =
  | { readonly name: string; readonly mode?: "exclusive" | "shared" }
  | { readonly name: string; readonly mode: "permits"; readonly permits?: number; readonly limit: number };

/** One lock, or several that are taken together or not at all. */
export type LockNames = string | readonly (string | LockRequest)[];

/** All times are in milliseconds. */
export interface LeadOptions extends LockOptions {
  /** Is called whenever another process has become the leader, and with nothing when nobody leads any more. */
  readonly onLeader?: ((leader: Holder | undefined) => void) | undefined;
}

const CLIENT_OPTIONS = ["token", "tokenFile", "ca", "owner", "timeout"];
const LOCK_OPTIONS = [
  ...["timeout", "signal", "ttl", "shared", "permits", "limit", "minimumHold", "maximumHold", "value", "stopTime"],
  ...["throughOutages", "traceparent"],
];

/** A client of one cluster. Make one for the whole process. */
export class Client {
  private readonly cluster: Cluster;
  private readonly owner: string;

  /**
   * Names the nodes of a cluster; sends nothing yet.
   *
   * @param endpoints `http://HOST:PORT` of several nodes, as a list or separated by commas. Any node answers any request.
   *   Default: the cluster of the environment or of `palisade login`, with its access token and CA.
   */
  constructor(endpoints?: string | readonly string[], options: ClientOptions = {}) {
    refuseUnknown(options, CLIENT_OPTIONS);
    const { owner, timeout = 5000 } = options;
    if (options.token !== undefined && options.tokenFile !== undefined) {
      throw new TypeError("give either `token` or `tokenFile`");
    }
    const ca = options.ca === undefined ? undefined : readCertificates(options.ca);
    const given = { token: options.token, tokenFile: options.tokenFile, ca };
    const found = endpoints === undefined ? findCluster(given) : { ...given, endpoints };
    const credentials = new Credentials(found.token, found.tokenFile);
    this.cluster = new Cluster(found.endpoints, credentials, found.ca, duration("timeout", timeout));
    this.owner = owner ?? `${os.hostname()}:${process.pid}`;
  }

  /**
   * Waits for a lock, calls `work`, and releases the lock. If the lock is lost, `lock.signal` is aborted; when `work` has
   * ended, this throws `LockLostError`, unless `work` failed for another reason.
   */
  withLock<T>(names: LockNames, work: (lock: Lock) => T): Promise<Awaited<T>>;
  withLock<T>(names: LockNames, options: LockOptions, work: (lock: Lock) => T): Promise<Awaited<T>>;
  async withLock<T>(
    names: LockNames,
    ...rest: [(lock: Lock) => T] | [LockOptions, (lock: Lock) => T]
  ): Promise<Awaited<T>> {
    const [options, work] = rest.length === 1 ? [{}, rest[0]] : rest;
    if (typeof work !== "function") throw new TypeError("withLock needs a function that does the work");
    return this.hold(await this.lock(names, options), work);
  }

  private async hold<T>(lock: Lock, work: (lock: Lock) => T): Promise<Awaited<T>> {
    // The work may only wait for `lock.signal`, which does not keep a process alive.
    const alive = setInterval(() => undefined, 2 ** 30);
    let result: Awaited<T>;
    try {
      result = await heldByCaller.run([...(heldByCaller.getStore() ?? []), lock], work, lock);
    } catch (error) {
      const loss: unknown = await lock.release().catch((loss: unknown) => loss);
      throw loss !== undefined && error instanceof Error && error.name === "AbortError" ? loss : error;
    } finally {
      clearInterval(alive);
    }
    await lock.release();
    return result;
  }

  /**
   * Waits for a lock and returns it. Use `await using`, or call `release`: nobody else can acquire a lock that you
   * forget until the process ends. Throws `LockHeldError` if it did not become free in time.
   */
  lock(names: LockNames, options: LockOptions = {}): Promise<Lock> {
    return this.take(names, options);
  }

  /** `ours` gets the ids of the leases. */
  private async take(names: LockNames, options: LockOptions, ours?: Set<string>): Promise<Lock> {
    refuseUnknown(options, LOCK_OPTIONS);
    const { shared, permits, limit, minimumHold = 0, value, ttl = 15_000, stopTime = 1000 } = options;
    const smallest = smallestTtl(duration("stopTime", stopTime));
    if (duration("ttl", ttl) < smallest) {
      throw new RangeError(`a ttl of ${ttl} ms is too short to stop in ${stopTime} ms: take ${smallest} ms or more`);
    }
    const hasPermits = permits !== undefined || limit !== undefined;
    if (shared && hasPermits) {
      throw new TypeError("a lock is either shared or has permits: leave out `shared`, or `permits` and `limit`");
    }
    const mode = shared ? { mode: "shared" } : hasPermits ? { mode: "permits", permits: permits ?? 1, limit } : {};
    const locks = [names]
      .flat()
      .map((each: string | LockRequest) => (typeof each === "string" ? { name: each, ...mode } : each));
    if (locks.length === 0) throw new TypeError("no locks: name at least one");
    for (const each of locks as (Partial<LockRequest> | null | undefined)[]) {
      if (typeof each?.name !== "string") throw new TypeError(`${JSON.stringify(each)} is not a lock's name`);
    }
    const { maximumHold = Infinity, timeout = Infinity, traceparent, signal, throughOutages = false } = options;
    if (maximumHold === 0) throw new RangeError("`maximumHold` must be more than 0 ms");
    // It becomes a line of the request.
    if (/[^ -~]/.test(traceparent ?? "")) throw new TypeError("`traceparent` must be a W3C trace context");
    return acquire(this.cluster, {
      locks,
      names: locks.map(({ name }) => name),
      request: { locks, value, minimum_hold_ms: Math.ceil(duration("minimumHold", minimumHold)) || undefined },
      leaseRequest: { ttl_ms: Math.ceil(ttl), owner: this.owner },
      ...{ ttl, stopTime, ours, traceparent, signal, throughOutages },
      maximumHold: maximumHold === Infinity ? maximumHold : duration("maximumHold", maximumHold),
      timeout: timeout === Infinity ? timeout : duration("timeout", timeout),
    });
  }

  /**
   * Calls `work` when this process has become the leader, again after each loss, until `work` returns as the leader.
   *
   * The leader is the holder of the lock `name`; `value` is what it publishes, such as its address. `work` must stop when
   * `leadership.signal` is aborted.
   */
  lead<T>(name: string, work: (leadership: Lock) => T): Promise<Awaited<T>>;
  lead<T>(name: string, options: LeadOptions, work: (leadership: Lock) => T): Promise<Awaited<T>>;
  async lead<T>(
    name: string,
    ...rest: [(leadership: Lock) => T] | [LeadOptions, (leadership: Lock) => T]
  ): Promise<Awaited<T>> {
    const [{ onLeader, ...options }, work] = rest.length === 1 ? [{} as LeadOptions, rest[0]] : rest;
    const ours = new Set<string>();
    const end = new AbortController();
    if (onLeader) void follow(this.cluster, name, ours, onLeader, end.signal);
    try {
      for (;;) {
        const leadership = await this.take(name, { throughOutages: true, ...options }, ours);
        try {
          return await this.hold(leadership, work);
        } catch (error) {
          // If the leadership is not lost, the error is about another lock of `work`.
          if (!(error instanceof LockLostError && leadership.isLost)) throw error;
        }
      }
    } finally {
      end.abort();
    }
  }

  /** Who holds the lock now. The first is the leader, if it is an election's. */
  async holders(name: string): Promise<Holder[]> {
    const reply = await this.cluster.call(`/v1/locks?${new URLSearchParams({ name }).toString()}`, undefined);
    return reply["holders"] as Holder[];
  }

  /**
   * Compares a fencing token with the newest of the lock: `superseded` is final, `current` was true a moment ago, and
   * `unknown` was never issued.
   */
  async fence(name: string, token: number): Promise<"current" | "superseded" | "unknown"> {
    const query = new URLSearchParams({ lock: name, token: String(token) });
    const reply = await this.cluster.call(`/v1/fence?${query.toString()}`, undefined);
    return reply["verdict"] as "current" | "superseded" | "unknown";
  }

  /**
   * The events of one lock, or of all whose names begin with `prefix`: from now on, or after the `position` of an earlier
   * event. It goes on through outages, without gaps, until you leave the loop or abort `signal`.
   */
  watch(
    what: string | { readonly prefix: string },
    options: { readonly after?: string | undefined; readonly signal?: AbortSignal | undefined } = {},
  ): AsyncGenerator<LockEvent, never, undefined> {
    refuseUnknown(options, ["after", "signal"]);
    const query = new URLSearchParams(typeof what === "string" ? { lock: what } : { prefix: what.prefix });
    if (options.after !== undefined) query.set("after", options.after);
    return watch(this.cluster, query, options.signal);
  }

  /**
   * Waits until everything is freed that is being freed in the background, and closes idle connections. You only need it
   * before `process.exit`. It releases no lock that you hold.
   */
  close(): Promise<void> {
    return this.cluster.close();
  }
}

function refuseUnknown(options: object, known: readonly string[]): void {
  const unknown = Object.keys(options).find((name) => !known.includes(name));
  if (unknown !== undefined) throw new TypeError(`unknown option \`${unknown}\`; known are ${known.join(", ")}`);
}

function duration(name: string, milliseconds: number): number {
  if (!Number.isFinite(milliseconds) || milliseconds < 0)
    throw new RangeError(`\`${name}\` must be a number of milliseconds, not ${milliseconds}`);
  return milliseconds;
}
