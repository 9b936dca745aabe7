/** The client of Palisade, a distributed lock service. To learn the code, read `client.ts` first, then `acquire.ts`. */

export { Client } from "./client.js";
export type { ClientOptions, LeadOptions, LockNames, LockOptions, LockRequest } from "./client.js";
export { LockHeldError, LockLostError, PalisadeError, RefusedError, UnavailableError } from "./errors.js";
export type { Problem } from "./errors.js";
export type { Holder, LockEvent, Observation, Observer } from "./types.js";
export type { Lock } from "./lock.js";
