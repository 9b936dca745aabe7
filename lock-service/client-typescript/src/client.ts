import os from "node:os";
import { inspect } from "node:util";

import { acquire, runAsHolder } from "./acquire.js";
import {
  checkDuration,
  checkMetadata,
  checkOneOf,
  checkOptions,
  checkText,
  hasOneOf,
  splitWork,
  wrongKind,
} from "./arguments.js";
import { timers } from "./clock.js";
import { Cluster } from "./cluster.js";
import { reportLeaders } from "./election.js";
import { parseAddresses } from "./endpoints.js";
import { LockLostError, RefusedError } from "./errors.js";
import { createNodes } from "./gateway.js";
import { dueField, endJob, runFields, type Failure } from "./jobs.js";
import type { Json } from "./json.js";
import type { Attempt, ConnectionOptions, History, Holder, LockEvent, Observer, OnceResult } from "./types.js";
import { smallestTtl } from "./lease.js";
import type { Lock } from "./lock.js";
import { warn } from "./log.js";
import { findCluster } from "./login.js";
import { Renewer } from "./renewer.js";
import { Report } from "./report.js";
import { Authorities, Credentials } from "./settings.js";
import { asLockCall, checkFinished } from "./unfinished.js";
import { watch } from "./watch.js";

/** All times are in milliseconds. */
export interface ClientOptions extends ConnectionOptions {
  /** The access token, for clusters with an `--auth-file`. */
  readonly token?: string | undefined;
  /** A file that contains the access token. You can replace the file at any time. */
  readonly tokenFile?: string | URL | undefined;
  /** A name that shows people who holds the locks. Default: host name and process id. */
  readonly owner?: string | undefined;
  /** How long a call may take, including retries. The wait for a lock does not count. Default: 5000. */
  readonly timeout?: number | undefined;
  /** Is told about each wait, grant, release and loss, for example for metrics. It must not block the event loop. */
  readonly observer?: Observer | undefined;
}

/** All times are in milliseconds. */
export interface LockOptions {
  /** How long to wait for the lock. With 0, the client tries only once. Default: no limit. */
  readonly timeout?: number | undefined;
  /**
   * Aborts the wait, and the call then throws the signal's `reason`. If the lock was already granted, the client
   * releases it in the background. Many waits can share one signal.
   */
  readonly signal?: AbortSignal | undefined;
  /** How long others must wait for the lock if this process dies. Default: 15000. */
  readonly ttl?: number | undefined;
  /** Acquires a shared lock. Other programs can hold it at the same time if they also ask for a shared lock. */
  readonly shared?: boolean | undefined;
  /** How many of the lock's `limit` permits to acquire. Default: 1. */
  readonly permits?: number | undefined;
  /** How many permits the lock has in total. All programs must give the same number. */
  readonly limit?: number | undefined;
  /** For this time, nobody else gets the lock, even if you release it earlier. */
  readonly minimumHold?: number | undefined;
  /**
   * The longest time for which you may hold the lock. Then the lock counts as lost, and the client releases it after
   * `stopTime`. Default: no limit.
   */
  readonly maximumHold?: number | undefined;
  /** A text that everybody can read while the lock is held. `Lock.setValue` changes it. */
  readonly value?: string | undefined;
  /** A name that shows people who holds this lock. Default: the client's `owner`. */
  readonly owner?: string | undefined;
  /** Keys and values that people and tools can read in the lock's lease. They cost one more request. */
  readonly metadata?: Readonly<Record<string, string>> | undefined;
  /**
   * How long your work needs to stop when the lock is lost. The client reports a loss this much earlier. Default: 1000.
   */
  readonly stopTime?: number | undefined;
  /** Keeps waiting until `timeout` if no node answers. Default: true for `lead`, `once` and `record`. */
  readonly throughOutages?: boolean | undefined;
  /** The W3C trace context to send with the requests that acquire the lock. */
  readonly traceparent?: string | undefined;
}

