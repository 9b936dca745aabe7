/**
 * Sends calls to the cluster. A call is a request that is retried on the nodes until one answers or the time is up. An
 * attempt goes to one node, and a round asks each node once.
 *
 * Only this file retries failed requests. A retry carries the same ids, so it never has a second effect.
 */

import { setMaxListeners } from "node:events";

import { inBackground, now, sleep, waitAtMost } from "./clock.js";
import { refusedAttempt, type FailedAttempt } from "./diagnosis.js";
import { RefusedError, RefusedForNowError, UnavailableError, type Problem } from "./errors.js";
import type { Json } from "./json.js";
import { LeaderSearch } from "./leader-search.js";
import { warn } from "./log.js";
import { NoAnswer, type Node } from "./node.js";
import { PROXY_PASSWORD_HINT } from "./proxy.js";
import { Question, type Expected } from "./question.js";
import type { Credentials } from "./settings.js";
import { Turns } from "./turns.js";

/**
 * How long one node may take before the client asks the next node. The time doubles with each round. All times are in
 * milliseconds.
 */
export const ATTEMPT_TIMEOUT = 1000;
/** This time plus `MAX_POLL` (50 s) must stay below the 60 s that a node allows for a request. */
const MAX_ATTEMPT_TIMEOUT = 8000;
/**
 * If `SLOW_ANSWERS` attempts of a call had at least `ATTEMPT_TIMEOUT` and still ended with `deadline_exceeded`, the
 * cluster is slow, rather than one node dead. Each further attempt of the call then gets at least
 * `SLOW_ATTEMPT_TIMEOUT`. The first goes to the node that has just answered, because another one may be silent.
 */
const SLOW_ANSWERS = 2;
const SLOW_ATTEMPT_TIMEOUT = 3000;
/**
 * A node says that an acquire is queued only when the attempt's time is up. So the client waits this many times as long
 * for the response to an acquire that may wait, to allow for a slow network.
 */
const FIRST_POLL_FACTOR = 1.4;
/** A stream of events counts as lost if no data arrives for this long. Nodes send a heartbeat every 10 s. */
const MAX_SILENCE = 15_000;
const FIRST_PAUSE = 50;
export const MAX_PAUSE = 1000;
/** The longest pause that a node may ask for. */
const MAX_RETRY_AFTER = 5000;
/**
 * How long the client prefers other nodes after an answer that is not final, such as "no leader" or a rejected access
 * token.
 */
const SHORT_AVOID_TIME = 250;
/** How long an acquire waits for a background release of its lock, and `close` for the next confirmed release. */
const MAX_BACKGROUND_WAIT = 3000;
/**
 * The retry budget, which all calls of a client share. After its first round, a call needs one retry from the budget
 * for most attempts. The budget holds at most `MAX_RETRY_BUDGET` retries. It grows by `RETRIES_PER_SECOND`, and by one
 * for each answer. So many calls that fail together do not multiply the load on a cluster in trouble.
 */
const MAX_RETRY_BUDGET = 30;
const RETRIES_PER_SECOND = 10;
/**
 * For this time after a node last accepted the access token, the client retries if nodes reject it. The reason: when an
 * access token is replaced, the nodes and the client's file do not change at the same moment.
 */
const TOKEN_RETRY_TIME = 30_000;
/** The explanation for HTTP status 421. A node that answers with this status has not executed the request. */
const PEER_PORT_HINT = "this is a peer port; clients use another one, by default from 7101 on";
/** Temporary rejections that apply to the whole cluster. */
const REJECTION_CODES = ["quota_exceeded", "limit_reached", "disk_full"];
/** These refusals come from the log, so they also tell the outcome of earlier attempts. `forbidden` does not. */
export const DECISION_CODES: readonly string[] = [
  "already_held",
  "already_waiting",
  "grant_ended",
  "lease_ended",
  "lease_not_found",
  "lock_held",
  "mode_mismatch",
  "run_done",
  "run_failed",
  "token_stale",
  "wait_timeout",
];
/** The routes that free locks. */
const RELEASE_PATHS = ["/v1/finish", "/v1/cancel", "/v1/leases/revoke"];
/** The routes that use a lease that already exists. */
const LEASE_PATHS = ["/v1/renew", "/v1/update", ...RELEASE_PATHS];

