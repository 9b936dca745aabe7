import { now, waitAtMost } from "./clock.js";

/**
 * How many short requests a client sends at the same time. Further requests wait for their turn, so that hundreds of
 * tasks need few connections. Renewals, and acquires that are or seem to be queued, do not count.
 */
const PARALLEL_REQUESTS = 32;

/** Lets `PARALLEL_REQUESTS` requests run, and gives the next turn to the one that has waited longest. */
export class Turns {
  /** When the cluster last served a request that had one of these turns. */
  servedAt = -Infinity;
  private running = 0;
  private readonly waiting: (() => void)[] = [];

  async take(): Promise<void> {
    if (this.running < PARALLEL_REQUESTS) this.running += 1;
    else await new Promise<void>((resolve) => this.waiting.push(resolve));
  }

  give(): void {
    const next = this.waiting.shift();
    if (next) next();
    else this.running -= 1;
  }

  /**
   * Waits for `work`, and returns whether it has settled. Gives up at the time `until`, or when no request has been
   * served for `patience` milliseconds.
   */
  async waitWhileServed(work: Promise<unknown>, patience: number, until = Infinity): Promise<boolean> {
    const began = now();
    for (;;) {
      const left = Math.min(Math.max(began, this.servedAt) + patience, until) - now();
      if (left <= 0) return false;
      if (await waitAtMost(left, work)) return true;
    }
  }
}