/** A lock with its own mode, for a call that acquires several locks. The fields are the same as in the HTTP API. */
export type LockRequest =
  | { readonly name: string; readonly mode?: "exclusive" | "shared" }
  | { readonly name: string; readonly mode: "permits"; readonly permits?: number; readonly limit: number };

/**
 * One lock, or several locks. The client acquires all of them together, or none. Of up to 1,024 locks in `oneOf`, it
 * acquires exactly one: the first that is free, or else the first that becomes free. `Lock.name` tells which.
 */
export type LockNames = string | readonly (string | LockRequest)[] | { readonly oneOf: readonly string[] };

/** All times are in milliseconds. */
export interface LeadOptions extends LockOptions {
  /** Called with the new leader whenever another process becomes the leader, and with `undefined` when nobody leads. */
  readonly onLeader?: ((leader: Holder | undefined) => void) | undefined;
}

/** The options of `record`. All times are in milliseconds. */
export interface JobOptions extends Omit<LockOptions, "shared" | "permits" | "limit"> {
  /**
   * Aborts the wait. If it is aborted during the work, no result is recorded, because the work may be incomplete. So
   * limit the wait with `timeout`, and not with `AbortSignal.timeout`.
   *
   * The call then throws the error of the work if there is one, or else the signal's `reason`. If you stop the work
   * with another signal, the work must throw, or it is recorded as a success.
   */
  readonly signal?: AbortSignal | undefined;
  /**
   * When the job's next success is due, if this call succeeds: the next scheduled start, plus the time that the job may
   * take. After this date, the job is shown as overdue.
   */
  readonly nextDue?: Date | undefined;
}

/** The options of `once`. */
export interface OnceOptions extends JobOptions {
  /** How many attempts the run may have, counting those of all processes. Default: 3. */
  readonly maxAttempts?: number | undefined;
  /**
   * Tries the run again even if its last attempt has failed. By default, only an unfinished attempt is repeated.
   *
   * BullMQ's retries need this, and a `maxAttempts` of at least the job's `attempts`. Otherwise they throw
   * `RunFailedError` without running the work.
   */
  readonly retryFailed?: boolean | undefined;
}

type RunWork<T> = (lock: Lock, attempt: Attempt) => T;

const CLIENT_OPTIONS = [
  ...["token", "tokenFile", "ca", "owner", "timeout", "observer"],
  ...["proxy", "certificate", "key", "headers", "pathPrefix", "agent"],
];
const LOCK_OPTIONS = [
  ...["timeout", "signal", "ttl", "shared", "permits", "limit", "minimumHold", "maximumHold", "value", "stopTime"],
  ...["owner", "metadata", "throughOutages", "traceparent"],
];

/**
 * A client of one cluster. Make one for the whole process.
 *
 * An invalid argument throws `TypeError` or `RangeError` before a lock is requested. `NODE_DEBUG=palisade` logs lost
 * locks and background errors. Fake timers do not affect the client's clock, provided that you import the client first.
 */
export class Client {
  // These have secrets, and no logger can look into a function. Unlike `#cluster`, it also works through a `Proxy`.
  private readonly cluster: () => Cluster;
  private readonly renewer: () => Renewer;
  private readonly owner: string;
  private readonly observer: Observer | undefined;

  /**
   * Creates a client. It does not connect yet.
   *
   * @param endpoints `http://HOST:PORT` of several nodes, as a list or separated by commas. Every node can answer every
   *     request. Default: the cluster that the environment variables name, or else the cluster of `palisade login`,
   *     with its access token and CA. Without a scheme, the client uses https if it has a CA, and otherwise http. But it
   *     sends an access token to another machine unencrypted only if you write `http://`.
   */
  constructor(endpoints?: string | readonly string[], options: ClientOptions = {}) {
    options = checkOptions(options, CLIENT_OPTIONS);
    const { owner, timeout = 5000, observer } = options;
    if (observer !== undefined && typeof observer !== "function") throw new TypeError("`observer` must be a function");
    if (options.token !== undefined && options.tokenFile !== undefined) {
      throw new TypeError("give either `token` or `tokenFile`");
    }
    const ca = options.ca === undefined ? undefined : Authorities.read(options.ca);
    const given = { token: options.token, tokenFile: options.tokenFile, ca };
    const found = endpoints === undefined ? findCluster(given) : { ...given, endpoints, saved: [] };
    const credentials = new Credentials(found.token, found.tokenFile);
    const nodes = createNodes(parseAddresses(found.endpoints), options, found, credentials.read() !== undefined);
    const cluster = new Cluster(nodes, credentials, checkDuration("timeout", timeout));
    const renewer = new Renewer(cluster);
    this.cluster = () => cluster;
    this.renewer = () => renewer;
    this.observer = observer;
    this.owner = owner ?? `${os.hostname()}:${process.pid}`;
  }