export interface CallOptions {
  /** When to give up, on the clock of `now`. Default: after the client's timeout. A burst extends it for a release. */
  readonly until?: number | undefined;
  /** When the most urgent lease of a renewal runs out of time. The backoff ends before it. */
  readonly urgent?: number;
  readonly attempt?: number;
  /**
   * Set for an acquire that may wait, as long as no node has said that it is queued. It is sent like a quick request,
   * because its locks may be free. This is called once, when it gets its turn, and may still change the body.
   */
  readonly beforeFirstPoll?: () => void;
  /** How long the request may wait at a node, once it is known to be in the queue of a lock. */
  readonly wait?: number;
  readonly signal?: AbortSignal | undefined;
  /** Renewals keep locks held. So they need no retry budget, and do not wait for a turn. */
  readonly isRenewal?: boolean;
  /** Nobody waits for the answer, so the call does not keep the process alive. */
  readonly isBackground?: boolean;
  /** `Cluster.closing` from when the program's call began, if that was before this request. */
  readonly closing?: AbortSignal;
  readonly expected?: Expected;
  /** Learns of each failed attempt, except one that ends the call with a final error of a node. */
  readonly onFailure?: (failure: FailedAttempt) => void;
  /** Learns of that attempt. */
  readonly onRefusal?: (failure: FailedAttempt) => void;
  /** Learns of each rejection because of a quota, a limit or a full disk, with the pause that the node asks for. */
  readonly onRejection?: (pause: number) => void;
  readonly traceparent?: string | undefined;
}

/** Knows the nodes of a cluster, and chooses the node for each request. */
export class Cluster {
  /** The nodes, in the order in which the client asks them. */
  private nodes: readonly Node[];
  private readonly leaderSearch: LeaderSearch;
  private readonly turns = new Turns();
  /** For releases, and for retries that may have had an effect. Behind new acquires, they would keep locks in vain. */
  private readonly urgentTurns = new Turns();
  private retryBudget = MAX_RETRY_BUDGET;
  private budgetUpdatedAt = now();
  private retryTokenUntil = -Infinity;
  private acceptedToken: string | undefined;
  private closedAt = -Infinity;
  /** When the current outage began, or `Infinity` while the cluster responds. */
  private outageSince = -Infinity;
  /** When the client noticed the first failure since the cluster last responded, or `Infinity`. */
  private failingSince = Infinity;
  private nextClose = sharedController();
  /** All releases that have not ended. */
  private readonly releases = new Set<Promise<unknown>>();
  /** The releases that run in the background, each with the names of its locks. */
  private readonly inBackground = new Map<Promise<unknown>, readonly string[]>();

  constructor(
    nodes: readonly Node[],
    private readonly credentials: Credentials,
    readonly timeout: number,
  ) {
    // Clients begin with different nodes, which spreads the load. A client stays with its node until the node fails,
    // or another one says that it leads.
    const first = Math.floor(Math.random() * nodes.length);
    this.nodes = [...nodes.slice(first), ...nodes.slice(0, first)];
    this.leaderSearch = new LeaderSearch(nodes);
    for (const node of nodes) {
      node.onLeading = this.prefer.bind(this, node);
      node.onFollowing = this.leaderSearch.countAnswerOf.bind(this.leaderSearch, node);
    }
  }

  /** The next `close` aborts this signal. The program may use the client again afterwards. */
  get closing(): AbortSignal {
    return this.nextClose.signal;
  }

