/**
 * Acquiring a lock. Each has a lease of its own. A free lock takes one request, which also creates the lease. For a lock that
 * is taken, the lease is created first, and renewed during the wait: a program that is killed then leaves the queue within
 * its TTL.
 */

import { AsyncLocalStorage } from "node:async_hooks";
import { randomUUID } from "node:crypto";
import { setMaxListeners } from "node:events";
import { setTimeout as sleep } from "node:timers/promises";

import { now } from "./clock.js";
import type { Cluster } from "./cluster.js";
import { leaseId } from "./election.js";
import { LockHeldError, PalisadeError, RefusedError, UnavailableError } from "./errors.js";
import type { Json } from "./node.js";
import { Lease, LEASE_IS_GONE, type LeaseOptions } from "./lease.js";
import { Lock } from "./lock.js";
import { log } from "./log.js";

/** The longest that the cluster lets a request wait. After that it queues again. */
const LONGEST_WAIT = 24 * 3600 * 1000;
/** The longest that a node holds an HTTP request back. */
const LONGEST_POLL = 50_000;
const IS_TAKEN = ["lock_held", "held_back"];
/** The wait ended early: after an outage, or because the cluster's settings allow no longer one. */
const WAIT_IS_OVER = [...LEASE_IS_GONE, "grant_ended", "wait_timeout"];

export interface Wanted extends LeaseOptions {
  /** What the request says about the locks, and about the lease, as in the HTTP API. */
  readonly request: Json;
  readonly leaseRequest: Json;
  readonly timeout: number;
  readonly throughOutages: boolean;
  readonly signal: AbortSignal | undefined;
  readonly traceparent: string | undefined;
  /** Gets the id of each lease before it is used. */
  readonly ours: Set<string> | undefined;
}

/** The locks that the current function holds because it, or one that called it, is the work of `withLock`. */
export const heldByCaller = new AsyncLocalStorage<readonly Lock[]>();

/** Waits for the locks. If `signal` is aborted, what may have been taken is freed in the background. */
export function acquire(cluster: Cluster, wanted: Wanted): Promise<Lock> {
  const { signal } = wanted;
  if (!signal) return take(cluster, wanted, undefined);
  // Programs share one signal among hundreds of waits, and Node.js takes more than ten for a leak.
  setMaxListeners(0, signal);
  const stopping = new AbortController();
  const taking = take(cluster, wanted, stopping.signal);
  return new Promise((resolve, reject) => {
    const stop = (): void => {
      const freed = taking.then((lock) => lock.release()).catch(() => undefined);
      cluster.freeInBackground(wanted.names, freed);
      stopping.abort();
      reject(signal.reason as Error);
    };
    if (signal.aborted) stop();
    signal.addEventListener("abort", stop);
    // Listens no longer before the program has the lock, because the signal only ends the wait.
    const stopListening = (): void => {
      signal.removeEventListener("abort", stop);
    };
    taking.finally(stopListening).then(resolve, reject);
  });
}

async function take(cluster: Cluster, wanted: Wanted, signal: AbortSignal | undefined): Promise<Lock> {
  // An aborted wait must not be in the way of the next one.
  await cluster.freed(wanted.names);
  const until = now() + wanted.timeout;
  let wait = 0;
  for (;;) {
    signal?.throwIfAborted();
    const lease = new Lease(cluster, wanted);
    wanted.ours?.add(leaseId(lease.secret));
    const requestId = randomUUID();
    try {
      return await request(cluster, wanted, lease, requestId, wait, until, signal);
    } catch (error) {
      const isDecided = error instanceof PalisadeError && !error.maybeApplied;
      // Without a wait, a request that had no effect has created no lease.
      if (!isDecided || wait > 0) await lease.end(isDecided ? undefined : requestId);
      const left = until - now();
      if (error instanceof RefusedError) {
        const mustQueue = IS_TAKEN.includes(error.code) && wait === 0 && left > 0;
        // If an administrator ended the lease, it must not queue again.
        const isOver = WAIT_IS_OVER.includes(error.code) && error.problem["lease_end"] !== "lease_revoked_by_id";
        if (!mustQueue && !(isOver && left >= 1000)) throw explained(error, wanted);
        if (mustQueue) refuseToWaitForOneself(cluster, wanted);
      } else if (error instanceof UnavailableError && wanted.throughOutages && left > 0) {
        log("still trying: %s", error.message);
      } else {
        throw error;
      }
      // Pause, except after the first attempt, which did not wait: the next one joins the queue at once.
      if (wait > 0 || !isDecided) await sleep(Math.random() * 1000);
      wait = Math.min(Math.max(until - now(), 1), LONGEST_WAIT);
    }
  }
}

/** Requests the locks, with one HTTP request after the other while it waits, all with the same ids. */
async function request(
  cluster: Cluster,
  wanted: Wanted,
  lease: Lease,
  requestId: string,
  wait: number,
  until: number,
  signal: AbortSignal | undefined,
): Promise<Lock> {
  const { traceparent } = wanted;
  const sent = now();
  if (wait > 0) {
    const body = { ...wanted.leaseRequest, lease: lease.secret };
    lease.confirm(sent, await cluster.call("/v1/leases", body, { traceparent }));
  }
  const ids = { lease: lease.secret, request_id: requestId, wait_ms: Math.ceil(wait) };
  const body = { ...wanted.leaseRequest, ...wanted.request, ...ids };
  // A node that hangs after it has granted the lock must not hide that for long.
  const longest = Math.min(wait, wanted.ttl / 2, LONGEST_POLL);
  const options = wait > 0 ? { until: until + cluster.timeout, wait: longest, signal, traceparent } : { traceparent };
  let reply: Json;
  do reply = await cluster.call("/v1/acquire", body, options);
  while (reply["granted"] !== true);
  // The lease is younger than `sent`, whichever attempt created it.
  if (wait === 0) lease.confirm(sent, reply);
  if (!(await lease.hold())) throw new UnavailableError("the lock was granted, but could not be renewed", true);
  const tokens = new Map((reply["locks"] as { lock: string; token: number }[]).map(({ lock, token }) => [lock, token]));
  return new Lock(lease, new Map(wanted.names.map((name) => [name, tokens.get(name) as number])));
}

/** Throws if the caller itself holds one of the locks, because nobody else would free it. */
function refuseToWaitForOneself(cluster: Cluster, { locks }: Wanted): void {
  const held = heldByCaller.getStore() ?? [];
  const taken = locks.find(({ name, permits = 1, limit = 0 }) => {
    // Others may give their permits back, but not the caller.
    const own = held.reduce((sum, lock) => sum + lock.permitsOf(cluster, name), 0);
    return own > 0 && own + permits > limit;
  });
  if (taken === undefined) return;
  const detail = `the work under this lock already holds ${taken.name}; use that lock, or take the new one after it`;
  throw new LockHeldError({ code: "already_held", detail });
}

/** The error in the words of this client, not of the HTTP API. */
function explained(error: RefusedError, wanted: Wanted): RefusedError {
  const { problem, code } = error;
  let reason = problem.detail?.split(";")[0] ?? code;
  if (WAIT_IS_OVER.includes(code)) {
    const why = "reason" in problem || "lease_end" in problem ? reason.split(": ").slice(1).join(": ") : "";
    reason = `${wanted.names.join(", ")} did not become free within ${wanted.timeout} ms${why && `: ${why}`}`;
  } else if (!IS_TAKEN.includes(code)) {
    return error;
  }
  return new LockHeldError({ ...problem, detail: `${reason}; try again later, or wait longer with \`timeout\`` });
}