  /**
   * Waits for a lock, calls `work`, and releases the lock.
   *
   * If the lock is lost, `lock.signal` is aborted. After `work` has ended, `withLock` then throws `LockLostError`. If
   * `work` failed for another reason, `withLock` throws the error of `work` instead.
   *
   * `work` must await everything that it starts. If it returns a pending promise in a collection or a plain object, a
   * generator, a lazy iterator, a timer, an open stream, or a running worker or child process, the client cancels what it
   * can, keeps the lock until the rest has ended or the lock is lost, and throws `TypeError`. Plain objects are searched
   * only for promises. A socket or the standard output counts only while data is piped into it. Proxies and the types of
   * libraries, such as an array of Drizzle's lazy queries, are not searched.
   *
   * Locks are not reentrant. Requesting the same lock from inside `work` throws `LockHeldError` with the code
   * `already_held`, even in a function that you start without `await`. To let such a function wait for the lock, create
   * `const outside = AsyncLocalStorage.snapshot()` at startup, and call `outside(task)`. A second request waits instead
   * of throwing if the first used `lock` or has been released, or if it lists several names in `oneOf`.
   */
  withLock<T>(names: LockNames, work: (lock: Lock) => T): Promise<Awaited<T>>;
  withLock<T>(names: LockNames, options: LockOptions, work: (lock: Lock) => T): Promise<Awaited<T>>;
  withLock<T>(names: LockNames, ...rest: [(lock: Lock) => T] | [LockOptions, (lock: Lock) => T]): Promise<Awaited<T>> {
    return asLockCall(names, async (): Promise<Awaited<T>> => {
      const [options, work] = splitWork("withLock", rest, LOCK_OPTIONS);
      return this.runAndRelease(await this.lock(names, options), work);
    });
  }

  /**
   * Like `withLock`, but calls `work` only if the run, such as a date or a version, has not succeeded yet. The cluster
   * records a success if `work` returns, and a failure if it throws. After a loss of the lock, the attempt is unfinished,
   * and a process that waits takes over. So work that dies before its result is recorded runs again.
   *
   * The job history records the class of an error, but its message only if it is a `JobError`. The attempt also fails if
   * `work` returns a rejected promise or a failed child process in a collection.
   *
   * Throws `RunFailedError` if the run gets no further attempt. If `work` has returned but the cluster does not confirm
   * the success, throws `LockLostError` or `UnavailableError`.
   */
  once<T>(name: string, run: string, work: RunWork<T>): Promise<OnceResult<Awaited<T>>>;
  once<T>(name: string, run: string, options: OnceOptions, work: RunWork<T>): Promise<OnceResult<Awaited<T>>>;
  once<T>(
    name: string,
    run: string,
    ...rest: [RunWork<T>] | [OnceOptions, RunWork<T>]
  ): Promise<OnceResult<Awaited<T>>> {
    return asLockCall(name, async (): Promise<OnceResult<Awaited<T>>> => {
      if (typeof (run as unknown) !== "string")
        throw new TypeError("`once` needs the name of a run, such as a date or a version");
      const [all, work] = splitWork("once", rest, [...LOCK_OPTIONS, "nextDue", "maxAttempts", "retryFailed"]);
      const { nextDue, maxAttempts, retryFailed, ...options } = all;
      const job = { ...runFields(run, maxAttempts, retryFailed), ...dueField(nextDue) };
      let lock: Lock;
      try {
        lock = await this.checkAndAcquire(name, options, { job });
      } catch (error) {
        if (error instanceof RefusedError && error.code === "run_done") return { ran: false };
        throw error;
      }
      return { ran: true, value: await this.runJob(lock, options.signal, () => work(lock, lock.attempt as Attempt)) };
    });
  }

