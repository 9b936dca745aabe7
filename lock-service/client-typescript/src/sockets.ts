/**
 * Resets connections. After an ordinary close, the kernel still sends a request whose packet was lost, so the node could
 * execute it after a newer one.
 */

import https from "node:https";
import net from "node:net";
import type { Duplex } from "node:stream";

/** The TCP socket under each TLS socket of a `TlsAgent`. */
const tcpSockets = new WeakMap<Duplex, net.Socket>();

/** Ends the connection with a TCP reset. Where that is impossible, closes it. */
export function reset(socket: net.Socket): void {
  try {
    // Node.js cannot reset a socket that is still connecting, or has begun to close.
    if (socket.readyState === "open") (tcpSockets.get(socket) ?? socket).resetAndDestroy();
  } catch {
    // It is a TLS socket of the program's own agent, or the runtime is not Node.js.
  }
  socket.destroy();
}

export interface OpeningOptions extends https.RequestOptions {
  /** Gets the socket that a `TlsAgent` begins to open. The request itself gets a socket only when it is ready. */
  readonly onOpening?: (socket: net.Socket) => void;
}

/** An agent for https that opens the TCP sockets itself, because Node.js cannot reset a TLS socket. */
export class TlsAgent extends https.Agent {
  override createConnection(options: OpeningOptions, done: (error: Error | null, socket: Duplex) => void): null {
    this.open(options).then(done.bind(undefined, null), done as (error: unknown) => void);
    return null;
  }

  private open(options: OpeningOptions): Promise<Duplex> {
    return new Promise((resolve, reject: (error: unknown) => void) => {
      const { host, port, lookup } = options;
      const tcp = net.connect({ host: host as string, port: Number(port), lookup, noDelay: true }).on("error", reject);
      options.onOpening?.(tcp);
      // TLS must wait for the connection: if the host has several addresses, Node.js replaces the socket's handle.
      tcp.once("connect", () => {
        try {
          const socket = this.startTls(tcp, options).on("error", reject);
          socket.once("secureConnect", resolve.bind(undefined, socket));
        } catch (error) {
          tcp.destroy(error as Error);
        }
      });
    });
  }

  protected startTls(tcp: net.Socket, options: https.RequestOptions): Duplex {
    // The base class resumes TLS sessions.
    const socket = super.createConnection({ ...options, socket: tcp } as https.RequestOptions) as Duplex;
    tcpSockets.set(socket, tcp);
    return socket;
  }
}
