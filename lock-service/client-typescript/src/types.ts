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
  readonly [field: string]: unknown;
}
