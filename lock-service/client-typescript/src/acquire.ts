/**
 * Acquires locks. Each acquire uses a lease of its own.
 *
 * A single request creates the lease, and acquires the lock or waits for it. Nodes renew that lease during the wait.
 * Only a lease with metadata is created first, because an acquire request has no field for them. The client renews it
 * from then on.
 */

import { AsyncLocalStorage } from "node:async_hooks";
import { randomUUID } from "node:crypto";
import { setMaxListeners } from "node:events";

import { now, sleep } from "./clock.js";
import { ATTEMPT_TIMEOUT, DECISION_CODES, type CallOptions, type Cluster } from "./cluster.js";
import { LockHeldError, PalisadeError, RefusedError, RunFailedError, UnavailableError } from "./errors.js";
import type { Json } from "./json.js";
import { Lease, LEASE_GONE_CODES, type LeaseOptions } from "./lease.js";
import { Lock } from "./lock.js";
import { log, warn } from "./log.js";
import { tokensOf } from "./question.js";
import type { Renewer } from "./renewer.js";
import type { Attempt } from "./types.js";

/** The longest time for which the cluster lets a request wait. After this time, the client joins the queue again. */
const MAX_WAIT = 24 * 3600 * 1000;
/** The longest time for which one HTTP request waits at a node. A longer wait needs several requests. */
const MAX_POLL = 50_000;
const LOCK_HELD_CODES = ["lock_held", "held_back"];
/** These codes can end a wait before its timeout: after an outage, or because the cluster's settings limit waits. */
const WAIT_ENDED_CODES = [...LEASE_GONE_CODES, "grant_ended", "wait_timeout"];

export interface AcquireOptions extends LeaseOptions {
  /** The fields of the HTTP request that describe the locks. `leaseRequest` has the fields that describe the lease. */
  readonly request: Json;
  readonly leaseRequest: Json;
  /** Whether the cluster records the hold. */
  readonly isJob: boolean;
  readonly metadata: Json | undefined;
  readonly timeout: number;
  readonly throughOutages: boolean;
  readonly signal: AbortSignal | undefined;
  readonly traceparent: string | undefined;
  /** The id of each new lease is added to this set before the lease is used. */
  readonly ownLeaseIds: Set<string> | undefined;
}

/** The locks of all calls of `withLock`, `lead`, `once` and `record` inside which the current function runs. */
const heldByCaller = new AsyncLocalStorage<readonly Lock[]>();

/** Calls `work` so that it gets an error if it asks for `lock` again, instead of waiting for itself. */
export async function runAsHolder<T>(lock: Lock, work: (lock: Lock) => T): Promise<Awaited<T>> {
  // Work that starts its own next run would otherwise collect all earlier locks.
  const outer = heldByCaller.getStore()?.filter(({ held }) => held) ?? [];
  return await heldByCaller.run([...outer, lock], work, lock);
}

/** Waits for the locks. If `signal` is aborted, any lock that was already granted is released in the background. */
export function acquire(renewer: Renewer, wanted: AcquireOptions): Promise<Lock> {
  const { signal } = wanted;
  if (!signal) return acquireWithRetries(renewer, wanted, undefined);
  // Programs share one signal among hundreds of waits. Node.js would warn of a leak above ten listeners.
  setMaxListeners(0, signal);
  const stopping = new AbortController();
  const taking = acquireWithRetries(renewer, wanted, stopping.signal);
  return new Promise((resolve, reject) => {
    const stop = (): void => {
      const freed = taking.then((lock) => lock.release()).catch(() => undefined);
      renewer.cluster.freeInBackground(wanted.names, freed);
      stopping.abort();
      reject(signal.reason as Error);
    };
    if (signal.aborted) stop();
    signal.addEventListener("abort", stop);
    // Remove the listener before the program gets the lock. The signal may end the wait, but must not release the lock.
    const stopListening = (): void => {
      signal.removeEventListener("abort", stop);
    };
    taking.finally(stopListening).then(resolve, reject);
  });
}

