import { createHash } from "node:crypto";

import type { Json } from "./json.js";

/** The fields that a successful reply of each route has. */
const FIELDS: Record<string, readonly string[]> = {
  "/v1/acquire": ["lease_id", "request_id", "granted", "locks"],
  "/v1/leases": ["lease_id", "lease"],
  "/v1/renew": ["lease_id", "holds"],
  "/v1/leases/revoke": ["lease_id", "was_live"],
  "/v1/cancel": ["result"],
  "/v1/locks": ["lock", "holders"],
  "/v1/fence": ["lock", "token", "verdict"],
};

/** The public id of a lease. */
export function leaseId(secret: string): string {
  return createHash("sha256").update(secret, "hex").digest("hex").slice(0, 32);
}

/** The fencing token of each lock in the `locks` of a grant, or in the `holds` of a renewal. */
export function tokensOf(holds: unknown): Map<string, number> {
  return new Map((holds as { lock: string; token: number }[]).map(({ lock, token }) => [lock, token]));
}

/**
 * What a request asks. A faulty proxy, or a connection that is out of step, can deliver the reply to another request. A
 * client that believes such a reply holds a lock that somebody else was granted.
 */
export class Question {
  private readonly route: string;
  private readonly asked: Json;

  /** `after` is the position of an earlier reply. Nothing else tells one renewal of a lease from the next. */
  constructor(
    path: string,
    body: Json | undefined,
    private readonly after: string | undefined,
  ) {
    const [route = "", query] = path.split("?");
    this.route = route;
    this.asked = body ?? Object.fromEntries(new URLSearchParams(query));
  }

  /** Whether the reply belongs to the request. An error belongs to it unless the error names other ids. */
  isAnsweredBy(reply: Json): boolean {
    const { route, asked, after } = this;
    const lease = asked["lease"] as string | undefined;
    const ids = { lease, lease_id: lease && leaseId(lease), request_id: asked["request_id"] };
    if (Object.entries(ids).some(([name, own]) => (reply[name] ?? own) !== own)) return false;
    if (reply["granted"] === false) return route === "/v1/acquire";
    if ("code" in reply) return true;
    if (!FIELDS[route]?.every((name) => name in reply)) return false;
    switch (route) {
      case "/v1/acquire": {
        const [granted, locks] = [tokensOf(reply["locks"]), asked["locks"] as { name: string }[]];
        const oneOf = asked["one_of"] as string[] | undefined;
        if (oneOf) return granted.size === 1 && oneOf.some((name) => granted.has(name));
        return granted.size === locks.length && locks.every(({ name }) => granted.has(name));
      }
      case "/v1/locks":
        return reply["lock"] === asked["name"];
      case "/v1/fence":
        return reply["lock"] === asked["lock"] && reply["token"] === Number(asked["token"]);
      default:
        return after === undefined || isLater(reply["position"] as string, after);
    }
  }
}

function isLater(position: string, other: string): boolean {
  const [index = 0, ordinal = 0] = position.split(".").map(Number);
  const [otherIndex = 0, otherOrdinal = 0] = other.split(".").map(Number);
  return index > otherIndex || (index === otherIndex && ordinal > otherOrdinal);
}