  /** Like `once` without a run: every call runs `work`, and the cluster records the hold and its result. */
  record<T>(name: string, work: (lock: Lock) => T): Promise<Awaited<T>>;
  record<T>(name: string, options: JobOptions, work: (lock: Lock) => T): Promise<Awaited<T>>;
  record<T>(name: string, ...rest: [(lock: Lock) => T] | [JobOptions, (lock: Lock) => T]): Promise<Awaited<T>> {
    return asLockCall(name, async (): Promise<Awaited<T>> => {
      const [all, work] = splitWork("record", rest, [...LOCK_OPTIONS, "nextDue"]);
      const { nextDue, ...options } = all;
      const lock = await this.checkAndAcquire(name, options, { job: dueField(nextDue) });
      return this.runJob(lock, options.signal, work);
    });
  }

  /** Returns the holds that `once` and `record` have recorded. With `run`, returns only its attempts, and its state. */
  async history(name: string, run?: string): Promise<History> {
    const query = new URLSearchParams({
      lock: checkText("name", name),
      ...(run === undefined ? {} : { run: checkText("run", run) }),
    });
    return (await this.cluster().call(`/v1/history?${query.toString()}`, undefined)) as unknown as History;
  }

  private runJob<T>(lock: Lock, signal: AbortSignal | undefined, work: (lock: Lock) => T): Promise<Awaited<T>> {
    return this.runAndRelease(lock, work, endJob.bind(undefined, lock, signal));
  }

  /** With `recordResult`, the work is a job. */
  private async runAndRelease<T>(
    lock: Lock,
    work: (lock: Lock) => T,
    recordResult?: (failure: Failure | undefined) => Promise<void>,
  ): Promise<Awaited<T>> {
    const release = recordResult ?? (() => lock.release());
    // This timer keeps the process alive. The work might wait for nothing but `lock.signal`, and then Node.js would
    // exit.
    const alive: NodeJS.Timeout = timers().setTimeout(() => alive.refresh(), 2 ** 30);
    let result: Awaited<T>;
    try {
      result = await checkFinished(await runAsHolder(lock, work), lock, recordResult !== undefined);
    } catch (error) {
      const loss: unknown = await release({ error }).catch((loss: unknown) => loss);
      throw loss instanceof LockLostError && error instanceof Error && error.name === "AbortError" ? loss : error;
    } finally {
      timers().clearTimeout(alive);
    }
    await release(undefined);
    return result;
  }

  /**
   * Waits for a lock and returns it. Throws `LockHeldError` if the lock does not become free in time.
   *
   * Use `await using`, or call `release`. If you forget to release the lock, nobody else can acquire it until your
   * process ends.
   *
   * `await using` needs a second `await`. TypeScript rejects `await using lock = client.lock(name)`. In plain
   * JavaScript, it throws `TypeError`, but the lock is still acquired, and stays held until the process exits.
   */
  lock(names: LockNames, options: LockOptions = {}): Promise<Lock> {
    // eslint-disable-next-line prefer-rest-params -- the types must not allow a third argument
    const third: unknown = arguments[2];
    // `names.map` also passes an index and the array.
    if (typeof options === "number" && Array.isArray(third)) return this.checkAndAcquire(names, {});
    if (third !== undefined) return Promise.reject(new TypeError("`lock` takes two arguments: names and options"));
    return asLockCall(names, () => this.checkAndAcquire(names, options));
  }

