/** Streams the events of locks, and reconnects when necessary. Each event comes once, in order. */

import { setMaxListeners } from "node:events";

import { now, sleep } from "./clock.js";
import type { Cluster } from "./cluster.js";
import { RefusedError, UnavailableError, type Problem } from "./errors.js";
import type { LockEvent } from "./types.js";

const MAX_PAUSE = 5000;
const MAX_LINE_LENGTH = 16 * 1024 * 1024;

/** Yields the events. If the connection is lost, reconnects and continues after the last event that it received. */
export async function* watch(
  cluster: Cluster,
  query: URLSearchParams,
  signal: AbortSignal | undefined,
): AsyncGenerator<LockEvent, never, undefined> {
  if (signal) setMaxListeners(0, signal);
  const { closing } = cluster;
  let failures = 0;
  for (;;) {
    signal?.throwIfAborted();
    try {
      for await (const { id, type, data } of messages(cluster.events(query, signal))) {
        if (id !== undefined) query.set("after", id);
        if (type === "problem") {
          const problem = data as Problem;
          if (problem.code === "unauthenticated") break; // The access token may have been replaced.
          throw new RefusedError(problem);
        }
        failures = 0;
        cluster.recordResponse();
        if (type !== "heartbeat") yield data as LockEvent;
      }
    } catch (error) {
      if (error instanceof RefusedError) throw error;
    }
    signal?.throwIfAborted();
    cluster.recordOutage(now());
    if (cluster.hasClosed(closing))
      throw new UnavailableError("the watch has lost its connection after `close`", false);
    failures += 1;
    const pause = Math.random() * Math.min(50 * 2 ** failures, MAX_PAUSE);
    await sleep(pause, signal);
  }
}

interface Message {
  readonly id: string | undefined;
  readonly type: string | undefined;
  readonly data: unknown;
}

/** Parses the response as server-sent events. */
async function* messages(response: AsyncIterable<string>): AsyncGenerator<Message, void, undefined> {
  let fields = new Map<string, string>();
  for await (const line of lines(response)) {
    const [, name, value] = /^([^:]+): ?(.*)$/.exec(line) ?? [];
    if (name !== undefined && value !== undefined) {
      fields.set(name, value);
    } else if (line === "") {
      const data = fields.get("data");
      if (data !== undefined) yield { id: fields.get("id"), type: fields.get("event"), data: JSON.parse(data) };
      fields = new Map();
    }
  }
}

async function* lines(response: AsyncIterable<string>): AsyncGenerator<string, void, undefined> {
  let rest = "";
  // Leaving this loop closes the connection.
  for await (const piece of response) {
    const complete = (rest + piece).split("\n");
    rest = complete.pop() ?? "";
    if (rest.length > MAX_LINE_LENGTH) throw new Error("an event is too long");
    for (const line of complete) yield line.replace(/\r$/, "");
  }
}
