/**
 * Finds unfinished work in what a function under a lock has returned, such as the promises of `items.map(async ...)`.
 * Only built-in types count: a library's finished response can also have a `then` or be iterable.
 */

import { ChildProcess } from "node:child_process";
import { EventEmitter } from "node:events";
import { IncomingMessage, OutgoingMessage } from "node:http";
import { Socket } from "node:net";
import { finished, isReadable, isWritable, Readable, Writable } from "node:stream";
import { types } from "node:util";
import { Worker } from "node:worker_threads";

import { hasOneOf } from "./arguments.js";
import { inBackground, timers } from "./clock.js";
import type { Failure } from "./jobs.js";
import type { Lock } from "./lock.js";
import { warn } from "./log.js";

/** Deeper collections are not searched, because a result may refer to all of a program's state. */
const MAX_DEPTH = 3;
/** A collection with fewer entries, such as a row, is cheaper to search again than to remember. */
const LARGE = 32;
/** Work that never ends keeps the lock, so a wait of this many milliseconds is reported. */
const WARN_AFTER = 5000;
const ITERATOR_HELPER: unknown = Object.getPrototypeOf([].values().drop(0));
const TIMER: unknown = Object.getPrototypeOf(createClearedTimer());

function createClearedTimer(): NodeJS.Timeout {
  const timer = timers().setTimeout(() => undefined);
  timers().clearTimeout(timer);
  return timer;
}

/** The promises of the client's own calls, each with its unchecked argument `names`. */
const lockCalls = new WeakMap<object, unknown>();

/**
 * Runs a call that acquires these locks. The work under one of them may return its promise, because the call does not
 * rely on that hold. Waiting for it would be a deadlock. But a job has not succeeded while the call is pending.
 */
export function asLockCall<T>(names: unknown, call: () => Promise<T>): Promise<T> {
  const promise = call();
  lockCalls.set(promise, names);
  return promise;
}

function isCallFor(lock: Lock, promise: object): boolean {
  const names = lockCalls.get(promise);
  const wanted = [hasOneOf(names) ? names.oneOf : names].flat() as (string | { name: string } | undefined)[];
  return lock.names.some((name) => wanted.some((each) => (typeof each === "string" ? each : each?.name) === name));
}

interface Unfinished {
  /** What it is, and what to write instead. */
  readonly advice: string;
  /** Cancels it if that is possible, and settles when it no longer runs. */
  readonly end: () => unknown;
}

/**
 * Returns the result of the work if it shows no unfinished work. Otherwise ends that work, and throws `TypeError`. In a
 * job, a part that has already failed is an error too.
 */
export async function checkFinished<T>(result: T, lock: Lock, isJob: boolean): Promise<T> {
  // Work that has released the lock itself does not rely on it.
  if (typeof result !== "object" || !(lock.held || lock.isLost)) return result;
  const parts = new Parts(lock, isJob);
  const unfinished = await parts.findUnfinished(result);
  if (unfinished[0]) {
    const problem = `${lock.name}: the work has returned ${unfinished[0].advice}`;
    await waitWhileHeld(lock, problem, parts.endAll(unfinished));
    throw new TypeError(problem, parts.failure && { cause: parts.failure.error });
  }
  if (isJob && parts.failure) throw parts.failure.error;
  if (isJob && parts.hasFailedChild)
    throw new TypeError(`${lock.name}: the work has returned a child process that has not succeeded`);
  // Looking at a promise marks it as handled, so Node.js no longer reports it.
  if (parts.failure) warn(`${lock.name}: the work has returned a rejected promise; check it, or await it`);
  return result;
}

/** After a loss, the work has only its stop time left. */
async function waitWhileHeld(lock: Lock, problem: string, ending: Promise<void>): Promise<void> {
  const { promise: timeIsUp, resolve } = Promise.withResolvers<undefined>();
  const pending = [inBackground(WARN_AFTER, warn.bind(undefined, `${problem}. The lock stays held until that ends`))];
  const onLoss = (): void => {
    pending.push(inBackground(lock.stopTime, resolve.bind(undefined, undefined)));
  };
  lock.signal.addEventListener("abort", onLoss);
  await Promise.race([ending, timeIsUp]);
  lock.signal.removeEventListener("abort", onLoss);
  for (const timer of pending) timers().clearTimeout(timer);
}

