/** Answers the requests of a client as a node would. */

import { Readable } from "node:stream";

import { now, sleep } from "../clock.js";
import type { Json } from "../json.js";
import { leaseId } from "../question.js";
import type { HttpRequest, HttpResponse, Transport } from "../transport.js";
import type { Job } from "./history.js";
import { Claim, type Table } from "./table.js";

/** The TTL in all answers. It is so long that a lock outlasts a stop in a debugger. */
const TTL = 24 * 3600 * 1000;
const MAX_LOCKS = 1024;

/** The fields of all request bodies that the fake reads. */
interface Body extends Job {
  readonly lease: string;
  readonly leases?: readonly string[];
  readonly request_id: string;
  readonly lock?: string;
  readonly result?: "succeeded" | "failed";
  readonly message?: string;
  readonly one_of?: readonly string[];
  readonly locks?: readonly { readonly name: string; readonly mode?: string }[];
  readonly wait_ms: number;
  readonly owner?: string;
  readonly token?: number;
  readonly value?: string | null;
  readonly minimum_hold_ms?: number;
}

/** One HTTP request of a wait. */
interface Poll {
  readonly signal: AbortSignal;
  readonly until: number;
}

export class FakeTransport implements Transport {
  private lastPosition = 0;

  constructor(private readonly table: Table) {}

  async send({ path, headers, body, onAbort, onConnected }: HttpRequest): Promise<HttpResponse> {
    const aborting = new AbortController();
    const poll = { signal: aborting.signal, until: now() + Number(headers["palisade-timeout-ms"]) };
    onAbort(aborting.abort.bind(aborting));
    onConnected();
    const answer = await this.answer(new URL(path, "http://fake.invalid"), JSON.parse(body ?? "{}") as Body, poll);
    this.lastPosition += 1;
    const text = JSON.stringify({ ...answer, position: `${this.lastPosition}.0` });
    return { status: "code" in answer ? 409 : 200, body: Readable.from([Buffer.from(text)]), discard: () => undefined };
  }

  closeIdle(): void {
    // There are no connections.
  }

  noteHeld(secret: string, lose: () => void): void {
    const claim = this.table.find(secret);
    if (claim) claim.lose = lose;
  }

