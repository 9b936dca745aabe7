/** Checks the options that say how to reach the nodes, and creates the nodes. */

import http from "node:http";

import { toEndpoint, type Address } from "./endpoints.js";
import { warn } from "./log.js";
import { createLookup } from "./names.js";
import { Node, Slack } from "./node.js";
import { parseProxy } from "./proxy.js";
import { readClientCertificate, type Authorities } from "./settings.js";
import { HttpTransport, type Transport } from "./transport.js";
import type { ConnectionOptions } from "./types.js";

/** The key under which the fake cluster passes its transport in the client's options. */
export const FAKE_TRANSPORT = Symbol("transport");

const RESERVED_HEADERS = [
  ...["host", "content-length", "content-type", "transfer-encoding", "connection", "accept-encoding"],
  "palisade-timeout-ms",
  "palisade-nonce",
];

/** `ca` has the CAs to trust, which may come from the environment. `saved` are the addresses of the saved login. */
export function createNodes(
  addresses: readonly Address[],
  options: ConnectionOptions & { readonly [FAKE_TRANSPORT]?: Transport },
  { ca, saved }: { readonly ca: Authorities | undefined; readonly saved: readonly Address[] },
  hasToken: boolean,
): Node[] {
  const agent = checkAgent(options);
  const proxy = options.proxy === undefined ? undefined : parseProxy(options.proxy);
  const secure = {
    // Trust every certificate in `ca`, even if it is the certificate of a node and not of a CA. Trust no others, even
    // if the process has NODE_TLS_REJECT_UNAUTHORIZED=0 for the sake of another server.
    ...(ca === undefined ? {} : { allowPartialTrustChain: true, rejectUnauthorized: true }),
    ...readClientCertificate(options.certificate, options.key),
  };
  const lookup = createLookup((proxy ? [proxy] : addresses).map(({ host }) => host));
  const headers = parseHeaders(options.headers ?? {}, hasToken);
  const pathPrefix = parsePathPrefix(options.pathPrefix ?? "");
  const slack = new Slack();
  const hasCredentials = hasToken || "authorization" in headers;
  return addresses.map((address) => {
    const endpoint = toEndpoint(address, { hasCa: ca !== undefined, hasCredentials, hasProxy: !!proxy, saved });
    const transport = options[FAKE_TRANSPORT] ?? new HttpTransport(endpoint, { agent, proxy, secure, ca, lookup });
    return new Node(endpoint, transport, pathPrefix, headers, slack);
  });
}

function checkAgent(options: ConnectionOptions): http.Agent | undefined {
  const agent = options.agent as http.Agent | undefined;
  if (agent === undefined) return undefined;
  const other = (["ca", "certificate", "key", "proxy"] as const).find((name) => options[name] !== undefined);
  if (other) throw new TypeError(`give either \`agent\` or \`${other}\`: your agent opens the connections`);
  const given: unknown = agent;
  if (typeof given !== "object" || given === null || !("addRequest" in given)) {
    throw new TypeError("`agent` must be an Agent of node:http or node:https; a dispatcher of undici does not work");
  }
  if (Math.min(agent.maxSockets, agent.maxTotalSockets) < Infinity) {
    warn("`agent` limits its sockets. Each wait for a lock needs one, so waits can block renewals and cause losses");
  }
  return agent;
}

/** Checks the program's headers, and returns the headers that every request has. No error shows a value. */
function parseHeaders(given: Readonly<Record<string, string>>, hasToken: boolean): Record<string, string> {
  if (typeof given !== "object" || Symbol.iterator in given) {
    throw new TypeError("`headers` must be a plain object with names and values");
  }
  const headers: Record<string, string> = { "user-agent": "palisade-typescript/0.8.0" };
  for (const [name, value] of Object.entries<unknown>(given)) {
    try {
      http.validateHeaderName(name);
    } catch {
      // Do not quote the name. It may be a whole header line, with a secret.
      throw new TypeError("`headers`: a name is empty, or has a character such as a colon or a space");
    }
    const lowerCase = name.toLowerCase();
    if (RESERVED_HEADERS.includes(lowerCase)) throw new TypeError(`\`headers\`: the client sets ${name} itself`);
    if (lowerCase === "authorization" && hasToken) {
      throw new TypeError("`headers`: the client needs Authorization for the access token");
    }
    if (typeof value !== "string" || /[^\t -~]/.test(value)) {
      throw new TypeError(`\`headers\`: the value of ${name} must be a string of printable ASCII`);
    }
    headers[lowerCase] = value;
  }
  return headers;
}

/** Returns the prefix with a slash before it, and none after it. */
function parsePathPrefix(text: string): string {
  if (text === "" || text === "/") return "";
  const segments = text.replace(/^\/|\/$/g, "").split("/");
  if (segments.some((segment) => /^(\.|%2e){0,2}$|[?#\s\p{Cc}]|%(?![\da-f]{2})/iu.test(segment))) {
    throw new TypeError(
      '`pathPrefix` must be a path such as /locks, without "?", "#", spaces, control characters, a stray "%", or ' +
        'segments that are empty, "." or ".."',
    );
  }
  return `/${segments.join("/")}`.replace(/[^%]+/g, encodeURI);
}
