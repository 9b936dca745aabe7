/** Answers the requests of a client as a node would. */

import { now, sleep } from "../clock.js";
import type { Json } from "../json.js";
import { leaseId } from "../question.js";
import type { HttpRequest, HttpResponse, Transport } from "../transport.js";
import { Claim, type Table } from "./table.js";

/** The TTL in all answers. It is so long that a lock outlasts a stop in a debugger. */
const TTL = 24 * 3600 * 1000;
const MAX_LOCKS = 1024;

/** The fields of all request bodies that the fake reads. */
interface Body {
  readonly lease: string;
  readonly request_id: string;
  readonly one_of?: readonly string[];
  readonly locks?: readonly { readonly name: string; readonly mode?: string }[];
  readonly wait_ms: number;
  readonly owner?: string;
  readonly value?: string;
  readonly minimum_hold_ms?: number;
}

export class FakeTransport implements Transport {
  private lastPosition = 0;

  constructor(private readonly table: Table) {}

  async send({ path, body, signal, onConnected }: HttpRequest): Promise<HttpResponse> {
    signal.throwIfAborted();
    onConnected();
    const answer = await this.answer(new URL(path, "http://fake.invalid"), JSON.parse(body ?? "{}") as Body, signal);
    this.lastPosition += 1;
    const text = JSON.stringify({ ...answer, position: `${this.lastPosition}.0` });
    return { status: "code" in answer ? 409 : 200, body: [Buffer.from(text)], discard: () => undefined };
  }

  closeIdle(): void {
    // There are no connections.
  }

  noteHeld(secret: string, lose: () => void): void {
    const claim = this.table.find(secret);
    if (claim) claim.lose = lose;
  }

  private answer({ pathname, searchParams }: URL, body: Body, signal: AbortSignal): Json | Promise<Json> {
    // Leave out the client's `pathPrefix`.
    switch (pathname.replace(/^.*(?=\/v1\/|\/healthz$)/, "")) {
      case "/healthz":
        return {};
      case "/v1/acquire":
        return this.acquire(body, signal);
      case "/v1/leases":
      case "/v1/renew":
        return this.lease(body.lease);
      case "/v1/cancel":
      case "/v1/leases/revoke": {
        const claim = this.table.find(body.lease);
        if (claim) this.table.remove(claim);
        return { lease_id: leaseId(body.lease), result: "cancelled", was_live: true };
      }
      case "/v1/locks":
        return this.view(searchParams.get("name") ?? "");
      case "/v1/fence":
        return this.fence(searchParams.get("lock") ?? "", Number(searchParams.get("token")));
      case "/v1/events":
        return notImitated("`watch` and `onLeader`");
      default:
        return notImitated(pathname);
    }
  }

  private async acquire(body: Body, signal: AbortSignal): Promise<Json> {
    const { lease, locks = [], one_of, wait_ms } = body;
    const names = one_of ?? locks.map(({ name }) => name);
    if (body.minimum_hold_ms) return notImitated("`minimumHold`");
    if (locks.some(({ mode = "exclusive" }) => mode !== "exclusive")) return notImitated("shared locks and permits");
    if (names.includes("") || new Set(names).size < names.length) {
      return { code: "invalid_request", detail: "the name of a lock is empty, or given twice" };
    }
    if (names.length > MAX_LOCKS) return { code: "invalid_request", detail: `expected 1 to ${MAX_LOCKS} locks` };
    const claim =
      this.table.find(lease) ??
      this.table.add(new Claim(lease, names, body.owner, body.value, now() + wait_ms, one_of !== undefined));
    if (wait_ms > 0) await waitForGrant(claim, signal);
    if (claim.isGranted) {
      const grant = this.lease(lease);
      return { ...grant, granted: true, request_id: body.request_id, locks: grant["holds"] };
    }
    this.table.remove(claim);
    return { code: wait_ms > 0 ? "wait_timeout" : "lock_held", detail: `${names.join(", ")} is held by somebody else` };
  }

  private lease(secret: string): Json {
    const holds = [...(this.table.find(secret)?.tokens ?? [])].map(([lock, token]) => ({ lock, token }));
    return { lease: secret, lease_id: leaseId(secret), holds, ttl_ms: TTL, remaining_ms: TTL, renew_after_ms: TTL / 3 };
  }

  private view(lock: string): Json {
    const claim = this.table.holders.get(lock);
    if (!claim) return { lock, holders: [] };
    const { owner, value, tokens, secret = "" } = claim;
    const times = { age_ms: 0, remaining_ms: TTL };
    const holder = { owner, value, token: tokens.get(lock), mode: "exclusive", lease_id: leaseId(secret), ...times };
    return { lock, holders: [holder] };
  }

  private fence(lock: string, token: number): Json {
    const newest = this.table.newest.get(lock) ?? -Infinity;
    return { lock, token, verdict: token === newest ? "current" : token < newest ? "superseded" : "unknown" };
  }
}

/** If the request times out first, this throws. The client then repeats the request, and the claim keeps its place. */
async function waitForGrant(claim: Claim, signal: AbortSignal): Promise<void> {
  if (claim.isGranted) return;
  const end = new AbortController();
  claim.onGrant = () => {
    end.abort();
  };
  signal.addEventListener("abort", claim.onGrant);
  await sleep(claim.until - now(), end.signal);
  signal.throwIfAborted();
}

function notImitated(what: string): Json {
  return { code: "not_imitated", detail: `the FakeCluster does not imitate ${what}; use a real node: TestNode` };
}