  /** Whether `close` ends the retries of a call that began with this signal. It has no effect on later outages. */
  hasClosed(closing: AbortSignal): boolean {
    return closing.aborted && this.closedAt >= this.outageSince;
  }

  recordOutage(since: number): void {
    this.outageSince = Math.min(this.outageSince, since);
  }

  /** Whether the client is set up wrongly, for example with another CA, so that waiting does not help. */
  get isMisconfigured(): boolean {
    return this.nodes.every(({ failure }) => failure?.isPermanent);
  }

  /**
   * Sends the request, with retries, and returns the answer. `granted: false` means that the request is still waiting.
   */
  async call(path: string, content: Json | undefined, options: CallOptions = {}): Promise<Json> {
    const { wait = 0, signal, isRenewal = false, isBackground = false, closing = this.closing, traceparent } = options;
    const { beforeFirstPoll } = options;
    let body: string | undefined;
    const question = new Question(path, content, options.expected);
    let until = options.until ?? now() + this.timeout;
    const failures = new Map<Node, NoAnswer>();
    let maybeApplied = false;
    let rejections = 0;
    let slowAnswers = 0;
    let askAgain: Node | undefined;
    let round = 0;
    let asked: Node[] = [];
    let wasSlow = false;
    // A lease stays with the access token that works. While an issuer is down, nodes may not know its new key.
    let keepsToken = wait > 0 || LEASE_PATHS.includes(path);
    const isRelease = RELEASE_PATHS.includes(path);
    const needsTurn = wait === 0 && !isRenewal;
    for (;;) {
      // Slow attempts cause little load. And a proxy may cut hundreds of waits at once, the next holder's too.
      const isFree = isRenewal || wasSlow || round <= (wait > 0 ? 1 : 0);
      if (!isFree) await this.takeRetry(until, closing);
      const queued = now();
      const turns = maybeApplied || isRelease ? this.urgentTurns : this.turns;
      if (needsTurn) await turns.take();
      let hasTurn = needsTurn;
      const endTurn = (): void => {
        if (hasTurn) turns.give();
        hasTurn = false;
      };
      const sent = now();
      if (options.until === undefined) {
        // The wait for a turn does not count towards the timeout. But if that wait alone was longer than the timeout,
        // and the cluster has been failing for as long, the call gives up.
        const isClusterDown =
          sent - Math.max(queued, this.failingSince) > this.timeout && this.nodes.every((each) => each.failure);
        until = isClusterDown ? sent : until + sent - queued;
      } else if (isRelease) {
        until += Math.max(turns.servedAt - queued, 0);
      }
      // A single address may be a load balancer. Then a second short attempt is likely to reach another node.
      const doublings = this.nodes.length > 1 ? round : Math.max(round - 1, 0);
      const usual = Math.min((options.attempt ?? ATTEMPT_TIMEOUT) * 2 ** doublings, MAX_ATTEMPT_TIMEOUT);
      const attempt = slowAnswers >= SLOW_ANSWERS ? Math.max(usual, SLOW_ATTEMPT_TIMEOUT) : usual;
      const factor = beforeFirstPoll ? FIRST_POLL_FACTOR : 1;
      const limit = Math.min(until - sent, attempt * factor + wait);
      const node: Node = askAgain ?? this.chooseNode(asked);
      askAgain = undefined;
      const token = (keepsToken ? this.acceptedToken : undefined) ?? this.credentials.read();
      let failure: NoAnswer;
      try {
        if (limit <= 0) throw this.unavailableError(failures, maybeApplied);
        if (body === undefined) beforeFirstPoll?.();
        body ??= content && JSON.stringify(content);
        const headers = { ...authorization(token), ...(traceparent ? { traceparent } : {}) };
        // Later rounds give a node that hangs many seconds, which would keep the process alive after `close`.
        const nextClose = this.hasClosed(closing) ? closing : this.closing;
        const ending = needsTurn && round > 0 ? nextClose : undefined;
        // A wait lasts half of the TTL, and slack extends it to at most three quarters.
        const maxLimit = Math.min(until - sent, beforeFirstPoll ? Infinity : 1.5 * wait);
        const { status, reply } = await node.request({
          path,
          body,
          headers,
          limit,
          nodeLimit: limit / factor,
          maxLimit,
          isWait: wait > 0,
          onSeemsQueued: beforeFirstPoll && endTurn,
          isBackground,
          question,
          signal: signal && ending ? AbortSignal.any([signal, ending]) : (signal ?? ending),
        });
        if (isFinal(reply)) {
          this.recordSuccess(node);
          if (needsTurn) turns.servedAt = now();
          if (isProblem(reply) && reply["granted"] !== false) {
            options.onRefusal?.(refusedAttempt(reply, node.endpoint.url));
            throw new RefusedError(reply, maybeApplied && !DECISION_CODES.includes(reply.code));
          }
          if (!keepsToken) this.acceptedToken = token;
          return reply;
        }
        if (reply["code"] === "unauthenticated" || reply["code"] === "issuer_unavailable") keepsToken = false;
        if (reply["code"] === "deadline_exceeded" && limit >= ATTEMPT_TIMEOUT) {
          slowAnswers += 1;
          if (slowAnswers === SLOW_ANSWERS) askAgain = node;
        }
        failure = toFailure(status, reply);
        node.avoidFor(SHORT_AVOID_TIME);
      } catch (error) {
        signal?.throwIfAborted();
        if (!(error instanceof NoAnswer)) throw error;
        failure = error;
        this.recordFailure(node, sent, error);
        // A busy machine can pause this process. Time beyond the attempt's limit does not count towards the timeout.
        if (options.until === undefined) until += Math.max(now() - sent - limit, 0);
      } finally {
        endTurn();
      }

      this.recordOutage(wait > 0 ? now() : sent);
      wasSlow = now() - sent >= ATTEMPT_TIMEOUT;
      // If this attempt had little time, keep the node's earlier failure, which says more about the cause.
      if (limit >= attempt || !failures.has(node)) failures.set(node, failure);
      maybeApplied ||= failure.maybeArrived && body !== undefined;
      options.onFailure?.({ node: node.endpoint.url, reason: failure.message, isRejected: failure.isRejected });
      if (failure.rejection) options.onRejection?.(failure.pause);
      if (failure.refusal) rejections += 1;
      // Another node may accept the access token, or this node may accept it later.
      const isRejected = failure.refusal && rejections >= this.nodes.length && !this.mayAccept(token);
      const isHopeless = this.nodes.every((each) => failures.get(each)?.isPermanent);
      let pause = failure.pause;
      if (!askAgain) asked.push(node);
      if (asked.length === this.nodes.length) {
        // Leave at least half of the remaining time for the next attempt.
        const longest = Math.min(FIRST_PAUSE * 2 ** round, MAX_PAUSE);
        const end = options.urgent !== undefined && options.urgent > now() ? options.urgent : until;
        pause = Math.max(pause, Math.min(longest * Math.random(), (end - now()) / 2));
        asked = [];
        round += 1;
      }
      if (isRejected || isHopeless || (this.hasClosed(closing) && !isRenewal) || pause >= until - now()) {
        throw failure.refusal && !maybeApplied ? failure.refusal : this.unavailableError(failures, maybeApplied);
      }
      if (pause > 0) await (isBackground ? new Promise<void>((end) => inBackground(pause, end)) : sleep(pause, signal));
    }
  }

