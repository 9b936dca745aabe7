/** The client of Palisade, a distributed lock service. To learn the code, read `client.ts` first, then `acquire.ts`. */

export { Client } from "./client.js";
export type {
  ClientOptions,
  JobOptions,
  LeadOptions,
  LockNames,
  LockOptions,
  LockRequest,
  OnceOptions,
} from "./client.js";
export {
  JobError,
  LockHeldError,
  LockLostError,
  PalisadeError,
  RefusedError,
  RunFailedError,
  UnavailableError,
} from "./errors.js";
export type { LossCause, Problem } from "./errors.js";
export type {
  Attempt,
  History,
  Holder,
  LockEvent,
  Observation,
  Observer,
  OnceResult,
  RecordedHold,
  RunState,
} from "./types.js";
export type { Lock } from "./lock.js";