async function acquireWithRetries(
  renewer: Renewer,
  wanted: AcquireOptions,
  signal: AbortSignal | undefined,
): Promise<Lock> {
  const { cluster } = renewer;
  const until = now() + wanted.timeout;
  // An aborted wait may still hold these locks. Let its release finish first.
  await cluster.waitForReleasesOf(wanted.names);
  let hasTried = false;
  /** Whether the next request does not wait, so that its refusal says why the locks are not free. */
  let mustTry = false;
  /** When to queue again after the cluster has rejected a wait, for example because the queue was full. */
  let queueAt = -Infinity;
  let outage: UnavailableError | undefined;
  /** A request that was given up. The background tries to cancel it for only one TTL, and an outage may be longer. */
  let abandoned: Json | undefined;
  for (;;) {
    signal?.throwIfAborted();
    // Only the cluster knows whether the caller's own locks are in the way: it may still grant a second shared lock.
    const isNested = !hasTried && lockHeldByCaller(cluster, wanted) !== undefined;
    const isTry: boolean = wanted.timeout === 0 || mustTry || isNested;
    const lastQueueAt = queueAt;
    mustTry = false;
    const onRejection = (pause: number): void => {
      queueAt = now() + pause;
    };
    const limit = outage ? until : Infinity;
    const requestId = randomUUID();
    let lease: Lease | undefined;
    try {
      if (abandoned) await cancelAgain(cluster, abandoned, quickOptions(cluster, wanted, limit));
      abandoned = undefined;
      signal?.throwIfAborted();
      lease = new Lease(renewer, wanted);
      wanted.ownLeaseIds?.add(lease.id);
      if (wanted.metadata) await createLease(wanted, lease, limit);
      return await requestLocks(wanted, lease, requestId, isTry ? undefined : { until, onRejection }, limit, signal);
    } catch (error) {
      const isDecided = error instanceof PalisadeError && !error.maybeApplied;
      // Unless it was created first, the lease ends with its only request.
      if (lease && (!isDecided || wanted.metadata)) {
        const ending = lease.end(isDecided ? undefined : requestId);
        // In an outage, waiting for the end would take the caller past its timeout.
        if (error instanceof UnavailableError) cluster.freeInBackground(wanted.names, ending);
        else await ending;
      }
      const left = until - now();
      if (error instanceof UnavailableError) {
        if (lease && !isDecided) abandoned = { lease: lease.secret, request_id: requestId };
        const isFirst = outage === undefined;
        outage = outage?.maybeApplied ? new UnavailableError(error.reason, true) : error;
        // If only the queue is full, a try finds the locks held, and the wait goes on. Other limits reject it too.
        mustTry = queueAt > lastQueueAt && !cluster.hasClosed(wanted.closing);
        if (mustTry) continue;
        const isHopeless = cluster.hasClosed(wanted.closing) || (wanted.isJob && cluster.isMisconfigured);
        if (!wanted.throughOutages || left <= 0 || isHopeless)
          throw error.tokenRejection ? new RefusedError(error.tokenRejection, outage.maybeApplied) : outage;
        // A job waits by default, so a wrong address must not go unnoticed.
        if (isFirst && wanted.isJob) warn(`${wanted.names.join()}: still trying: ${error.message}`);
        else log("still trying: %s", error.message);
      } else if (!(error instanceof RefusedError)) {
        throw error;
      } else if (isTry && LOCK_HELD_CODES.includes(error.code) && left > 0) {
        throwIfCallerHoldsLock(cluster, wanted, error);
        hasTried = true;
        if (queueAt > now()) await sleep(Math.min(queueAt - now(), left), signal);
        continue;
      } else {
        // If an administrator revoked the lease, the client must not join the queue again.
        const isOver = WAIT_ENDED_CODES.includes(error.code) && error.problem["lease_end"] !== "lease_revoked_by_id";
        // The end of a lease does not say what blocks the locks, such as a restore.
        mustTry = isOver && left < 1000 && !isTry && LEASE_GONE_CODES.includes(error.code);
        if (mustTry) continue;
        if (!isOver || left < 1000) throw toClientError(error, wanted);
      }
      await sleep(Math.min(Math.random() * 1000, left), signal);
    }
  }
}

/** The call gives up at `limit` if that comes before the client's timeout, but makes at least one whole attempt. */
function quickOptions(cluster: Cluster, { traceparent, closing }: AcquireOptions, limit: number): CallOptions {
  const time = now();
  const until = limit < time + cluster.timeout ? Math.max(limit, time + ATTEMPT_TIMEOUT) : undefined;
  return { until, traceparent, closing };
}

async function cancelAgain(cluster: Cluster, request: Json, options: CallOptions): Promise<void> {
  try {
    await cluster.call("/v1/cancel", request, options);
  } catch (error) {
    // If a refusal matters, the acquire gets it too.
    if (error instanceof UnavailableError || !(error instanceof RefusedError)) throw error;
  }
}

async function createLease(wanted: AcquireOptions, lease: Lease, limit: number): Promise<void> {
  const sent = now();
  const body = { ...wanted.leaseRequest, metadata: wanted.metadata, lease: lease.secret };
  lease.isCreatedFirst = true;
  lease.confirm(sent, await lease.cluster.call("/v1/leases", body, quickOptions(lease.cluster, wanted, limit)));
}

/**
 * Requests the locks, and waits for them if there is a `waiting`. A long wait is a series of HTTP requests, which all
 * have the same body. For `limit`, see `quickOptions`.
 */
