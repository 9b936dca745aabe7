/** Sends requests to one node, and remembers the node's failures. Nothing here retries. */

import { randomUUID } from "node:crypto";
import { finished, type Readable } from "node:stream";

import { inBackground, now, timers } from "./clock.js";
import type { Endpoint } from "./endpoints.js";
import type { Problem, RefusedError } from "./errors.js";
import type { Json } from "./json.js";
import { TunnelRefused } from "./proxy.js";
import type { Question } from "./question.js";
import { isCertificateError, OutdatedAuthorities, type HttpResponse, type Transport } from "./transport.js";

/** How long a node may take to accept a connection. All times are in milliseconds. */
const CONNECT_TIMEOUT = 1000;
/** After this time without a response, an acquire that may wait is probably queued. */
const QUEUED_AFTER = 100;
/** The pause between two health checks of a node at which requests wait. It is also their shortest timeout. */
const HEALTH_CHECK_INTERVAL = 1000;
const MAX_HEALTH_CHECK_TIMEOUT = 8000;
/** The slack shrinks by one second in this many seconds. */
const SLACK_DECAY = 4;
/** For how long the client prefers other nodes after a node has failed. The time grows with each failure. */
const MIN_AVOID_TIME = 500;
const MAX_AVOID_TIME = 5000;
const HEALTH_CHECK = { path: "/healthz", limit: HEALTH_CHECK_INTERVAL };
const MAX_ANSWER_LENGTH = 16 * 1024 * 1024;
const FOREIGN = "the reply belongs to another request";

/** A delivery failed: the node gave no answer, or an answer that is not final. */
export class NoAnswer extends Error {
  /** How long the node asked the client to wait before the next delivery. */
  pause = 0;
  /** Set if the node rejected the access token. The node may accept it later. */
  refusal: RefusedError | undefined;
  /** Set if the whole cluster rejects the request for now. */
  rejection: Problem | undefined;
  /** Whether an access token or a certificate was rejected. */
  isRejected = false;

  constructor(
    reason: string,
    /** Whether the node may have received the request. */
    readonly maybeArrived: boolean,
    /** Whether retries are useless, for example because the node's certificate is not accepted. */
    readonly isPermanent = false,
  ) {
    super(reason);
  }
}

export interface Request {
  readonly path: string;
  /** The body as JSON. A request with a body is a POST. */
  readonly body?: string | undefined;
  readonly headers?: Readonly<Record<string, string>>;
  /** How long the node may take to answer, after the connection is open. */
  readonly limit: number;
  /** What the node is told, if that is less than `limit`. */
  readonly nodeLimit?: number;
  /** Slack can extend the limit up to this time. The node is not told. */
  readonly maxLimit?: number;
  /** Whether the request waits in a queue of the cluster. */
  readonly isWait?: boolean;
  /** Set for an acquire that may wait. If it has no prompt response, this is called, and it then counts as a wait. */
  readonly onSeemsQueued?: (() => void) | undefined;
  /** After a reply that does not answer this question, the connection is reset. */
  readonly question?: Question;
  readonly signal?: AbortSignal | undefined;
  /** See `HttpRequest.isBackground`. */
  readonly isBackground?: boolean;
}

/** Either the text of a stream of events, or the reply that came instead. */
export type EventsResponse =
  | {
      /** The caller must loop over it. Leaving the loop early closes the connection. */
      readonly text: AsyncIterable<string>;
    }
  | { readonly status: number; readonly reply: Json };

/**
 * Extra time for health checks and waits on a slow cluster, because moving the waits again and again would add load.
 * Slow health checks increase it, and it shrinks with time. All nodes share it.
 */
export class Slack {
  private endsAt = -Infinity;

  get value(): number {
    return Math.max(this.endsAt - now(), 0) / SLACK_DECAY;
  }

  /** Takes the duration of a health check, whether it has succeeded or not. */
  record(took: number): void {
    const needed = Math.min(3 * took, MAX_HEALTH_CHECK_TIMEOUT) - HEALTH_CHECK_INTERVAL;
    this.endsAt = Math.max(this.endsAt, now() + SLACK_DECAY * needed);
  }
}

/** One node: its address, its recent failures, and the way to it. */
export class Node {
  /** Until this time, the client avoids this node: it asks all other nodes first. */
  avoidUntil = 0;
  /** Why the last request has failed. */
  failure: NoAnswer | undefined;
  /** Called for each response that says that this node leads. */
  onLeading: (() => void) | undefined;
  /** Called for each response that names another leader, except for those of health checks, renewals and waits. */
  onFollowing: (() => void) | undefined;
  private failures = 0;
  private failedAt = -Infinity;
  /** The requests that wait for a lock at this node. */
  private readonly waits = new Set<Delivery>();
  private isCheckingHealth = false;

  constructor(
    readonly endpoint: Endpoint,
    readonly transport: Transport,
    private readonly pathPrefix: string,
    private readonly headers: Readonly<Record<string, string>>,
    private readonly slack: Slack,
  ) {}