  private unavailableError(failures: ReadonlyMap<Node, NoAnswer>, maybeApplied: boolean): UnavailableError {
    const reasons = this.nodes.flatMap((node) => {
      const failure = failures.get(node) ?? node.failure;
      return failure ? `${node.endpoint.url}: ${failure.message}` : [];
    });
    const rejection = [...failures.values()].find((each) => each.rejection)?.rejection;
    if (rejection && !maybeApplied) return new RefusedForNowError(reasons.join("; "), rejection);
    const error = new UnavailableError(reasons.join("; ") || "there was no time left to ask a node", maybeApplied);
    const refusals = [...failures.values()].map(({ refusal }) => refusal);
    if (refusals[0] && refusals.every(Boolean)) error.tokenRejection = refusals[0].problem;
    return error;
  }

  /** Whether an access token that was just rejected may be accepted later, or has been replaced meanwhile. */
  private mayAccept(token: string | undefined): boolean {
    return now() < this.retryTokenUntil || this.credentials.read() !== token;
  }

  /** Yields the text of a stream of events from one node. Unless this throws `RefusedError`, the caller tries again. */
  async *events(query: URLSearchParams, signal: AbortSignal | undefined): AsyncGenerator<string, void, undefined> {
    const [node, sent, token] = [this.chooseNode([]), now(), this.credentials.read()];
    const request = { path: `/v1/events?${query.toString()}`, headers: authorization(token), signal };
    try {
      const response = await node.openEvents({ ...request, limit: ATTEMPT_TIMEOUT }, MAX_SILENCE);
      if ("text" in response) {
        this.recordResponse();
        yield* response.text;
        return;
      }
      const { status, reply: problem } = response;
      const isFinal = isProblem(problem) && !problem.retryable;
      if (isFinal && !(problem.code === "unauthenticated" && this.mayAccept(token))) throw new RefusedError(problem);
      throw new NoAnswer(`HTTP ${status}`, false);
    } catch (error) {
      if (error instanceof NoAnswer && !signal?.aborted) this.recordFailure(node, sent, error);
      throw error;
    }
  }

