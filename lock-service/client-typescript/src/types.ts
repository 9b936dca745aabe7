/**
 * The types of the data that the cluster returns. This file imports nothing, so programs need no other types to use it.
 */

/** Who holds a lock. The HTTP API's reference has all fields. */
export interface Holder {
  readonly owner: string | null;
  readonly value: string | null;
  readonly token: number;
  readonly mode: string;
  readonly age_ms: number;
  readonly remaining_ms: number;
  readonly [field: string]: unknown;
}

/** What happened to a lock. The HTTP API's reference has all fields. */
export interface LockEvent {
  readonly type: string;
  readonly lock: string;
  readonly position: string;
  readonly token?: number;
  readonly owner?: string | null;
  readonly reason?: string;
  /** The date, in milliseconds since 1970. Events from before the node's start have none. */
  readonly unix_ms?: number;
  readonly [field: string]: unknown;
}

/** Which attempt of its run the work of `once` makes. */
export interface Attempt {
  /** From 1. */
  readonly number: number;
  /** What became of the attempt before this one. After `unfinished`, its work may be done in part, or completely. */
  readonly previous: "failed" | "unfinished" | undefined;
}

/** What `once` returns: the result of the work, or that the run had already succeeded. */
export type OnceResult<T> = { readonly ran: true; readonly value: T } | { readonly ran: false };

/** What has become of a run. It is `unfinished` if its last attempt has ended without a result. */
export type RunState = "running" | "succeeded" | "failed" | "unfinished";

/** A hold of `once` or `record`. Dates are milliseconds since 1970, on the nodes' clocks. */
export interface RecordedHold {
  readonly owner?: string | undefined;
  readonly lease_id: string;
  readonly token: number;
  readonly run?: string;
  /** The number of the run's attempt, from 1. */
  readonly attempt?: number;
  readonly began_unix_ms: number;
  /** Absent while the lock is held. */
  readonly ended_unix_ms?: number;
  readonly duration_ms: number;
  /** How the hold has ended, such as `release` or `lease_expired`. Absent while the lock is held. */
  readonly end?: string;
  /** What the holder has recorded, if anything. */
  readonly result?: "succeeded" | "failed" | undefined;
  readonly message?: string | undefined;
  /** Why the hold has ended without a result, or the reason that a person gave. */
  readonly note?: string | undefined;
}

/** What the cluster has recorded for a lock. */
export interface History {
  readonly lock: string;
  /** The last 100 holds, newest first. */
  readonly holds: readonly RecordedHold[];
  /** The last hold of any run that has recorded a success, even if it is no longer in `holds`. */
  readonly last_success?: RecordedHold | undefined;
  /** The run that you asked for, with the fencing token of its last attempt. Absent if it has had no attempt. */
  readonly run?: { readonly state: RunState; readonly attempts: number; readonly token: number } | undefined;
  /** When the next success is due: see the option `nextDue`. Absent if the job has no such date. */
  readonly due_unix_ms?: number | undefined;
  /** Whether that date has passed without a newer success. */
  readonly overdue?: boolean | undefined;
  /** The date at the node that has answered. */
  readonly unix_ms: number;
}

/** What the observer learns about a wait or a hold. */
export interface Observation {
  /** Each `waiting` is followed by one `acquired` or `failed`, and each `acquired` by one `released` or `lost`. */
  readonly kind: "waiting" | "acquired" | "failed" | "released" | "lost";
  /** The names of the locks that were asked for together. */
  readonly locks: readonly string[];
  /** The fencing token of the first lock, from `acquired` on. */
  readonly token: number | undefined;
  /** The milliseconds of the wait for `acquired` and `failed`, and of the hold for `released` and `lost`. */
  readonly duration: number;
  /** The reason for `failed` and `lost`. */
  readonly error: unknown;
}

/** A function that is told about waits and holds. If it returns a promise, the client does not wait for it. */
export type Observer = (observation: Observation) => unknown;

/** The options of a client that say how to reach the nodes. */
export interface ConnectionOptions {
  /**
   * A PEM file with the CAs to trust for `https`. The client reads it again if it cannot verify a node's certificate.
   * Default: the CAs that Node.js trusts.
   */
  readonly ca?: string | URL | undefined;
  /** A PEM file with a client certificate, for a gateway that wants one. */
  readonly certificate?: string | URL | undefined;
  /** A PEM file with the private key of `certificate`. Default: the file `certificate`. */
  readonly key?: string | URL | undefined;
  /** `http://HOST:PORT` or `http://USER:PASSWORD@HOST:PORT`. Default: no proxy, whatever `HTTP_PROXY` says. */
  readonly proxy?: string | undefined;
  /** Headers to send with every request. */
  readonly headers?: Readonly<Record<string, string>> | undefined;
  /** The path under which a gateway serves the API, such as `/locks`. */
  readonly pathPrefix?: string | undefined;
  /**
   * Your own `Agent` of `node:http` or `node:https`. It must not limit the number of sockets, because each wait needs
   * one. It excludes `ca`, `certificate`, `key` and `proxy`. The client never destroys it.
   *
   * With an HTTPS agent, the connections of abandoned requests are closed normally instead of with a TCP reset, so such
   * a request can still arrive late.
   */
  readonly agent?: { destroy(): void } | undefined;
}