  recordSuccess(): void {
    this.failures = this.avoidUntil = 0;
    this.failure = undefined;
  }

  /** Records the failure of a request that was sent at the time `sent`. */
  recordFailure(sent: number, failure: NoAnswer): void {
    this.failure = failure;
    if (sent < this.failedAt) return; // Requests that fail together count as one failure.
    this.failedAt = now();
    this.avoidFor(Math.min(MIN_AVOID_TIME * 2 ** this.failures, MAX_AVOID_TIME));
    this.failures += 1;
  }

  avoidFor(milliseconds: number): void {
    this.avoidUntil = Math.max(this.avoidUntil, now() + milliseconds);
  }

  /** If the node failed before, only this delivery tests whether it works again. Meanwhile, other calls avoid it. */
  beginDelivery(): void {
    if (this.failures > 0) this.avoidFor(2 * CONNECT_TIMEOUT);
  }

  /** Sends a health check whose only effect is that it may call `onLeading`. */
  askWhetherLeading(signal: AbortSignal): void {
    this.request({ ...HEALTH_CHECK, signal, isBackground: true }).catch(() => undefined);
  }

  /** Sends a request and reads the whole answer. */
  async request(request: Request): Promise<{ status: number; reply: Json }> {
    const delivery = new Delivery(request.signal, request.isBackground);
    const response = await this.send(request, delivery);
    const reply = await this.readReply(response, delivery);
    if (request.question && !request.question.isAnsweredBy(reply)) {
      response.discard(); // The true answer may still arrive on this connection.
      const isFromPalisade = "position" in reply || "code" in reply || "granted" in reply;
      if (isFromPalisade) throw new NoAnswer(`no response (${FOREIGN})`, true);
    }
    return { status: response.status, reply };
  }

  /** Opens a stream of events. It may take any time, as long as it never pauses for `maxSilence`. */
  async openEvents(request: Request, maxSilence: number): Promise<EventsResponse> {
    const delivery = new Delivery(request.signal);
    const response = await this.send(request, delivery);
    if (response.status === 200) return { text: this.readStream(response, delivery, maxSilence) };
    return { status: response.status, reply: await this.readReply(response, delivery) };
  }

  /** Sends a request, and returns as soon as the response begins. */
  private async send(request: Request, delivery: Delivery): Promise<HttpResponse> {
    const {
      path,
      body,
      headers,
      limit,
      nodeLimit = limit,
      maxLimit = limit,
      isWait,
      onSeemsQueued,
      isBackground,
    } = request;
    delivery.allow(Math.min(limit, CONNECT_TIMEOUT));
    if (isWait) this.startHealthChecks(delivery);
    if (onSeemsQueued) {
      delivery.queuedTimer = timers().setTimeout(() => {
        onSeemsQueued();
        this.startHealthChecks(delivery);
      }, QUEUED_AFTER);
    }
    // Unlike `randomBytes`, it takes its random bits from a cache.
    const nonce = body === undefined ? undefined : randomUUID();
    try {
      if (delivery.abortReason) throw delivery.abortReason;
      const response = await this.transport.send({
        path: this.pathPrefix + path,
        headers: {
          ...this.headers,
          ...headers,
          ...(nonce === undefined ? {} : { "content-type": "application/json", "palisade-nonce": nonce }),
          // The node should answer shortly before the client would close the connection.
          "palisade-timeout-ms": String(Math.max(Math.floor(nodeLimit * 0.9), 1)),
        },
        body,
        isBackground,
        onAbort: (abort) => {
          delivery.abortRequest = abort;
        },
        onConnected: () => {
          delivery.isConnected = true;
          delivery.allow(Math.max(limit, Math.min(limit + this.slack.value, maxLimit)));
        },
      });
      if (response.nonce !== undefined && response.nonce !== nonce) {
        response.discard();
        throw new Error(FOREIGN);
      }
      // Idle clients stay spread over the nodes.
      const isRoutine = isWait === true || path === HEALTH_CHECK.path || path === "/v1/renew";
      if (response.leader === "self") this.onLeading?.();
      else if (response.leader !== undefined && !isRoutine) this.onFollowing?.();
      return response;
    } catch (error) {
      this.endDelivery(delivery);
      throw toNoAnswer(error, delivery.isConnected);
    }
  }

  private async readReply(response: HttpResponse, delivery: Delivery): Promise<Json> {
    try {
      return parseObject(await readText(response.body));
    } catch (error) {
      throw new NoAnswer(`no response (${describeError(delivery.abortReason ?? error)})`, true);
    } finally {
      this.endDelivery(delivery);
    }
  }

  private async *readStream(response: HttpResponse, delivery: Delivery, maxSilence: number): AsyncGenerator<string> {
    const decoder = new TextDecoder();
    try {
      delivery.allow(maxSilence);
      for await (const piece of response.body) {
        // The program may be slow, or never ask for the next event. Neither is the node's silence.
        delivery.allow(Infinity);
        yield decoder.decode(piece as Uint8Array, { stream: true });
        delivery.allow(maxSilence);
      }
    } catch (error) {
      throw new NoAnswer(`no response (${describeError(delivery.abortReason ?? error)})`, true);
    } finally {
      this.endDelivery(delivery);
    }
  }

