import { setMaxListeners } from "node:events";

import { inBackground, now } from "./clock.js";
import type { Node } from "./node.js";

/** A program that takes one lock and ends gets fewer answers, and so opens no further connections. */
const ANSWERS_BEFORE_SEARCH = 3;
/** The shortest time between two searches, in milliseconds. */
const MIN_INTERVAL = 1000;

/** If followers answer the client's calls, asks the other nodes whether they lead. Responses name no addresses. */
export class LeaderSearch {
  private answers = 0;
  private searchedAt = -Infinity;
  private running: AbortController | undefined;

  constructor(private readonly nodes: readonly Node[]) {}

  countAnswerOf(follower: Node): void {
    this.answers += 1;
    if (this.answers < ANSWERS_BEFORE_SEARCH || now() < this.searchedAt + MIN_INTERVAL) return;
    this.answers = 0;
    this.searchedAt = now();
    this.stop();
    const { signal } = (this.running = new AbortController());
    setMaxListeners(0, signal);
    inBackground(0, () => {
      for (const node of this.nodes) if (node !== follower) node.askWhetherLeading(signal);
    });
  }

  /** Aborts the requests of the last search. */
  stop(): void {
    this.running?.abort();
  }
}
