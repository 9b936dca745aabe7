/**
 * The program through which the judge tests this client. The judge compares the clients of all languages.
 *
 * The program reads requests as lines of JSON from standard input, and writes the answers to standard output.
 * PLANTED_BUG turns on a deliberate bug, to show that the judge finds it.
 */

import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";

import {
  Client,
  JobError,
  LockHeldError,
  LockLostError,
  RefusedError,
  RunFailedError,
  UnavailableError,
  type Attempt,
  type Holder,
  type Lock,
  type Observation,
} from "../src/index.js";
import { Lease } from "../src/lease.js";
import { Question } from "../src/question.js";
import { now } from "../src/clock.js";
import { readCertificates } from "../src/settings.js";
import { FakeCluster } from "../src/testing.js";

interface Request {
  id: number;
  f: string;
  endpoints?: string;
  ca?: string;
  token_file?: string;
  variables?: Record<string, string>;
  proxy?: string;
  certificate?: string;
  key?: string;
  headers?: Record<string, string>;
  path_prefix?: string;
  request_timeout_ms?: number;
  name: string;
  and?: string[];
  one_of?: string[];
  run: string | null;
  max_attempts?: number;
  retry_failed?: boolean;
  next_due_unix_ms?: number;
  fails?: boolean;
  message?: string;
  stops?: boolean;
  awaits_loss?: boolean;
  releases?: boolean;
  how: string;
  callbacks_fail?: boolean;
  observe?: boolean;
  follows?: boolean;
  fake?: boolean;
  step: "hold" | "free" | "lose";
  after?: string;
  shared?: boolean;
  permits?: number;
  limit?: number;
  minimum_hold_ms?: number;
  maximum_hold_ms?: number;
  traceparent?: string;
  returns?: keyof typeof unended;
  owner?: string;
  metadata?: Record<string, string>;
  value?: string | null;
  token: number;
  ttl_ms: number;
  timeout_ms?: number;
  workers: number;
  ms: number;
  locks: number;
  prefix: string;
  inner: string;
  count: number;
}

/** Counts calls and errors, and measures the longest call, for `tasks`, `take` and `give_back`. */
class Tally {
  private calls = 0;
  private errors = 0;
  private longest = 0;
  private readonly messages = new Set<string>();

  /** Returns the result of the call, or undefined if it has failed. */
  async count<T>(call: Promise<T>, isTimed = true): Promise<T | undefined> {
    const begin = now();
    this.calls += 1;
    try {
      return await call;
    } catch (error) {
      this.errors += 1;
      if (this.messages.size < 5) this.messages.add(String(error));
      return undefined;
    } finally {
      if (isTimed) this.longest = Math.max(this.longest, now() - begin);
    }
  }

  answer(): object {
    const { calls, errors, longest, messages } = this;
    return { calls, errors, longest_ms: Math.round(longest), messages: [...messages] };
  }
}

const unended = {
  *generator() {
    yield 1;
  },
  iterator: () => [1].values(),
  futures: () => new Set([sleep(100)]),
};
/** The reason of `AbortSignal.timeout`. */
const TIMED_OUT = new DOMException("the time is up", "TimeoutError");

let client: Client | undefined;
let lock: Lock | undefined;
let waiting: AbortController | undefined;
let taken: Lock[] = [];
const fake = new FakeCluster();
const observations: object[] = [];
const election = { terms: 0, leaders: [] as unknown[], end: "" };
let endWork: ((how: string) => void) | undefined;

/** Runs until the test ends it, even after a loss. */
async function leaderWork(leadership: Lock): Promise<string> {
  lock = leadership;
  election.terms += 1;
  const how = await new Promise<string>((resolve) => (endWork = resolve));
  if (how === "fails") throw new WorkFailed("the work has failed");
  if (how === "wraps") throw new AggregateError([leadership.signal.reason], "a task has failed");
  if (how === "loses_other") (await client?.withLock("other", (other) => other))?.check();
  return "returned";
}

/** If it `fails`, it throws at the first call, and rejects at later calls. */
function noteLeader(fails: boolean, leader: Holder | undefined): unknown {
  const error = new Error("broken leader callback");
  election.leaders.push(leader ? { value: leader.value, token: leader.token } : null);
  if (fails && election.leaders.length === 1) throw error;
  return fails && Promise.reject(error);
}

/** If it `fails`, it throws at the first call, and rejects at later calls. */
function observe(fails: boolean, { locks, token = 0, duration, error, ...seen }: Observation): unknown {
  observations.push({ kind: seen.kind, locks, token, ms: duration, error: error ? kind(error) : "" });
  if (fails && observations.length === 1) throw new Error("broken observer");
  return fails && Promise.reject(new Error("broken observer"));
}