  private answer({ pathname, searchParams }: URL, body: Body, poll: Poll): Json | Promise<Json> {
    // Leave out the client's `pathPrefix`.
    const route = pathname.replace(/^.*(?=\/v1\/|\/healthz$)/, "");
    switch (route) {
      case "/healthz":
        return {};
      case "/v1/acquire":
        return this.acquire(body, poll);
      case "/v1/start":
        if (body.once !== undefined && !isRunName(body.once)) {
          return { code: "invalid_request", detail: "the name of a run has 1 to 128 bytes, and no control characters" };
        }
        return this.acquire({ ...body, locks: [{ name: body.lock ?? "" }] }, poll, body);
      case "/v1/finish":
        return this.finish(body);
      case "/v1/history": {
        const lock = searchParams.get("lock") ?? "";
        return { lock, ...this.table.history(lock).view(searchParams.get("run") ?? undefined) };
      }
      case "/v1/leases":
        return this.lease(body.lease);
      case "/v1/renew":
        if (!body.leases) return this.lease(body.lease);
        return { leases: body.leases.map((secret) => ({ lease_id: leaseId(secret), renewal: this.lease(secret) })) };
      case "/v1/cancel":
      case "/v1/leases/revoke": {
        const claim = this.table.find(body.lease);
        if (claim) this.table.remove(claim, { end: route === "/v1/cancel" ? "cancel" : "lease_revoked" });
        if (claim && route === "/v1/cancel") this.table.endMinimumHold(claim);
        return { lease_id: leaseId(body.lease), result: "cancelled", was_live: true };
      }
      case "/v1/update":
        return this.update(body);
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

  private async acquire(body: Body, poll: Poll, job?: Job): Promise<Json> {
    const { lease, locks = [], one_of, wait_ms, owner, value, minimum_hold_ms } = body;
    const names = one_of ?? locks.map(({ name }) => name);
    if (locks.some(({ mode = "exclusive" }) => mode !== "exclusive")) return notImitated("shared locks and permits");
    if (names.includes("") || new Set(names).size < names.length) {
      return { code: "invalid_request", detail: "the name of a lock is empty, or given twice" };
    }
    if (names.length > MAX_LOCKS) return { code: "invalid_request", detail: `expected 1 to ${MAX_LOCKS} locks` };
    const claim =
      this.table.find(lease) ??
      this.table.add(
        new Claim(lease, names, owner, value, now() + wait_ms, one_of !== undefined, minimum_hold_ms, job),
      );
    if (wait_ms > 0) await waitForGrant(claim, poll);
    if (claim.refusal) return { code: claim.refusal, detail: `the run ${job?.once} of ${names.join()} is over` };
    if (claim.isGranted) {
      const grant: Json = {
        ...this.lease(lease),
        attempt: claim.attempt?.number,
        previous_attempt: claim.attempt?.previous,
      };
      return { ...grant, granted: true, request_id: body.request_id, locks: grant["holds"] };
    }
    if (wait_ms > 0 && poll.until < claim.until) return { granted: false };
    this.table.remove(claim);
    const detail = `${names.join(", ")} is held by another client, or within a minimum hold`;
    return { code: wait_ms > 0 ? "wait_timeout" : "lock_held", detail };
  }

  private finish({ lock = "", lease, token, result, message }: Body): Json {
    const claim = this.table.find(lease);
    if (claim) this.table.remove(claim, { end: "release", result, message });
    const isRecorded = this.table.history(lock).resultOf(token) === result;
    return isRecorded ? { token, result } : { code: "lease_ended", detail: "the hold has ended without a result" };
  }

  private update({ lease, token, value = null }: Body): Json {
    const claim = this.table.find(lease);
    const [lock] = [...(claim?.tokens ?? [])].find(([, own]) => own === token) ?? [];
    if (lock === undefined) return { code: "token_stale", detail: "the lease holds no lock with this fencing token" };
    claim?.newValues.set(lock, value);
    return { lock };
  }

  private lease(secret: string): Json {
    const holds = [...(this.table.find(secret)?.tokens ?? [])].map(([lock, token]) => ({ lock, token }));
    return { lease: secret, lease_id: leaseId(secret), holds, ttl_ms: TTL, remaining_ms: TTL, renew_after_ms: TTL / 3 };
  }

  private view(lock: string): Json {
    const claim = this.table.holders.get(lock);
    if (!claim) return { lock, holders: [] };
    const { owner, newValues, tokens, secret = "" } = claim;
    const value = newValues.has(lock) ? newValues.get(lock) : claim.value;
    const times = { age_ms: 0, remaining_ms: TTL, ttl_ms: TTL };
    const holder = { owner, value, token: tokens.get(lock), mode: "exclusive", lease_id: leaseId(secret), ...times };
    return { lock, holders: [holder] };
  }

  private fence(lock: string, token: number): Json {
    const isCurrent = this.table.holders.get(lock)?.tokens.get(lock) === token;
    return { lock, token, verdict: isCurrent ? "current" : token > this.table.lastToken ? "unknown" : "superseded" };
  }
}

async function waitForGrant(claim: Claim, { signal, until }: Poll): Promise<void> {
  if (claim.isGranted || claim.refusal) return;
  const end = new AbortController();
  claim.onDecision = () => {
    end.abort();
  };
  signal.addEventListener("abort", claim.onDecision);
  await sleep(Math.min(claim.until, until) - now(), end.signal);
  signal.throwIfAborted();
}

function isRunName(name: string): boolean {
  return /^\P{Cc}+$/u.test(name) && Buffer.byteLength(name) <= 128;
}

function notImitated(what: string): Json {
  return { code: "not_imitated", detail: `the FakeCluster does not simulate ${what}; use a real node: TestNode` };
}
