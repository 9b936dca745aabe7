import { hash } from "node:crypto";

import type { Problem } from "./errors.js";
import type { Json } from "./json.js";

/** The fields that a successful reply of each route has. */
const FIELDS: Record<string, readonly string[]> = {
  "/v1/acquire": ["lease_id", "request_id", "granted", "locks"],
  "/v1/start": ["lease_id", "request_id", "granted", "locks"],
  "/v1/finish": ["token", "result"],
  "/v1/history": ["lock", "holds"],
  "/v1/leases": ["lease_id", "lease"],
  "/v1/renew": ["position"],
  "/v1/update": ["lock", "position"],
  "/v1/leases/revoke": ["lease_id", "was_live"],
  "/v1/cancel": ["result"],
  "/v1/locks": ["lock", "holders"],
  "/v1/fence": ["lock", "token", "verdict"],
};

/** The public id of a lease. */
export function leaseId(secret: string): string {
  return hash("sha256", Buffer.from(secret, "hex")).slice(0, 32);
}

/** The fencing token of each lock in the `locks` of a grant, or in the `holds` of a renewal. */
export function tokensOf(holds: unknown): Map<string, number> {
  return new Map((holds as { lock: string; token: number }[]).map(({ lock, token }) => [lock, token]));
}

/** What a reply must say, beyond what the request shows. */
export interface Expected {
  /** The lock of an update. */
  readonly lock?: string;
  /** The position of an earlier reply. Nothing else tells one update from the next. */
  readonly after?: string | undefined;
  /** The leases of a renewal in order, each with the position of its last reply. */
  readonly renewed?: readonly { readonly id: string; readonly after: string | undefined }[];
}

/** What the reply to a renewal says about one lease. */
export type LeaseResult =
  | { readonly lease_id: unknown; readonly renewal: Json; readonly problem?: undefined }
  | { readonly lease_id: unknown; readonly problem: Problem };

/** Returns the results of a renewal. The reply to a request with one lease becomes a list of one. */
export function leaseResults(reply: Json): LeaseResult[] {
  const { lease_id, leases, position } = reply;
  if ("code" in reply) return [{ lease_id, problem: reply as Problem }];
  if (!Array.isArray(leases)) return [{ lease_id, renewal: reply }];
  return leases.map((result: Json | null) => {
    const { lease_id, renewal, problem } = result ?? {};
    return problem
      ? { lease_id, problem: problem as Problem }
      : { lease_id, renewal: { ...(renewal as Json), position } };
  });
}

/**
 * What a request asks. A faulty proxy, or a connection that is out of step, can deliver the reply to another request. A
 * client that believes such a reply holds a lock that somebody else was granted.
 */
export class Question {
  private readonly route: string;
  private readonly asked: Json;

  constructor(
    path: string,
    body: Json | undefined,
    private readonly expected: Expected = {},
  ) {
    const [route = "", query] = path.split("?");
    this.route = route;
    this.asked = body ?? Object.fromEntries(new URLSearchParams(query));
  }

  /** Whether the reply belongs to the request. An error belongs to it unless the error names other ids. */
  isAnsweredBy(reply: Json): boolean {
    const { route, asked, expected } = this;
    const lease = asked["lease"] as string | undefined;
    const isOther = (name: string, own: unknown): boolean => (reply[name] ?? own) !== own;
    if (isOther("lease", lease) || isOther("request_id", asked["request_id"])) return false;
    if (isOther("lease_id", lease && leaseId(lease))) return false;
    if (reply["granted"] === false) return route === "/v1/acquire" || route === "/v1/start";
    if (reply["code"] === "token_stale") return (reply["token"] ?? asked["token"]) === asked["token"];
    if ("code" in reply) return true;
    if (!FIELDS[route]?.every((name) => name in reply)) return false;
    switch (route) {
      case "/v1/acquire": {
        const [granted, locks] = [tokensOf(reply["locks"]), asked["locks"] as { name: string }[]];
        const oneOf = asked["one_of"] as string[] | undefined;
        if (oneOf) return granted.size === 1 && oneOf.some((name) => granted.has(name));
        return granted.size === locks.length && locks.every(({ name }) => granted.has(name));
      }
      case "/v1/start": {
        const granted = tokensOf(reply["locks"]);
        const hasAttempt = typeof reply["attempt"] === "number";
        return granted.size === 1 && granted.has(asked["lock"] as string) && hasAttempt === "once" in asked;
      }
      case "/v1/finish":
        return reply["token"] === asked["token"] && reply["result"] === asked["result"];
      case "/v1/history":
        return reply["lock"] === asked["lock"];
      case "/v1/locks":
        return reply["lock"] === asked["name"];
      case "/v1/fence":
        return reply["lock"] === asked["lock"] && reply["token"] === Number(asked["token"]);
      case "/v1/update":
        // Grants and reads also name a lock.
        if (["granted", "holders", "verdict"].some((name) => name in reply)) return false;
        return reply["lock"] === expected.lock && isLater(reply["position"], expected.after);
      case "/v1/renew":
        return areResultsFor(leaseResults(reply), expected);
      default:
        return true;
    }
  }
}

/**
 * Whether there is a result for each lease of a renewal and no other, and they are not all old. Some can seem old,
 * because the last position of their lease is from before a restore of the cluster.
 */
function areResultsFor(results: readonly LeaseResult[], { renewed = [] }: Expected): boolean {
  const isOwn = (result: LeaseResult, number: number): boolean => {
    const id = renewed[number]?.id;
    if (result.lease_id !== id) return false;
    return result.problem ? (result.problem["lease_id"] ?? id) === id : Array.isArray(result.renewal["holds"]);
  };
  const isNew = (result: LeaseResult, number: number): boolean =>
    result.problem !== undefined || isLater(result.renewal["position"], renewed[number]?.after);
  return results.length === renewed.length && results.every(isOwn) && results.some(isNew);
}

export function isLater(position: unknown, other: string | undefined): boolean {
  if (other === undefined) return true;
  const [index = 0, ordinal = 0] = String(position).split(".").map(Number);
  const [otherIndex = 0, otherOrdinal = 0] = other.split(".").map(Number);
  return index > otherIndex || (index === otherIndex && ordinal > otherOrdinal);
}
