/** The OpenTelemetry spans of one wait and its hold. OpenTelemetry is optional. */

import type * as OpenTelemetry from "@opentelemetry/api";

import { LockHeldError } from "./errors.js";
import { log } from "./log.js";
import type { Observation } from "./types.js";

type Api = typeof OpenTelemetry;

let loading: Promise<Api | undefined> | undefined;

/** Returns the OpenTelemetry API if the program has it. */
export function loadOpenTelemetry(): Promise<Api | undefined> {
  loading ??= requireOrImport().catch((error: unknown) => {
    log("tracing is disabled: %s", error);
    return undefined;
  });
  return loading;
}

async function requireOrImport(): Promise<Api> {
  try {
    // eslint-disable-next-line @typescript-eslint/no-require-imports -- bundlers take this for an optional dependency
    return require("@opentelemetry/api") as Api;
  } catch {
    // An ESM bundle has no `require` for the packages that it leaves out. Bundlers do not follow a variable.
    const name = "@opentelemetry/api";
    return (await import(/* webpackIgnore: true */ name)) as Api;
  }
}

export class Spans {
  private readonly caller: OpenTelemetry.Context;
  /** The span of the wait, and later that of the hold. */
  private span: OpenTelemetry.Span;

  /** Starts the span of the wait. */
  constructor(
    private readonly api: Api,
    private locks: readonly string[],
  ) {
    this.caller = api.context.active();
    this.span = this.start("palisade.wait");
  }

  /** Runs `wait` inside the span of the wait, or inside the trace that the program has `given`. */
  run<T>(given: string | undefined, wait: (traceparent: string | undefined) => T): T {
    const { context, propagation, trace } = this.api;
    const inWait = trace.setSpan(this.caller, this.span);
    // Automatic instrumentation replaces the header, and continues the active trace.
    if (given) return context.with(propagation.extract(inWait, { traceparent: given }), () => wait(given));
    const own = this.span.spanContext();
    const header = `00-${own.traceId}-${own.spanId}-0${own.traceFlags & 1}`;
    return context.with(inWait, () => wait(trace.isSpanContextValid(own) ? header : undefined));
  }

  /** Ends the running span. After a grant, starts the span of the hold. */
  record({ kind, locks, token, error }: Observation): void {
    this.locks = locks;
    this.span.setAttributes({
      "palisade.locks": [...locks],
      "palisade.outcome": kind,
      "palisade.fencing_token": token,
    });
    // It is no defect if a lock is held, or if the program ends its wait.
    if (error instanceof Error && !(error instanceof LockHeldError) && error.name !== "AbortError") {
      this.span.setStatus({ code: this.api.SpanStatusCode.ERROR, message: error.message });
    }
    this.span.end();
    if (kind === "acquired") this.span = this.start("palisade.hold");
  }

  private start(name: string): OpenTelemetry.Span {
    const attributes = { "palisade.locks": [...this.locks] };
    return this.api.trace.getTracer("palisade-client").startSpan(name, { attributes }, this.caller);
  }
}