  private endDelivery(delivery: Delivery): void {
    delivery.end();
    this.waits.delete(delivery);
  }

  /**
   * Aborts a waiting request if the node stops answering `/healthz`. A node that hangs keeps its connections open, so
   * the request would not fail soon by itself.
   */
  private startHealthChecks(wait: Delivery): void {
    this.waits.add(wait);
    if (this.isCheckingHealth) return;
    this.isCheckingHealth = true;
    const check = (): void => {
      const waits = [...this.waits];
      this.isCheckingHealth = waits.length > 0;
      if (!this.isCheckingHealth) return;
      const began = now();
      void this.request({ ...HEALTH_CHECK, limit: HEALTH_CHECK_INTERVAL + this.slack.value })
        .catch(() => {
          for (const each of waits) if (this.waits.has(each)) each.abort(new Error("the node is unresponsive"));
        })
        .then(() => {
          this.slack.record(now() - began);
          inBackground(HEALTH_CHECK_INTERVAL, check);
        });
    };
    inBackground(HEALTH_CHECK_INTERVAL, check);
  }
}

/** One request to one node. It is aborted when its time is up, or when the caller's signal is aborted. */
class Delivery {
  /** Whether the request has had a connection, so that the node may have received it. */
  isConnected = false;
  abortReason: Error | undefined;
  abortRequest: ((reason: Error) => void) | undefined;
  /** Fires if an acquire that may wait has no prompt response. */
  queuedTimer: NodeJS.Timeout | undefined;
  private timer: NodeJS.Timeout | undefined;
  private readonly cancel = (): void => {
    this.abort(new DOMException("it was aborted", "AbortError"));
  };

  constructor(
    private readonly caller: AbortSignal | undefined,
    private readonly isBackground = false,
  ) {
    caller?.addEventListener("abort", this.cancel);
    if (caller?.aborted) this.cancel();
  }

  /** Replaces the time limit. */
  allow(milliseconds: number): void {
    const { setTimeout, clearTimeout, setImmediate } = timers();
    clearTimeout(this.timer);
    this.timer = undefined;
    if (milliseconds === Infinity || this.abortReason) return;
    const timer = setTimeout(() => {
      // Let Node.js read pending data first. If the event loop was blocked, the answer may have arrived already.
      setImmediate(() => {
        if (this.timer === timer) this.abort(new Error("timed out"));
      });
    }, milliseconds);
    this.timer = this.isBackground ? timer.unref() : timer;
  }

  abort(reason: Error): void {
    if (this.abortReason) return;
    this.abortReason = reason;
    this.abortRequest?.(reason);
  }

  end(): void {
    this.allow(Infinity);
    timers().clearTimeout(this.queuedTimer);
    this.caller?.removeEventListener("abort", this.cancel);
  }
}

/** Reads a whole body. It uses events, because an async iterator costs many promises for each request. */
function readText(body: Readable): Promise<string> {
  return new Promise((resolve, reject) => {
    let text = "";
    body.setEncoding("utf8").on("data", (piece: string) => {
      text += piece;
      if (text.length > MAX_ANSWER_LENGTH) body.destroy(new Error("it is too long"));
    });
    finished(body, (error) => {
      if (error) reject(error);
      else resolve(text.replace(/^\ufeff/, ""));
    });
  });
}

/** Returns an empty object for any text but a JSON object, such as the error page of a proxy. */
function parseObject(text: string): Json {
  try {
    const value: unknown = JSON.parse(text);
    return typeof value === "object" && value !== null ? (value as Json) : {};
  } catch {
    return {};
  }
}

function toNoAnswer(error: unknown, isConnected: boolean): NoAnswer {
  const reason = describeError(error);
  if (error instanceof OutdatedAuthorities) return new NoAnswer(`cannot connect (${reason})`, false);
  if (isCertificateError(error)) {
    // Node.js checks the certificate before it sends anything.
    const advice = "name the CA that issued the node's certificate with `ca`";
    return Object.assign(new NoAnswer(`cannot connect (${reason}; ${advice})`, false, true), { isRejected: true });
  }
  const failure = isConnected
    ? new NoAnswer(`no response (${reason})`, true)
    : new NoAnswer(`cannot connect (${reason})`, false, error instanceof TunnelRefused && error.status === 407);
  failure.isRejected = wantsCertificate(error);
  return failure;
}

function wantsCertificate(error: unknown): boolean {
  return /alert (.*certificate|unknown ca)/.test((error as Error).message);
}

function describeError(error: unknown): string {
  const { message, code } = error as NodeJS.ErrnoException;
  if (message.includes("wrong version number")) return "the node serves http, not https";
  if (wantsCertificate(error)) return "it requires a valid client certificate: set `certificate` and `key`";
  // If several addresses failed, Node.js reports an `AggregateError` without a message.
  return message || (code ?? "unknown error");
}