async function requestLocks(
  wanted: AcquireOptions,
  lease: Lease,
  requestId: string,
  waiting: { until: number; onRejection: (pause: number) => void } | undefined,
  limit: number,
  signal: AbortSignal | undefined,
): Promise<Lock> {
  const { cluster } = lease;
  const until = waiting?.until ?? 0;
  const path = wanted.isJob ? "/v1/start" : "/v1/acquire";
  const body = { ...wanted.leaseRequest, ...wanted.request, lease: lease.secret, request_id: requestId, wait_ms: 0 };
  const waitLeft = (): number => Math.min(Math.max(until - now(), 1), MAX_WAIT);
  const beforeFirstPoll = (): void => {
    body.wait_ms = Math.ceil(waitLeft());
  };
  let sent = now();
  // A faulty proxy can deliver a lost response to any later request, and so shift all responses after it.
  let failingSince = Infinity;
  const onFailure = (): void => {
    failingSince = Math.min(failingSince, sent);
  };
  const options = { ...quickOptions(cluster, wanted, limit), onFailure };
  const firstPoll = waiting && { beforeFirstPoll, onRejection: waiting.onRejection, signal };
  let reply = await cluster.call(path, body, { ...options, ...firstPoll });
  if (reply["granted"] !== true) {
    // A node can hang after it has granted the lock. Short requests let the client learn of the grant soon.
    const wait = Math.min(waitLeft(), wanted.ttl / 2, MAX_POLL);
    const polling = { ...options, until: Math.max(until, now()) + cluster.timeout, wait, signal };
    do {
      sent = now();
      reply = await cluster.call(path, body, polling).catch(throwAsUndecided);
    } while (reply["granted"] !== true);
  }
  await lease.hold(Math.min(failingSince, sent), reply);
  // The caller then cancels the request. After a release, the unused grant would count as an attempt.
  if (wanted.isJob) signal?.throwIfAborted();
  const tokens = tokensOf(reply["locks"]);
  const names = wanted.names.filter((name) => tokens.has(name));
  const attempt = "attempt" in reply ? { number: reply["attempt"], previous: reply["previous_attempt"] } : undefined;
  return new Lock(
    lease,
    new Map(names.map((name) => [name, tokens.get(name) as number])),
    attempt as Attempt | undefined,
  );
}

/** A request that is in the queue may have been granted since, unless the error is the cluster's decision on it. */
function throwAsUndecided(error: unknown): never {
  if (error instanceof UnavailableError) {
    const undecided = new UnavailableError(error.reason, true);
    if (error.tokenRejection) undecided.tokenRejection = error.tokenRejection;
    throw undecided;
  }
  if (error instanceof RefusedError && !DECISION_CODES.includes(error.code))
    throw new RefusedError(error.problem, true);
  throw error;
}

/**
 * Returns the name of a lock for which the caller may have to wait, although it holds that lock itself. `refusal` is the
 * cluster's reason why the locks were not granted, if it is known.
 */
function lockHeldByCaller(cluster: Cluster, wanted: AcquireOptions, refusal?: RefusedError): string | undefined {
  const { locks, isOneOf } = wanted;
  const held = heldByCaller.getStore();
  // In a dispatcher, each job starts the next one without awaiting it. The last job then seems to hold the whole pool.
  if (!held || (isOneOf && locks.length > 1)) return undefined;
  return locks.find(({ name, mode, permits = 1, limit = 0 }) => {
    // A reader waits for itself only behind a writer, who waits for the reader. Then the refusal is about this lock.
    const countsShared = mode !== "shared" || locks.length === 1 || !refusal || refusal.problem["lock"] === name;
    // Other holders may release their permits. The caller cannot do so while it waits.
    const own = held.reduce((sum, lock) => sum + lock.permitsOf(cluster, name, countsShared), 0);
    return own > 0 && own + permits > limit;
  })?.name;
}

/** Throws if the caller would wait for a lock that it holds itself. Nobody else would release that lock. */
function throwIfCallerHoldsLock(cluster: Cluster, wanted: AcquireOptions, refusal: RefusedError): void {
  const name = lockHeldByCaller(cluster, wanted, refusal);
  if (name === undefined) return;
  const detail = `the work under this lock already holds ${name}; use that lock, or take the new one after it`;
  throw new LockHeldError({ code: "already_held", detail });
}

/**
 * If the lock did not become free, returns a `LockHeldError` whose advice names the options of this client. Returns
 * a `RunFailedError` for a run that has failed, an `UnavailableError` after a restore, and other errors unchanged.
 */
function toClientError(error: RefusedError, wanted: AcquireOptions): PalisadeError {
  const { problem, code } = error;
  let reason = problem.detail?.split(";")[0] ?? code;
  // Nobody holds the lock. A program that skips its work on `LockHeldError` would skip it on every machine.
  if (code === "held_back" || problem["reason"] === "restored") {
    return new UnavailableError(reason, false, "no lock is available yet");
  }
  if (code === "run_failed") return new RunFailedError(problem);
  if (WAIT_ENDED_CODES.includes(code)) {
    const why = "reason" in problem || "lease_end" in problem ? reason.split(": ").slice(1).join(": ") : "";
    const { names, isOneOf } = wanted;
    const what = isOneOf && names.length > 1 ? `one of ${names.length} locks (${names[0]}, ...)` : names.join(", ");
    reason = `${what} did not become free within ${wanted.timeout} ms${why && `: ${why}`}`;
  } else if (!LOCK_HELD_CODES.includes(code)) {
    return error;
  }
  return new LockHeldError({ ...problem, detail: `${reason}; try again later, or wait longer with \`timeout\`` });
}
