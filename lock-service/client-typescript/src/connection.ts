import { once } from "node:events";
import net from "node:net";
import tls from "node:tls";

const MAX_ANSWER_BYTES = 16 * 1024 * 1024;
const EMPTY = Buffer.alloc(0);

export interface Answer {
  readonly status: number;
  readonly body: string;
}

/**
 * An HTTP/1.1 connection, for one request at a time. The client does not use `node:http` here, because acquiring and
 * releasing a lock would take twice the CPU time.
 */
export class Connection {
  private received = EMPTY;
  private end: ((answer: Answer | Error) => void) | undefined;

  private constructor(private readonly socket: net.Socket) {
    let failure = new Error("the connection was closed");
    socket.on("data", (data) => {
      this.received = this.received.length === 0 ? data : Buffer.concat([this.received, data]);
      if (this.received.length > MAX_ANSWER_BYTES) this.close(new Error("it is too long"));
      else this.parseAnswer(false);
    });
    socket.on("timeout", () => {
      const { end } = this;
      // Let Node.js read pending data first. If the event loop was blocked, the answer may have arrived already.
      setImmediate(() => {
        if (end && end === this.end) this.close(new Error("it took too long"));
      });
    });
    socket.on("error", (error) => (failure = error));
    socket.on("close", () => {
      this.parseAnswer(true);
      this.end?.(failure);
    });
  }

  /** Connects within `limit` milliseconds. Uses TLS if `secure` is given. */
  static async open(
    host: string,
    port: number,
    secure: tls.ConnectionOptions | undefined,
    limit: number,
    lookup: net.LookupFunction,
  ): Promise<Connection> {
    const address = { host, port, lookup, noDelay: true };
    const name = net.isIP(host) ? {} : { servername: host };
    const socket = secure ? tls.connect({ ...address, ...name, ...secure }) : net.connect(address);
    const timer = setTimeout(() => socket.destroy(new Error("it took too long")), limit);
    try {
      await once(socket, secure ? "secureConnect" : "connect");
      return new Connection(socket);
    } finally {
      clearTimeout(timer);
    }
  }

  get isOpen(): boolean {
    return this.socket.writable;
  }

  /** Sends a request and returns the answer. Fails if the node sends nothing for `limit` milliseconds. */
  send(request: string, limit: number): Promise<Answer> {
    return new Promise((resolve, reject) => {
      this.end = (answer) => {
        this.end = undefined;
        // An idle connection does not keep the process alive.
        this.socket.unref();
        if (answer instanceof Error) reject(answer);
        else resolve(answer);
      };
      this.socket.ref();
      if (this.socket.timeout !== limit) this.socket.setTimeout(limit);
      this.socket.write(request);
    });
  }

  close(reason?: Error): void {
    this.socket.destroy(reason);
  }

  /** Ends the request if its answer is complete. */
  private parseAnswer(isClosed: boolean): void {
    const headEnd = this.received.indexOf("\r\n\r\n");
    if (headEnd < 0) return;
    const head = this.received.toString("latin1", 0, headEnd).toLowerCase();
    const rest = this.received.subarray(headEnd + 4);
    if (head[9] === "1") {
      // A proxy may send interim responses first. They have no body.
      this.received = rest;
      this.parseAnswer(isClosed);
      return;
    }
    const length = Number(/\r\ncontent-length: *(\d+)/.exec(head)?.[1] ?? (isClosed ? rest.length : Infinity));
    const isChunked = head.includes("\r\ntransfer-encoding: chunked");
    const body = isChunked ? joinChunks(rest) : rest.length >= length ? rest : undefined;
    if (!body) return;
    this.received = EMPTY;
    if (head.includes("\r\nconnection: close")) this.close();
    this.end?.({ status: Number(head.slice(9, 12)), body: body.toString() });
  }
}

/** Returns the body, if all of its chunks have arrived. */
function joinChunks(text: Buffer): Buffer | undefined {
  const chunks: Buffer[] = [];
  for (let at = 0; ;) {
    const begin = text.indexOf("\r\n", at) + 2;
    const end = begin + parseInt(text.toString("latin1", at, begin), 16);
    // The last chunk is empty. Trailers can follow it.
    if (begin === end && text.includes("\r\n\r\n", begin - 2)) return Buffer.concat(chunks);
    if (begin < 2 || !(end + 2 < text.length)) return undefined;
    chunks.push(text.subarray(begin, end));
    at = end + 2;
  }
}