  /**
   * Checks the options and acquires the locks. Adds the id of each new lease to `ownLeaseIds`. With `job`, the cluster
   * records the hold, and the request gets these fields too.
   */
  private async checkAndAcquire(
    names: LockNames,
    options: LockOptions,
    {
      ownLeaseIds,
      campaignEnd,
      job,
      closing = this.cluster().closing,
    }: { ownLeaseIds?: Set<string>; campaignEnd?: AbortSignal; job?: Json; closing?: AbortSignal } = {},
  ): Promise<Lock> {
    options = checkOptions(options, LOCK_OPTIONS);
    const { shared, permits, limit, minimumHold = 0, value, ttl = 15_000, stopTime = 1000 } = options;
    const smallest = smallestTtl(checkDuration("stopTime", stopTime));
    if (checkDuration("ttl", ttl) < smallest) {
      throw new RangeError(`a ttl of ${ttl} ms is too short to stop in ${stopTime} ms: use ${smallest} ms or more`);
    }
    const hasPermits = permits !== undefined || limit !== undefined;
    if (shared && hasPermits) {
      throw new TypeError("a lock is either shared or has permits: leave out `shared`, or `permits` and `limit`");
    }
    const mode = shared ? { mode: "shared" } : hasPermits ? { mode: "permits", permits: permits ?? 1, limit } : {};
    if (job && (typeof names !== "string" || "mode" in mode)) {
      throw new TypeError("a job has one exclusive lock: give one name, and no `shared`, `permits` or `limit`");
    }
    const oneOf = checkOneOf(names, "mode" in mode);
    const locks = [oneOf ?? (names as Exclude<LockNames, { oneOf: unknown }>)]
      .flat()
      .map((each) => (typeof each === "string" ? { name: each, ...mode } : each));
    if (locks.length === 0) throw new TypeError("no locks: name at least one");
    for (const each of locks as (Partial<LockRequest> | null | undefined)[]) {
      if (typeof each === "function" || typeof each?.name !== "string")
        throw new TypeError(`${inspect(each)} is not a lock's name; write "a" or ["a", "b"]`);
    }
    const { maximumHold = Infinity, timeout = Infinity, traceparent, signal, throughOutages = !!job } = options;
    if (maximumHold === 0) throw new RangeError("`maximumHold` must be more than 0 ms");
    // `traceparent` becomes an HTTP header, so it must contain only printable ASCII.
    if (/[^ -~]/.test(traceparent ?? "")) throw new TypeError("`traceparent` must be a W3C trace context");
    const minimum_hold_ms = Math.ceil(checkDuration("minimumHold", minimumHold)) || undefined;
    const { owner = this.owner } = options;
    if (owner !== this.owner && typeof owner !== "string") throw new TypeError("`owner` must be a string");
    const wanted = {
      locks,
      isOneOf: oneOf !== undefined,
      names: locks.map(({ name }) => name),
      request: { ...(job ? { lock: names, ...job } : oneOf ? { one_of: oneOf } : { locks }), value, minimum_hold_ms },
      isJob: job !== undefined,
      leaseRequest: { ttl_ms: Math.ceil(ttl), owner },
      metadata: checkMetadata(options.metadata),
      ttl,
      stopTime,
      ownLeaseIds,
      campaignEnd,
      signal,
      closing,
      throughOutages,
      maximumHold: maximumHold === Infinity ? maximumHold : checkDuration("maximumHold", maximumHold),
      timeout: timeout === Infinity ? timeout : checkDuration("timeout", timeout),
    };
    const report = new Report(this.observer, wanted.names);
    return report.observeWait(traceparent, (traceparent) => acquire(this.renewer(), { ...wanted, traceparent }));
  }