/** The parts of one result. */
class Parts {
  /** The first error of a part. */
  failure: Failure | undefined;
  hasFailedChild = false;
  /** Collections may contain themselves, and promises may resolve to them. */
  private readonly seen = new Set<object>();
  /** The prototypes of objects that cannot be work, such as dates or the rows of an ORM. */
  private readonly dataTypes = new Set<unknown>();

  constructor(
    private readonly lock: Lock,
    private readonly isJob: boolean,
  ) {}

  /** Also searches the values of promises that have been fulfilled. */
  async findUnfinished(value: unknown): Promise<Unfinished[]> {
    const found: object[] = [];
    this.collect(value, MAX_DEPTH, false, found);
    this.hasFailedChild ||= found.some((each) => each instanceof ChildProcess && each.exitCode !== 0);
    const promises = found.filter(types.isPromise).filter((each) => this.isJob || !isCallFor(this.lock, each));
    const inPromises = await Promise.all(promises.map((each) => this.searchPromise(each)));
    return [...found.flatMap((each) => describe(each) ?? []), ...inPromises.flat()];
  }

  /** Never rejects. What a part resolves to can be unfinished too. */
  async endAll(parts: readonly Unfinished[]): Promise<void> {
    const end = async (part: Unfinished): Promise<void> => {
      try {
        await this.endAll(await this.findUnfinished(await part.end()));
      } catch (error) {
        this.failure ??= { error };
      }
    };
    await Promise.all(parts.map(end));
  }

  private async searchPromise(promise: Promise<unknown>): Promise<Unfinished[]> {
    const pending = Symbol();
    try {
      // In a race, a promise that has settled wins against a later entry.
      const value = await Promise.race([promise, Promise.resolve(pending)]);
      if (value !== pending) return await this.findUnfinished(value);
      if (isCallFor(this.lock, promise))
        return [{ advice: "a call for its own lock: make it later", end: () => false }];
      return [{ advice: "a pending promise: await it, for example with `await Promise.all(...)`", end: () => promise }];
    } catch (error) {
      this.failure ??= { error };
      return [];
    }
  }

  /** In a plain object, only promises count: a finished response often has a stream as its body. */
  private collect(value: unknown, depth: number, isField: boolean, found: object[]): void {
    if (typeof value !== "object" || value === null || types.isProxy(value)) return;
    const prototype: unknown = Object.getPrototypeOf(value);
    if (this.dataTypes.has(prototype) || this.seen.has(value)) return;
    if (prototype === Object.prototype || prototype === null) {
      if (depth === 0) return;
      let count = 0;
      for (const key in value) {
        if (++count === LARGE) this.seen.add(value);
        this.collect(dataAt(value, key), depth - 1, true, found);
      }
    } else if (Array.isArray(value) || types.isSet(value) || types.isMap(value)) {
      if (depth === 0) return;
      const entries = entriesOf(value);
      const { length } = entries;
      if (length >= LARGE) this.seen.add(value);
      for (let index = 0; index < length; index += 1) this.collect(dataAt(entries, index), depth - 1, isField, found);
    } else if (!mayBeWork(value)) {
      this.dataTypes.add(prototype);
    } else if (!isField || types.isPromise(value)) {
      this.seen.add(value);
      found.push(value);
    }
  }
}

/** Calls no overridden methods, because they could start work. */
function entriesOf(collection: unknown[] | ReadonlySet<unknown> | ReadonlyMap<unknown, unknown>): unknown[] {
  if (Array.isArray(collection)) return collection;
  if (types.isSet(collection)) return [...(Set.prototype.values.call(collection) as Iterable<unknown>)];
  return [...Map.prototype.entries.call(collection)].flat();
}

/** `__lookupGetter__` is faster than `Object.getOwnPropertyDescriptor`, but TypeScript does not declare it. */
const findGetter = Reflect.get(Object.prototype, "__lookupGetter__") as (key: PropertyKey) => unknown;

/** Getters are not called, because they could start work. */
function dataAt(object: object, key: PropertyKey): unknown {
  return findGetter.call(object, key) ? undefined : (object as Record<PropertyKey, unknown>)[key];
}

/** Depends only on the type. It rules out most objects before `instanceof Writable` reads one of their fields. */
function mayBeWork(part: object): boolean {
  if (part instanceof EventEmitter || part instanceof ReadableStream || part instanceof WritableStream) return true;
  return types.isPromise(part) || isLazy(part) || isTimer(part);
}

function isTimer(part: object): part is NodeJS.Timeout & { readonly _destroyed?: boolean } {
  return Object.getPrototypeOf(part) === TIMER;
}

