/** Sends requests to one node, and remembers the node's failures. Nothing here retries. */

import http from "node:http";
import https from "node:https";
import type { LookupFunction } from "node:net";
import type { ConnectionOptions } from "node:tls";

import { now } from "./clock.js";
import { Connection } from "./connection.js";
import type { RefusedError } from "./errors.js";
import type { Question } from "./question.js";
import type { Endpoint } from "./settings.js";

export type Json = Record<string, unknown>;

/** How long a node may take to accept a connection. All times are in milliseconds. */
const CONNECT_TIMEOUT = 1000;
/**
 * While requests wait at a node, the client checks this often that the node is alive. The node must answer within the
 * same time.
 */
const HEALTH_CHECK_INTERVAL = 1000;
/** For how long the client prefers other nodes after a node has failed. The time grows with each failure. */
const MIN_AVOID_TIME = 500;
const MAX_AVOID_TIME = 5000;
/** How many idle connections to one node stay open for later requests. */
const MAX_IDLE_CONNECTIONS = 32;

/** An attempt failed: the node gave no answer, or an answer that is not final. */
export class NoAnswer extends Error {
  /** How long the node asked the client to wait before the next attempt. */
  pause = 0;
  /** Set if the node rejected the access token. The node may accept it later. */
  refusal: RefusedError | undefined;

  constructor(
    reason: string,
    /** Whether the node may have received the request. */
    readonly maybeArrived: boolean,
    /** Whether retries are useless, because the client did not accept the node's certificate. */
    readonly isPermanent = false,
  ) {
    super(reason);
  }
}

export interface Request {
  readonly path: string;
  /** The body as JSON. A request with a body is a POST. */
  readonly body?: string | undefined;
  /** Additional header lines. Each ends with `\r\n`. */
  readonly headers?: string;
  /** How long the node may take to answer, after the connection is open. */
  readonly limit: number;
  /** Whether the request waits in a queue of the cluster. */
  readonly isWait?: boolean;
  /** After a reply that does not answer this question, the connection is closed. */
  readonly question?: Question;
  readonly signal?: AbortSignal | undefined;
}

/** One node: its address, its recent failures, and the connections to it. */
export class Node {
  /** Until this time, the client avoids this node: it asks all other nodes first. */
  avoidUntil = 0;
  /** Why the last request has failed. */
  failure: NoAnswer | undefined;
  private failures = 0;
  private failedAt = -Infinity;
  private readonly idle: Connection[] = [];
  /** The connections of the requests that wait for a lock at this node. */
  private readonly waits = new Set<Connection>();
  private healthTimer: NodeJS.Timeout | undefined;
  private readonly headers: string;

  constructor(
    readonly endpoint: Endpoint,
    private readonly secure: ConnectionOptions | undefined,
    private readonly lookup: LookupFunction,
  ) {
    this.headers = `host: ${endpoint.authority}\r\nuser-agent: palisade-typescript\r\n`;
  }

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

  /** If the node has failed before, only this attempt tests whether it works again. Meanwhile, other calls avoid it. */
  beginAttempt(): void {
    if (this.failures > 0) this.avoidFor(2 * CONNECT_TIMEOUT);
  }

  /** Sends a request and reads the whole answer. */
  async request(request: Request): Promise<{ status: number; reply: Json }> {
    const { path, body, headers, limit, isWait, question, signal } = request;
    let connection = this.idle.pop();
    while (connection && !connection.isOpen) connection = this.idle.pop();
    const current = connection ?? (await this.connect(Math.min(limit, CONNECT_TIMEOUT)));
    const stop = (): void => {
      current.close();
    };
    signal?.addEventListener("abort", stop);
    if (signal?.aborted) stop();
    if (isWait) this.startHealthChecks(current);
    try {
      // `palisade-timeout-ms` makes the node answer shortly before the client would close the connection.
      const common = `${this.headers}${headers ?? ""}palisade-timeout-ms: ${Math.max(Math.floor(limit * 0.9), 1)}\r\n`;
      const content = `content-type: application/json\r\ncontent-length: ${Buffer.byteLength(body ?? "")}\r\n`;
      const answer = await current.send(
        body === undefined
          ? `GET ${path} HTTP/1.1\r\n${common}\r\n`
          : `POST ${path} HTTP/1.1\r\n${common}${content}\r\n${body}`,
        limit,
      );
      const reply = parseObject(answer.body);
      const isAnswer = question?.isAnsweredBy(reply) ?? true;
      if (isAnswer && this.idle.length < MAX_IDLE_CONNECTIONS) this.idle.push(current);
      else current.close();
      const isFromPalisade = "position" in reply || "code" in reply || "granted" in reply;
      if (!isAnswer && isFromPalisade) throw new Error("the reply belongs to another request");
      return { status: answer.status, reply };
    } catch (error) {
      throw new NoAnswer(`no answer (${describeError(error)})`, true);
    } finally {
      this.waits.delete(current);
      signal?.removeEventListener("abort", stop);
    }
  }

  /** Opens a stream on a connection of its own. */
  open(
    path: string,
    headers: http.OutgoingHttpHeaders,
    signal: AbortSignal | undefined,
  ): Promise<http.IncomingMessage> {
    const { url, isHttps } = this.endpoint;
    return new Promise((resolve, reject) => {
      const options = { ...this.secure, agent: false, lookup: this.lookup, headers, signal, timeout: CONNECT_TIMEOUT };
      const request = (isHttps ? https : http).get(url + path, options, resolve);
      request.on("timeout", () => request.destroy(new Error("it took too long")));
      request.on("error", (error) => {
        reject(new NoAnswer(describeError(error), false));
      });
    });
  }

  /** Closes the idle connections. */
  close(): void {
    for (const connection of this.idle.splice(0)) connection.close();
  }

  private async connect(limit: number): Promise<Connection> {
    try {
      return await Connection.open(this.endpoint.host, this.endpoint.port, this.secure, limit, this.lookup);
    } catch (error) {
      const { code = "" } = error as NodeJS.ErrnoException;
      const isDistrusted = /^(?!ERR_SSL).*(CERT|SIGNATURE)/.test(code);
      const advice = isDistrusted ? "; name the CA that issued the node's certificate with `ca`" : "";
      throw new NoAnswer(`cannot connect (${describeError(error)}${advice})`, false, isDistrusted);
    }
  }

  /**
   * Closes the connection of a waiting request if the node stops answering `/healthz`. A node that hangs keeps its
   * connections open, so the request would not fail soon by itself.
   */
  private startHealthChecks(connection: Connection): void {
    this.waits.add(connection);
    this.healthTimer ??= setInterval(() => {
      const waits = [...this.waits];
      if (waits.length === 0) {
        clearInterval(this.healthTimer);
        this.healthTimer = undefined;
        return;
      }
      this.request({ path: "/healthz", limit: HEALTH_CHECK_INTERVAL }).catch(() => {
        for (const each of waits) each.close(new Error("the node gives no sign of life"));
      });
    }, HEALTH_CHECK_INTERVAL).unref();
  }
}

/** Parses a JSON object. Returns an empty object for any other text, such as the error page of a proxy. */
export function parseObject(text: string): Json {
  try {
    const value: unknown = JSON.parse(text);
    return typeof value === "object" && value !== null ? (value as Json) : {};
  } catch {
    return {};
  }
}

function describeError(error: unknown): string {
  const { message, code } = error as NodeJS.ErrnoException;
  if (message.includes("wrong version number")) return "the node serves http, not https";
  // If several addresses failed, Node.js reports an `AggregateError` without a message.
  return message || (code ?? "unknown error");
}
