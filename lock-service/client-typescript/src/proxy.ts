/**
 * Reaches nodes through an HTTP proxy. The `proxyEnv` option of Node.js's agents is not enough: it hides the TCP socket
 * of a tunnel, which we must reset to abandon a request, and unreference for a request in the background.
 */

import http from "node:http";
import type https from "node:https";
import type { Socket } from "node:net";
import type { Duplex } from "node:stream";

import type { Endpoint } from "./endpoints.js";
import { TlsAgent, type OpeningOptions } from "./sockets.js";

/** How many milliseconds a proxy may take to open a tunnel. The request that wanted it has given up by then. */
const TUNNEL_TIMEOUT = 2000;

export const PROXY_PASSWORD_HINT = "the proxy requires a valid user and password (HTTP 407); set them in `proxy`";

export interface HttpProxy {
  readonly host: string;
  readonly port: number;
  /** The headers that are only for the proxy. */
  readonly headers: Readonly<Record<string, string>>;
}

/** The proxy did not open a tunnel. */
export class TunnelRefused extends Error {
  constructor(readonly status: number) {
    super(status === 407 ? PROXY_PASSWORD_HINT : `the proxy refused CONNECT with HTTP ${status}`);
  }
}

export function parseProxy(text: string): HttpProxy {
  try {
    const { hostname, port, username, password } = new URL(text);
    if (/^http:\/\/[^/?#]+:[1-9]\d*\/?$/i.test(text)) {
      const user = Buffer.from(decodeURIComponent(`${username}:${password}`)).toString("base64");
      const headers = username || password ? { "proxy-authorization": `Basic ${user}` } : {};
      return { host: hostname.replace(/^\[|\]$/g, ""), port: Number(port || 80), headers };
    }
  } catch {
    // The error of `URL` would show the password.
  }
  throw new TypeError("`proxy` must be http://HOST:PORT or http://USER:PASSWORD@HOST:PORT");
}

/** An agent whose connections to one node go through the proxy, with CONNECT. */
export class TunnelAgent extends TlsAgent {
  constructor(
    private readonly proxy: HttpProxy,
    private readonly node: Endpoint,
    options: https.AgentOptions,
  ) {
    super(options);
  }

  override createConnection(options: OpeningOptions, done: (error: Error | null, socket: Duplex) => void): null {
    const fail = done as (error: Error) => void;
    const { host, port, headers } = this.proxy;
    const { authority } = this.node;
    const request = http.request({
      ...{ host, port, method: "CONNECT", path: authority, headers: { ...headers, host: authority } },
      ...{ agent: false, lookup: options.lookup, timeout: TUNNEL_TIMEOUT },
    });
    request.on("socket", (socket) => options.onOpening?.(socket));
    request.on("connect", ({ statusCode = 0 }, socket: Socket) => {
      if (statusCode >= 200 && statusCode < 300) {
        socket.setTimeout(0);
        done(null, this.startTls(socket, options));
      } else {
        socket.destroy();
        fail(new TunnelRefused(statusCode));
      }
    });
    request.on("timeout", () => request.destroy(new Error("timed out")));
    request.on("error", (error) => {
      fail(new Error(`the proxy failed: ${error.message}`));
    });
    request.end();
    return null;
  }
}