  /**
   * Waits until this process is the leader, and calls `work`. If the leadership is lost, waits and calls `work` again.
   * Returns when `work` returns while this process is still the leader.
   *
   * The leader is the holder of the lock `name`. With the option `value`, the leader publishes a text, such as its
   * address. `work` must stop when `leadership.signal` is aborted. An error after a loss is only a warning. The lease is
   * revoked when `work` settles, so `work` must first await everything that it has started, as in `withLock`.
   */
  lead<T>(name: string, work: (leadership: Lock) => T): Promise<Awaited<T>>;
  lead<T>(name: string, options: LeadOptions, work: (leadership: Lock) => T): Promise<Awaited<T>>;
  lead<T>(
    name: string,
    ...rest: [(leadership: Lock) => T] | [LeadOptions, (leadership: Lock) => T]
  ): Promise<Awaited<T>> {
    return asLockCall(name, async (): Promise<Awaited<T>> => {
      if (hasOneOf(name)) throw new TypeError("`lead` cannot use `oneOf`: each of its locks would have a leader");
      const [{ onLeader, ...options }, work] = splitWork("lead", rest, [...LOCK_OPTIONS, "onLeader"]);
      const ownLeaseIds = new Set<string>();
      const end = new AbortController();
      const election = { ownLeaseIds, campaignEnd: end.signal, closing: this.cluster().closing };
      if (onLeader) void reportLeaders(this.cluster(), name, ownLeaseIds, onLeader, end.signal);
      try {
        for (;;) {
          const leadership = await this.checkAndAcquire(name, { throughOutages: true, ...options }, election);
          try {
            return await this.runAndRelease(leadership, work);
          } catch (error) {
            if (!leadership.isLost) throw error;
            if (!(error instanceof LockLostError)) {
              warn(`${name}: the work failed after the leadership was lost: ${inspect(error)}`);
            }
          }
        }
      } finally {
        end.abort();
      }
    });
  }

  /** Returns the current holders of the lock. If the lock is used for an election, the first holder is the leader. */
  async holders(name: string): Promise<Holder[]> {
    const reply = await this.cluster().call(
      `/v1/locks?${new URLSearchParams({ name: checkText("name", name) }).toString()}`,
      undefined,
    );
    return reply["holders"] as Holder[];
  }

  /**
   * Checks whether the lock is still held with this fencing token.
   *
   * - `current`: it was held with this fencing token a moment ago.
   * - `superseded`: it was released or lost, even if nobody has acquired it since. This result is final.
   * - `unknown`: the cluster never issued this fencing token.
   */
  async fence(name: string, token: number): Promise<"current" | "superseded" | "unknown"> {
    if (!/^-?\d+$/.test(String(token))) throw wrongKind("token", "a fencing token, such as `lock.token`", token);
    const query = new URLSearchParams({ lock: checkText("name", name), token: String(token) });
    const reply = await this.cluster().call(`/v1/fence?${query.toString()}`, undefined);
    return reply["verdict"] as "current" | "superseded" | "unknown";
  }

  /**
   * Yields the events of one lock, or of all locks whose names begin with `prefix`.
   *
   * The stream starts now. To start after an earlier event, pass its `position` as `after`. The stream continues
   * through outages and skips no event. It ends when you leave the loop or abort `signal`.
   */
  watch(
    what: string | { readonly prefix: string },
    options: { readonly after?: string | undefined; readonly signal?: AbortSignal | undefined } = {},
  ): AsyncGenerator<LockEvent, never, undefined> {
    options = checkOptions(options, ["after", "signal"]);
    if (typeof what !== "string" && !("prefix" in (Object(what) as object)))
      throw wrongKind("what", "a lock's name or { prefix }", what);
    const query = new URLSearchParams(
      typeof what === "string" ? { lock: what } : { prefix: checkText("prefix", what.prefix) },
    );
    if (options.after !== undefined) query.set("after", options.after);
    return watch(this.cluster(), query, options.signal);
  }

  /**
   * Waits for pending releases, until the cluster has confirmed none for 3 s, and closes idle connections. During an
   * outage, calls that still run then fail with `UnavailableError`, so that the process can exit. Otherwise they continue,
   * also through later outages. Locks that you still hold stay held, and later calls work as before.
   */
  close(): Promise<void> {
    return this.cluster().close();
  }

  /** @internal The cluster is gone for good, so calls from before `close` must not wait for it. */
  noteClusterDeleted(): void {
    this.cluster().recordOutage(-Infinity);
  }
}