function isLazy(part: object): boolean {
  return types.isGeneratorObject(part) || Object.getPrototypeOf(part) === ITERATOR_HELPER;
}

/** Returns nothing if the part is no work, or has finished. */
function describe(part: object): Unfinished | undefined {
  if (isLazy(part)) {
    const advice = "a generator or a lazy iterator: consume it, for example with `await Array.fromAsync(...)`";
    return { advice, end: () => (part as Generator).return(undefined) };
  }
  // Node.js has no public way to tell whether a timer has fired.
  if (isTimer(part) && !part._destroyed) {
    return { advice: "a timer: await `setTimeout` of node:timers/promises", end: () => part.close() };
  }
  if (part instanceof ChildProcess && part.exitCode === null && part.signalCode === null) {
    return { advice: 'a running child process: write `await once(child, "exit")`', end: () => waitForChild(part) };
  }
  if (part instanceof Worker && part.threadId !== -1) {
    const end = () => part.threadId !== -1 && firstOf(part, "exit");
    return { advice: 'a running worker: write `await once(worker, "exit")`', end };
  }
  if (isOpenStream(part)) {
    const advice = "an open stream: write `await pipeline(...)`, or return `{ stream }` if it does not need the lock";
    return { advice, end: () => isOpenStream(part) && endStream(part) };
  }
  return undefined;
}

function waitForChild(child: ChildProcess): Promise<void> | undefined {
  if (child.exitCode !== null || child.signalCode !== null) return undefined;
  // The caller never gets the child, which would block on output that nobody reads.
  for (const output of [child.stdout, child.stderr]) if (output?.readableFlowing === null) output.resume();
  // If it could not be started, it only emits "close".
  return firstOf(child, "exit", "close");
}

type Stream = Readable | Writable | OutgoingMessage | ReadableStream | WritableStream;

/** These outlive the work, and a handler often returns one by accident, as in `() => response.end()`. */
function isConnection(part: object): part is Socket | OutgoingMessage {
  return (
    part instanceof Socket || part instanceof OutgoingMessage || part === process.stdout || part === process.stderr
  );
}

function isOpenStream(part: object): part is Stream {
  if (isConnection(part)) return !part.writableEnded && !part.destroyed && isPipedInto(part);
  // Like the `Response` of `fetch`, it is a result even if its body has not been read.
  if (part instanceof IncomingMessage && !part.readableFlowing) return false;
  if (part instanceof ReadableStream) return isReadable(part as never) === true;
  if (part instanceof WritableStream) return isWritable(part as never) === true;
  if (!(part instanceof Readable || part instanceof Writable) || part.destroyed || part.errored) return false;
  return (part instanceof Readable && part.readable) || (part instanceof Writable && !part.writableFinished);
}

/** Waits for a destination that is being written. Cancels other streams, which may be waiting for the caller. */
async function endStream(stream: Stream): Promise<void> {
  if (stream instanceof ReadableStream || stream instanceof WritableStream) {
    if (!stream.locked) return stream instanceof ReadableStream ? stream.cancel() : stream.abort();
    return new Promise((resolve) => finished(stream as never, resolve as () => void));
  }
  if (isConnection(stream) || (!(stream instanceof Readable) && isBeingWritten(stream))) return waitForWrites(stream);
  stream.destroy();
  await new Promise((resolve) => finished(stream, resolve));
}

function isBeingWritten(stream: Writable): boolean {
  return stream.writableEnded || isPipedInto(stream);
}

async function waitForWrites(stream: Writable | OutgoingMessage): Promise<void> {
  // `pipe` does not end its destination if that is the standard output, or with `end: false`.
  while (!stream.writableEnded && !stream.destroyed && isPipedInto(stream)) await firstOf(stream, "unpipe", "close");
  if (stream.writableEnded) await new Promise((resolve) => finished(stream, { readable: false }, resolve));
}

/** `pipe` listens to this event for as long as it writes to the stream. */
function isPipedInto(stream: EventEmitter): boolean {
  return stream.listenerCount("unpipe") > 0;
}

/** Unlike `once` of node:events, this does not handle "error", which is left to the program. */
function firstOf(emitter: EventEmitter, ...events: string[]): Promise<void> {
  return new Promise((resolve) => {
    const end = (): void => {
      for (const event of events) emitter.off(event, end);
      resolve();
    };
    for (const event of events) emitter.on(event, end);
  });
}
