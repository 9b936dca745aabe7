/** Sends requests to one node, and remembers how it does. Nothing here retries. */

import http from "node:http";
import https from "node:https";
import type { ConnectionOptions } from "node:tls";

import { now } from "./clock.js";
import { Connection } from "./connection.js";
import type { RefusedError } from "./errors.js";
import type { Endpoint } from "./settings.js";

export type Json = Record<string, unknown>;

/** How long a node may take to accept a connection. All times are in milliseconds. */
const LONGEST_CONNECT = 1000;
/** How often a node at which somebody waits must give a sign of life. */
const SIGN_OF_LIFE = 1000;
/** For how long the client prefers other nodes after a node has failed. The time grows with each failure. */
const SHORTEST_REST = 500;
const LONGEST_REST = 5000;
/** Connections to one node that stay open for the next requests. */
const MAX_IDLE = 32;

/** The node gave no answer that counts. */
export class NoAnswer extends Error {
  /** For how long the node asks to be left alone. */
  pause = 0;
  /** The node rejects our access token, perhaps only for now. */
  refusal: RefusedError | undefined;

  constructor(
    reason: string,
    /** Whether the node may have received the request. */
    readonly maybeArrived: boolean,
    /** Whether no repeat helps, because the node's certificate was not accepted. */
    readonly isForGood = false,
  ) {
    super(reason);
  }
}

export interface Request {
  readonly path: string;
  /** JSON, which makes it a POST. */
  readonly body?: string | undefined;
  /** Complete lines of a header, with their ends. */
  readonly headers?: string;
  /** How long the node may take, once it is connected. */
  readonly limit: number;
  /** Whether the request waits in a queue of the cluster. */
  readonly isWait?: boolean;
  readonly signal?: AbortSignal | undefined;
}

/** Where a node is, how it does, and the connections to it. */
export class Node {
  /** Until then, the client asks this node after all others. */
  restsUntil = 0;
  /** Why the last request has failed. */
  failure: NoAnswer | undefined;
  private failures = 0;
  private failedAt = -Infinity;
  private readonly idle: Connection[] = [];
  /** Those of requests that wait in queues. */
  private readonly waits = new Set<Connection>();
  private waitTimer: NodeJS.Timeout | undefined;
  private readonly headers: string;

  constructor(
    readonly endpoint: Endpoint,
    private readonly secure: ConnectionOptions | undefined,
  ) {
    this.headers = `host: ${endpoint.authority}\r\nuser-agent: palisade-typescript\r\n`;
  }

  succeed(): void {
    this.failures = this.restsUntil = 0;
    this.failure = undefined;
  }

  /** After a request that was sent at this time. */
  fail(sent: number, failure: NoAnswer): void {
    this.failure = failure;
    if (sent < this.failedAt) return; // Many have failed together.
    this.failedAt = now();
    this.rest(Math.min(SHORTEST_REST * 2 ** this.failures, LONGEST_REST));
    this.failures += 1;
  }

  rest(milliseconds: number): void {
    this.restsUntil = Math.max(this.restsUntil, now() + milliseconds);
  }

  /** One call finds out whether a failed node is back. Meanwhile, others ask other nodes. */
  beginAttempt(): void {
    if (this.failures > 0) this.rest(2 * LONGEST_CONNECT);
  }

  /** Sends a request and reads the whole answer. */
  async request({ path, body, headers, limit, isWait, signal }: Request): Promise<{ status: number; reply: Json }> {
    let connection = this.idle.pop();
    while (connection && !connection.isOpen) connection = this.idle.pop();
    const current = connection ?? (await this.connect(Math.min(limit, LONGEST_CONNECT)));
    const stop = (): void => {
      current.close();
    };
    signal?.addEventListener("abort", stop);
    if (signal?.aborted) stop();
    if (isWait) this.expectSignsOfLife(current);
    try {
      // The node answers shortly before we hang up.
      const common = `${this.headers}${headers ?? ""}palisade-timeout-ms: ${Math.max(Math.floor(limit * 0.9), 1)}\r\n`;
      const content = `content-type: application/json\r\ncontent-length: ${Buffer.byteLength(body ?? "")}\r\n`;
      const answer = await current.send(
        body === undefined
          ? `GET ${path} HTTP/1.1\r\n${common}\r\n`
          : `POST ${path} HTTP/1.1\r\n${common}${content}\r\n${body}`,
        limit,
      );
      if (this.idle.length < MAX_IDLE) this.idle.push(current);
      else current.close();
      return { status: answer.status, reply: parseObject(answer.body) };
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
      const options = { ...this.secure, agent: false, headers, signal, timeout: LONGEST_CONNECT };
      const request = (isHttps ? https : http).get(url + path, options, resolve);
      request.on("timeout", () => request.destroy(new Error("it took too long")));
      request.on("error", (error) => {
        reject(new NoAnswer(describeError(error), false));
      });
    });
  }

  /** Closes the connections that nobody uses. */
  close(): void {
    for (const connection of this.idle.splice(0)) connection.close();
  }

  private async connect(limit: number): Promise<Connection> {
    try {
      return await Connection.open(this.endpoint.host, this.endpoint.port, this.secure, limit);
    } catch (error) {
      const { code = "" } = error as NodeJS.ErrnoException;
      const isDistrusted = /^(?!ERR_SSL).*(CERT|SIGNATURE)/.test(code);
      const advice = isDistrusted ? "; name the CA that issued the node's certificate with `ca`" : "";
      throw new NoAnswer(`cannot connect (${describeError(error)}${advice})`, false, isDistrusted);
    }
  }

  /** Ends a waiting request if the node hangs, because such a node keeps its connections open. */
  private expectSignsOfLife(connection: Connection): void {
    this.waits.add(connection);
    this.waitTimer ??= setInterval(() => {
      const waits = [...this.waits];
      if (waits.length === 0) {
        clearInterval(this.waitTimer);
        this.waitTimer = undefined;
        return;
      }
      this.request({ path: "/healthz", limit: SIGN_OF_LIFE }).catch(() => {
        for (const each of waits) each.close(new Error("the node gives no sign of life"));
      });
    }, SIGN_OF_LIFE).unref();
  }
}

/** Returns an empty object for anything else, such as the page of a proxy. */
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