  /** See `Transport.noteHeld`. */
  noteHeld(secret: string, lose: () => void): void {
    for (const node of this.nodes) node.transport.noteHeld?.(secret, lose);
  }

  recordResponse(): void {
    this.outageSince = this.failingSince = Infinity;
    this.retryTokenUntil = now() + TOKEN_RETRY_TIME;
  }

  /** Registers a release, so that `close` waits for it. `work` must not reject. */
  addRelease(work: Promise<unknown>): void {
    this.releases.add(work);
    void work.then(() => this.releases.delete(work));
  }

  /** Like `addRelease`, if nobody else waits for it. The next acquire of a lock in `names` then does. */
  freeInBackground(names: readonly string[], work: Promise<unknown>): void {
    this.addRelease(work);
    this.inBackground.set(work, names);
    void work.then(() => this.inBackground.delete(work));
  }

  /** Waits for the background releases of these locks, but only for a limited time. */
  async waitForReleasesOf(names: readonly string[]): Promise<void> {
    const work = [...this.inBackground].filter(([, others]) => others.some((name) => names.includes(name)));
    if (work.length > 0) await waitAtMost(MAX_BACKGROUND_WAIT, Promise.all(work.map(([each]) => each)));
  }

  /** Waits for a release, which may be queued behind thousands of others. See `Turns.waitWhileServed`. */
  waitForRelease(work: Promise<unknown>, patience: number, until?: number): Promise<boolean> {
    return this.urgentTurns.waitWhileServed(work, patience, until);
  }

  async close(): Promise<void> {
    const isComplete = await this.waitForRelease(Promise.all(this.releases), MAX_BACKGROUND_WAIT);
    this.closedAt = now();
    this.nextClose.abort();
    this.nextClose = sharedController();
    this.leaderSearch.stop();
    for (const node of this.nodes) node.transport.closeIdle();
    if (isComplete) return;
    warn("closed while locks are still being released; those that are not become free after their TTL");
    await sleep(0); // Node.js prints the warning later, and the program may call `process.exit` next.
  }