const functions: Record<string, (request: Request) => object | Promise<object>> = {
  open({ endpoints, ca, token_file, proxy, certificate, key, headers, path_prefix, callbacks_fail, ...request }) {
    const observer = request.observe ? observe.bind(null, callbacks_fail === true) : undefined;
    const options = { timeout: request.request_timeout_ms, observer };
    const connection = { ca, tokenFile: token_file, proxy, certificate, key, headers, pathPrefix: path_prefix };
    client = request.fake ? fake.client(options) : new Client(endpoints, { ...options, ...connection });
    return {};
  },

  settings({ variables, endpoints, token_file, ca, proxy, headers }) {
    Object.assign(process.env, variables);
    const cluster = new Client(endpoints, { tokenFile: token_file, ca, proxy, headers })["cluster"]();
    return {
      // A client begins with a random node, but its search for the leader keeps the order.
      endpoints: cluster["leaderSearch"]["nodes"].map(({ endpoint }) => endpoint.url),
      token: cluster["credentials"].read(),
      certificates: ca && readCertificates(ca).split("-----BEGIN").length - 1,
    };
  },

  fake({ step, name }) {
    fake[step](name);
    return {};
  },

  observations() {
    return { all: observations };
  },

  async watch({ name, prefix, after, count }) {
    if (!client) throw new TypeError("open comes first");
    const events = [];
    for await (const event of client.watch(name || { prefix }, { after })) if (events.push(event) === count) break;
    return { events };
  },

  async lock({ name, and = [], one_of, ttl_ms, timeout_ms, owner, metadata, value, ...request }) {
    if (!client) throw new TypeError("open comes first");
    if (waiting || lock?.held) throw new TypeError("it has a lock, or waits for one");
    waiting = new AbortController();
    try {
      // Release the previous lock. If it was lost, its lease may still exist.
      await lock?.release().catch(() => undefined);
      const options = {
        ttl: ttl_ms,
        timeout: timeout_ms,
        stopTime: Math.min(1000, ttl_ms / 8),
        signal: waiting.signal,
        shared: request.shared,
        permits: request.permits,
        limit: request.limit,
        minimumHold: request.minimum_hold_ms,
        maximumHold: request.maximum_hold_ms,
        traceparent: request.traceparent,
      };
      const names = one_of ? { oneOf: one_of } : [name, ...and];
      const taken = (lock = await client.lock(names, { ...options, owner, metadata, value: value ?? undefined }));
      const { token, signal } = taken;
      signal.addEventListener("abort", () => {
        write({ event: "lost", token, message: (signal.reason as Error).message });
      });
      return { token };
    } finally {
      waiting = undefined;
    }
  },

  async once({ name, run, ttl_ms, timeout_ms, next_due_unix_ms, fails, stops, returns, ...request }) {
    if (!client) throw new TypeError("open comes first");
    const times = { ttl: ttl_ms, timeout: timeout_ms, stopTime: Math.min(1000, ttl_ms / 8) };
    const nextDue = next_due_unix_ms === undefined ? undefined : new Date(next_due_unix_ms);
    const stopping = new AbortController();
    const { owner, metadata, maximum_hold_ms: maximumHold } = request;
    const options = { ...times, signal: stopping.signal, owner, metadata, maximumHold, nextDue };
    const work = async (held: Lock, attempt?: Attempt): Promise<object> => {
      while (request.awaits_loss && held.held) await sleep(10);
      if (request.releases) await held.release();
      if (fails && request.message !== undefined) throw new JobError(request.message);
      if (fails) throw new WorkFailed("the work has failed");
      if (stops) stopping.abort(TIMED_OUT);
      return returns ? unended[returns]() : { attempt: attempt?.number ?? null, previous: attempt?.previous ?? null };
    };
    if (run === null) return { ran: true, ...(await client.record(name, options, work)) };
    const limits = { maxAttempts: request.max_attempts, retryFailed: request.retry_failed };
    const result = await client.once(name, run, { ...options, ...limits }, work);
    return result.ran ? { ran: true, ...result.value } : result;
  },

  history({ name, run }) {
    if (!client) throw new TypeError("open comes first");
    return client.history(name, run ?? undefined);
  },

  lead({ name, ttl_ms, follows, callbacks_fail }) {
    if (!client) throw new TypeError("open comes first");
    waiting = new AbortController();
    const onLeader = follows ? noteLeader.bind(null, callbacks_fail === true) : undefined;
    const options = { ttl: ttl_ms, signal: waiting.signal, onLeader };
    const leading = client.lead(name, options, leaderWork);
    void leading.catch(kind).then((end) => (election.end = end));
    return {};
  },

  election() {
    return { ...election, is_leader: lock?.held === true };
  },

  end_work({ how }) {
    endWork?.(how);
    return {};
  },

  async close() {
    await client?.close();
    return {};
  },

  check({ name }) {
    if (!lock) throw new TypeError("it never had a lock");
    return { token: name ? lock.tokenOf(name) : lock.token };
  },

  async unlock() {
    if (!lock) throw new TypeError("it never had a lock");
    await lock.release();
    return {};
  },

  async set_value({ value = null }) {
    if (!lock) throw new TypeError("it never had a lock");
    await lock.setValue(value);
    return {};
  },

  async fence({ name, token }) {
    if (!client) throw new TypeError("open comes first");
    return { verdict: await client.fence(name, token) };
  },

  async holders({ name }) {
    if (!client) throw new TypeError("open comes first");
    const holders = await client.holders(name);
    const fields = ["token", "owner", "value", "mode"];
    return Object.fromEntries(fields.map((field) => [`${field}s`, holders.map((holder) => holder[field])]));
  },

  cancel() {
    waiting?.abort(new Cancelled("interrupted"));
    return {};
  },

  /** Each worker acquires and releases a lock in a loop. With fewer locks than workers, workers compete for a lock. */
  async tasks({ workers, locks, prefix, ms }) {
    if (!client) throw new TypeError("open comes first");
    const user = client;
    const until = now() + ms;
    const tally = new Tally();
    const granted = new Map<number, number>();
    let longestGap = 0;
    const work = async (number: number) => {
      while (now() < until) {
        const lock = await tally.count(user.lock(`${prefix}${number}`), locks >= workers);
        if (!lock) continue;
        const time = now();
        longestGap = Math.max(longestGap, time - (granted.get(number) ?? time));
        granted.set(number, time);
        await tally.count(lock.release());
      }
    };
    await Promise.all(Array.from({ length: workers }, (_, worker) => work(worker % locks)));
    return { ...tally.answer(), longest_gap_ms: Math.round(longestGap) };
  },

  async nested({ name, inner, ttl_ms, timeout_ms }) {
    if (!client) throw new TypeError("open comes first");
    const [user, options] = [client, { ttl: ttl_ms, timeout: timeout_ms }];
    await user.withLock(name, options, () => user.withLock(inner, options, () => undefined));
    return {};
  },

  async take({ count, prefix, and = [], ttl_ms, timeout_ms }) {
    if (!client) throw new TypeError("open comes first");
    const user = client;
    const tally = new Tally();
    const names = Array.from({ length: count }, (_, number) => `${prefix}${number}`);
    const options = { ttl: ttl_ms, timeout: timeout_ms };
    const locks = await Promise.all(names.map((name) => tally.count(user.lock([name, ...and], options))));
    taken.push(...locks.filter((lock) => lock !== undefined));
    return tally.answer();
  },

  count_held() {
    return { held: taken.filter((lock) => lock.held).length };
  },

  async give_back() {
    const tally = new Tally();
    const locks = taken;
    taken = [];
    await Promise.all(locks.map((lock) => tally.count(lock.release())));
    return tally.answer();
  },
};

