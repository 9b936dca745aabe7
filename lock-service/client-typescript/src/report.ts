/** Tells the observer and OpenTelemetry about waits and holds. */

import { now } from "./clock.js";
import type { Lock } from "./lock.js";
import { callSafely } from "./log.js";
import { loadOpenTelemetry, Spans } from "./spans.js";
import type { Observation, Observer } from "./types.js";

/** The report on one wait and its hold. It must not refer to the `Lock`, or a forgotten `Lock` is never collected. */
export class Report {
  private spans: Spans | undefined;
  private token: number | undefined;
  /** When the wait or the hold began. */
  private began = now();

  constructor(
    private readonly observer: Observer | undefined,
    private locks: readonly string[],
  ) {}

  /** Calls `wait` with the trace context for its requests. Reports the wait, and later the end of the hold. */
  async observeWait(given: string | undefined, wait: (traceparent?: string) => Promise<Lock>): Promise<Lock> {
    const api = await loadOpenTelemetry();
    this.spans = api && new Spans(api, this.locks);
    this.observe("waiting", this.began);
    let lock: Lock;
    try {
      lock = await (this.spans ? this.spans.run(given, wait) : wait(given));
    } catch (error) {
      this.observe("failed", now(), error);
      throw error;
    }
    this.token = lock.firstToken;
    this.locks = lock.names;
    this.observe("acquired", now());
    lock.whenEnded(this.observeEnd.bind(this));
    return lock;
  }

  private observeEnd(time: number, loss: Error | undefined): void {
    this.observe(loss ? "lost" : "released", time, loss);
  }

  private observe(kind: Observation["kind"], time: number, error?: unknown): void {
    if (!this.spans && !this.observer) return;
    const duration = Math.max(time - this.began, 0);
    const observation = { kind, locks: [...this.locks], token: this.token, duration, error };
    this.began = time;
    if (kind !== "waiting") void callSafely("OpenTelemetry", () => this.spans?.record(observation));
    if (this.observer) void callSafely("the observer", () => this.observer?.(observation));
  }
}