  /** Returns the next node that is not in `asked`. Returns an avoided node only if all remaining nodes are avoided. */
  private chooseNode(asked: readonly Node[]): Node {
    const time = now();
    const left = this.nodes.filter((node) => !asked.includes(node));
    const node =
      left.find(({ avoidUntil }) => avoidUntil <= time) ?? left.sort((a, b) => a.avoidUntil - b.avoidUntil)[0];
    if (!node) throw new TypeError("all nodes were asked");
    node.beginDelivery();
    return node;
  }

  private prefer(node: Node): void {
    if (this.nodes[0] !== node) this.nodes = [node, ...this.nodes.filter((each) => each !== node)];
  }

  private recordSuccess(node: Node): void {
    node.recordSuccess();
    this.recordResponse();
    this.retryBudget = Math.min(this.retryBudget + 1, MAX_RETRY_BUDGET);
  }

  private recordFailure(node: Node, sent: number, failure: NoAnswer): void {
    node.recordFailure(sent, failure);
    this.failingSince = Math.min(this.failingSince, now());
    this.nodes = [...this.nodes.filter((each) => each !== node), node];
  }

  /** Waits until the budget allows another attempt. */
  private async takeRetry(until: number, closing: AbortSignal): Promise<void> {
    while (!this.hasClosed(closing)) {
      const time = now();
      this.retryBudget = Math.min(
        this.retryBudget + ((time - this.budgetUpdatedAt) / 1000) * RETRIES_PER_SECOND,
        MAX_RETRY_BUDGET,
      );
      this.budgetUpdatedAt = time;
      if (this.retryBudget >= 1 || time >= until) {
        this.retryBudget -= 1;
        return;
      }
      await sleep(Math.min(20 + 80 * Math.random(), until - time));
    }
  }
}

/** Many requests listen to its signal. Node.js would warn of a leak above ten listeners. */
function sharedController(): AbortController {
  const controller = new AbortController();
  setMaxListeners(0, controller.signal);
  return controller;
}

function authorization(token: string | undefined): Record<string, string> {
  return token === undefined ? {} : { authorization: `Bearer ${token}` };
}

function isProblem(reply: Json): reply is Json & Problem {
  return typeof reply["code"] === "string";
}

/**
 * Whether the reply ends the call, so that no retry is needed. The body decides, because "still waiting" and fence
 * checks can come with several HTTP statuses. Every successful reply has a `position`, and only errors have a `code`.
 */
function isFinal(reply: Json): boolean {
  if (reply["granted"] === false) return true;
  if (!isProblem(reply)) return "position" in reply;
  // `held_back` is marked as retryable, but the client must join the queue instead of retrying.
  return reply.code !== "unauthenticated" && (!reply.retryable || reply.code === "held_back");
}

/** Turns an answer that is not final into a failure, which also says how long to pause before the next attempt. */
function toFailure(status: number, reply: Json): NoAnswer {
  if (status === 421) return new NoAnswer(PEER_PORT_HINT, false);
  // A faulty proxy may have passed the request on, and delivered the response to another one.
  if (status === 407) return new NoAnswer(PROXY_PASSWORD_HINT, true);
  if (!isProblem(reply)) return new NoAnswer(`HTTP ${status}, not from Palisade`, true);
  const failure = new NoAnswer(new RefusedError(reply).message, reply.outcome === "unknown");
  if (REJECTION_CODES.includes(reply.code)) failure.rejection = reply;
  failure.isRejected = reply.code === "unauthenticated";
  if (failure.isRejected) failure.refusal = new RefusedError(reply);
  // Without a leader or after a deadline, ask the next node at once: it may know a leader. Otherwise pause, because if
  // one node is overloaded, the other nodes are too.
  else if (reply.code !== "no_leader" && reply.code !== "deadline_exceeded") {
    failure.pause = Math.min(reply.retry_after_ms ?? 0, MAX_RETRY_AFTER);
  }
  return failure;
}
