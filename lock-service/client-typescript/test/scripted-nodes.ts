import { createHash } from "node:crypto";
import http from "node:http";
import type { AddressInfo } from "node:net";
import type { TestContext } from "node:test";

export type Json = Record<string, unknown>;

export interface Received {
  readonly node: number;
  readonly path: string;
  readonly body: Json;
  readonly headers: http.IncomingHttpHeaders;
}

export const LEASE = { ttl_ms: 15000, renew_after_ms: 5000 };
export const GRANT = { ...LEASE, granted: true };

let positions = 0;

/** Adds to an answer with a TTL the fields that a node derives from the request, unless the script has set them. */
function complete({ path, body }: Pick<Received, "path" | "body">, answer: Json): Json {
  if ("ttl_ms" in answer && "leases" in body) {
    const renewals = (body["leases"] as string[]).map((lease) => complete({ path, body: { lease } }, answer));
    const leases = renewals.map((renewal) => ({ lease_id: renewal["lease_id"], renewal }));
    return { leases, position: renewals[0]?.["position"] };
  }
  const lease = body["lease"] as string | undefined;
  if (!("ttl_ms" in answer) || lease === undefined) return answer;
  const locks = (body["locks"] ?? [{ name: "a" }]) as { name: string }[];
  const holds = locks.map(({ name }) => ({ lock: name, token: 7 }));
  const fields: Record<string, Json> = {
    "/v1/acquire": { lease, request_id: body["request_id"], locks: holds },
    "/v1/start": { lease, request_id: body["request_id"], locks: holds, attempt: 1 },
    "/v1/finish": { token: body["token"], result: body["result"] },
    "/v1/leases": { lease },
    "/v1/renew": { holds },
    "/v1/cancel": { result: "cancelled" },
    "/v1/leases/revoke": { was_live: true },
  };
  const lease_id = createHash("sha256").update(lease, "hex").digest("hex").slice(0, 32);
  return { lease_id, remaining_ms: answer["ttl_ms"], position: `${(positions += 1)}.0`, ...fields[path], ...answer };
}

/** Returns the status and the body for a request. `undefined` closes the connection without an answer. */
export type Script = (request: Received) => [number, unknown] | undefined | Promise<[number, unknown] | undefined>;

/** Nodes that follow a script. */
export class ScriptedNodes {
  readonly requests: Received[] = [];
  readonly urls: string[] = [];
  connections = 0;

  static async start(test: TestContext, count: number, script: Script): Promise<ScriptedNodes> {
    const nodes = new ScriptedNodes();
    for (let node = 0; node < count; node += 1) {
      const server = http.createServer((request, response) => void nodes.answer(node, request, response, script));
      // Only the client and the script close connections, however slow the machine is.
      server.keepAliveTimeout = 0;
      server.on("connection", () => (nodes.connections += 1));
      await new Promise<void>((resolve) => server.listen(0, "127.0.0.1", resolve));
      test.after(() => {
        server.closeAllConnections();
        server.close();
      });
      nodes.urls.push(`http://127.0.0.1:${(server.address() as AddressInfo).port}`);
    }
    return nodes;
  }

  to(path: string): Received[] {
    return this.requests.filter((request) => request.path === path);
  }

  private async answer(
    node: number,
    request: http.IncomingMessage,
    response: http.ServerResponse,
    script: Script,
  ): Promise<void> {
    let text = "";
    for await (const piece of request) text += String(piece);
    const received = {
      node,
      path: request.url ?? "",
      body: JSON.parse(text || "{}") as Json,
      headers: request.headers,
    };
    this.requests.push(received);
    const reply = await script(received);
    if (!reply) {
      request.socket.destroy();
      return;
    }
    response.statusCode = reply[0];
    response.end(typeof reply[1] === "string" ? reply[1] : JSON.stringify(complete(received, reply[1] as Json)));
  }
}
