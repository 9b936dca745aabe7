/** Sends HTTP requests to one node with `node:http` and `node:https`. Nothing here retries, or follows a redirect. */

import http from "node:http";
import https from "node:https";
import type { LookupFunction, Socket } from "node:net";
import { pipeline, type Readable } from "node:stream";
import tls from "node:tls";
import { createGunzip } from "node:zlib";

import type { Endpoint } from "./endpoints.js";
import { TunnelAgent, type HttpProxy } from "./proxy.js";
import type { Authorities } from "./settings.js";
import { reset, TlsAgent } from "./sockets.js";

/** Nothing limits the open connections: requests that wait for a lock would use up the limit, and block renewals. */
const POOL: http.AgentOptions = {
  keepAlive: true,
  maxFreeSockets: 32,
  // A proxy or a load balancer may close an idle connection after as little as 30 s.
  timeout: 25_000,
};

export interface HttpRequest {
  readonly path: string;
  readonly headers: Readonly<Record<string, string>>;
  /** A request with a body is a POST. */
  readonly body: string | undefined;
  /**
   * Takes the function that aborts the request and the body of its response, and resets the connection. An
   * `AbortSignal` for each request would cost more.
   */
  readonly onAbort: (abort: (reason: Error) => void) => void;
  /** Called when the request has a connection. Until then, the node has certainly received nothing. */
  readonly onConnected: () => void;
  /** Whether nobody waits for the answer. The request then does not keep the process alive, and may fail unnoticed. */
  readonly isBackground?: boolean | undefined;
}

export interface HttpResponse {
  readonly status: number;
  /** The header `palisade-leader`: "self" at the leader, and the leader's id at other nodes. */
  readonly leader?: string | undefined;
  /** The header `palisade-nonce`, which a node copies from the request, unless it is of 0.8.0. */
  readonly nonce?: string | undefined;
  readonly body: Readable;
  /** Resets the connection, even if the body has been read. */
  discard(): void;
}

/** The way to one node. The fake cluster has its own. */
export interface Transport {
  send(request: HttpRequest): Promise<HttpResponse>;
  closeIdle(): void;
  /** Called when the program gets the locks of a lease. With `lose`, a fake can take them away between renewals. */
  noteHeld?(secret: string, lose: () => void): void;
}

export interface ConnectionSettings {
  /** The program's own agent. It replaces all other settings. */
  readonly agent: http.Agent | undefined;
  readonly proxy: HttpProxy | undefined;
  readonly secure: tls.SecureContextOptions;
  readonly ca: Authorities | undefined;
  readonly lookup: LookupFunction;
}

/** A node's certificate was checked against CAs that are no longer current, so a retry may succeed. */
export class OutdatedAuthorities extends Error {
  constructor() {
    super("the CA file has just changed");
  }
}

/** Whether the client has rejected a node's certificate. */
export function isCertificateError(error: unknown): boolean {
  return /^(?!ERR_SSL).*(CERT|SIGNATURE)/.test(String((error as NodeJS.ErrnoException).code));
}

export class HttpTransport implements Transport {
  private readonly agent: http.Agent;

  constructor(
    private readonly endpoint: Endpoint,
    private readonly settings: ConnectionSettings,
  ) {
    const { agent, proxy, secure, lookup } = settings;
    if (agent) this.agent = agent;
    // Some proxies, such as tinyproxy, close each connection after one response without saying so. Tunnels stay open.
    else if (!endpoint.isHttps) this.agent = new http.Agent({ ...POOL, keepAlive: !proxy, lookup });
    else if (proxy) this.agent = new TunnelAgent(proxy, endpoint, { ...POOL, ...secure, lookup });
    else this.agent = new TlsAgent({ ...POOL, ...secure, lookup });
  }

  send({ path, headers, body, onAbort, onConnected, isBackground }: HttpRequest): Promise<HttpResponse> {
    return new Promise((resolve, reject) => {
      let opening: Socket | undefined;
      const onOpening = (socket: Socket): void => {
        if (isBackground) socket.unref();
        // A slow tunnel stays, because it can serve the next attempt.
        if (!this.settings.proxy) opening = socket;
      };
      const method = body === undefined ? "GET" : "POST";
      const authorities = this.settings.agent ? undefined : this.settings.ca;
      const ca = authorities?.pem;
      const options = { ...this.route(path, headers), method, agent: this.agent, onOpening, ...(ca && { ca }) };
      const request = (this.endpoint.isHttps ? https : http).request(options);
      let isCancelled = false;
      onAbort((reason) => {
        isCancelled = reason.name === "AbortError";
        // First, because a request reports a reset under TLS at once, and nothing while it waits for its agent.
        reject(reason);
        // A request that has ended counts as destroyed. Its socket may serve another request by now.
        if (!request.destroyed) {
          if (request.socket) reset(request.socket);
          else opening?.destroy(new Error("it was abandoned"));
        }
        // With an error as argument, a socket that is on its way back to the pool would emit it to nobody.
        request.destroy();
      });
      request.on("socket", (socket) => {
        if (isBackground) socket.unref();
        whenConnected(socket, onConnected);
      });
      request.on("response", (response) => {
        const { socket, statusCode = 0 } = response;
        const leader = response.headers["palisade-leader"] as string | undefined;
        const nonce = response.headers["palisade-nonce"] as string | undefined;
        const discard = reset.bind(undefined, socket);
        resolve({ status: statusCode, leader, nonce, body: decompress(response), discard });
      });
      request.on("error", (error) => {
        const isLeaderSearch = isBackground && method === "GET";
        // The other old connections are probably dead too, and each would cost an attempt.
        if (request.reusedSocket && !isCancelled && !isLeaderSearch) this.closeIdle();
        const isRejected = isCertificateError(error);
        if (isRejected) authorities?.reload();
        reject(isRejected && authorities?.pem !== ca ? new OutdatedAuthorities() : error);
      });
      request.end(body);
    });
  }

  closeIdle(): void {
    if (this.settings.agent) return;
    for (const socket of Object.values(this.agent.freeSockets).flat()) socket?.destroy();
  }

  /** A proxy gets a plain request with its whole URL. For https, the agent opens a tunnel instead. */
  private route(path: string, headers: HttpRequest["headers"]): http.RequestOptions {
    const { host, port, url, authority, isHttps } = this.endpoint;
    const { proxy } = this.settings;
    if (!proxy || isHttps) return { host, port, path, headers };
    const all = { ...headers, ...proxy.headers, host: authority };
    return { host: proxy.host, port: proxy.port, path: url + path, headers: all };
  }
}

function whenConnected(socket: Socket, then: () => void): void {
  if (socket.connecting) socket.once(socket instanceof tls.TLSSocket ? "secureConnect" : "connect", then);
  else then();
}

function decompress(response: http.IncomingMessage): Readable {
  if (response.headers["content-encoding"]?.toLowerCase() !== "gzip") return response;
  // `pipeline` passes each error on to the stream that it returns, so the reader gets it.
  return pipeline(response, createGunzip(), () => undefined);
}