class Cancelled extends Error {}
class WorkFailed extends Error {}

function kind(error: unknown): string {
  if (error instanceof WorkFailed || error instanceof JobError) return "work";
  if (error instanceof RunFailedError) return "run_failed";
  if (error instanceof LockHeldError) return "held";
  if (error instanceof LockLostError) return "lost";
  if (error instanceof RefusedError) return "refused";
  if (error instanceof UnavailableError) return "unavailable";
  return error instanceof Cancelled || error === TIMED_OUT ? "cancelled" : "usage";
}

function write(line: object): void {
  process.stdout.write(`${JSON.stringify(line)}\n`);
}

async function answer(request: Request): Promise<void> {
  try {
    const work = functions[request.f];
    if (!work) throw new TypeError(`unknown request ${request.f}`);
    write({ id: request.id, ok: await work(request) });
  } catch (error) {
    const cause = error instanceof LockLostError ? error.lossCause : undefined;
    write({ id: request.id, error: kind(error), message: (error as Error).message, loss_cause: cause });
  }
}

/* eslint-disable @typescript-eslint/unbound-method -- they are called with the lease */
const { confirm, end } = Lease.prototype;
switch (process.env["PLANTED_BUG"] ?? "") {
  case "":
    break;
  case "renews-too-late":
    // The client believes that the TTL is three times as long as it is.
    Lease.prototype.confirm = function (sent, reply) {
      const [ttl, renewal] = [reply["ttl_ms"] as number, reply["renew_after_ms"] as number];
      confirm.call(this, sent, { ...reply, ttl_ms: 3 * ttl, remaining_ms: 3 * ttl, renew_after_ms: 3 * renewal });
    };
    break;
  case "forgets-to-cancel":
    Lease.prototype.end = async function (undecidedRequest) {
      if (undecidedRequest === undefined) await end.call(this);
    };
    break;
  case "believes-late-answers":
    // The client counts the TTL from when it handles the answer, not from when it sent the request.
    Lease.prototype.confirm = function (sent, reply) {
      confirm.call(this, sent, reply);
      const ttl = reply["ttl_ms"] as number;
      setTimeout(() => (this["deadline"] = now() + ttl), ttl / 2).unref();
    };
    break;
  case "believes-any-answer":
    Question.prototype.isAnsweredBy = () => true;
    break;
  case "ignores-holds":
    Lease.prototype.isGrantIn = () => true;
    break;
  default:
    throw new TypeError("unknown PLANTED_BUG");
}

for await (const line of createInterface({ input: process.stdin })) void answer(JSON.parse(line) as Request);
waiting?.abort(new Cancelled("the input has ended"));
await lock?.release().catch(() => undefined);
await client?.close();
