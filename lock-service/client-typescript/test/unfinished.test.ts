/** Tests work that returns before its parts have ended. */

import assert from "node:assert/strict";
import { AsyncLocalStorage } from "node:async_hooks";
import { spawn } from "node:child_process";
import { once } from "node:events";
import http from "node:http";
import { connect, Socket, type AddressInfo } from "node:net";
import { PassThrough, pipeline, Readable, Writable } from "node:stream";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { Worker } from "node:worker_threads";

import type { Client, Lock } from "../src/index.js";
import { FakeCluster } from "../src/testing.js";
import { TEST_TIMEOUT } from "./cluster.js";

const PATIENT = { timeout: TEST_TIMEOUT };
const UNFINISHED = /^TypeError: a: the work has returned/;

type Work = (lock: Lock) => unknown;

const runners: Record<string, (client: Client, work: Work) => Promise<unknown>> = {
  withLock: (client, work) => client.withLock("a", work),
  lead: (client, work) => client.lead("a", work),
  once: (client, work) => client.once("a", "v1", work),
  record: (client, work) => client.record("a", work),
};

const slowSink = (end: () => void): Writable =>
  new Writable({
    write: (_piece, _encoding, done) => void setTimeout(done, 5),
    final(done) {
      end();
      done();
    },
  });
const ignore = (): void => undefined;

/** Each starts work, and calls `end` when that ends. */
const running: Record<string, (end: () => void) => unknown> = {
  "an array of promises": (end) => [sleep(1), sleep(20).then(end)],
  "promises of which one fails": (end) => [
    Promise.reject(new Error("at once")),
    sleep(1).then(() => Promise.reject(new Error("later"))),
    sleep(20).then(end),
  ],
  "nested collections": (end) => ({ results: new Map([["a", new Set([sleep(20).then(end)])]]) }),
  "a promise of promises": (end) => [sleep(1).then(() => [sleep(20).then(end)])],
  "a fulfilled promise of promises": (end) => [Promise.resolve([sleep(20).then(end)])],
  "a child with much output": (end) => spawn("head", ["-c", "1000000", "/dev/zero"]).on("exit", end),
  "a child that cannot start": (end) => [spawn("/missing").on("error", end), sleep(20)],
  "a worker": (end) => new Worker("", { eval: true }).on("exit", end),
  "the destination of pipe": (end) => Readable.from(["a", "b"]).pipe(slowSink(end)),
  "the destination of pipeline": (end) => pipeline(Readable.from(["a", "b"]), slowSink(end), ignore),
  "a stream that is being flushed": (end) => slowSink(end).end("a"),
  "a stream that nobody reads": (end) => Readable.from(["a"]).pipe(new PassThrough().on("close", end)),
  "a stream that nobody writes": (end) => slowSink(ignore).on("close", end),
  "a web stream": (end) => new ReadableStream({ cancel: end }),
  "a generator that has begun": (end) => {
    const generator = (async function* () {
      try {
        yield await sleep(20, "a");
      } finally {
        end();
      }
    })();
    void generator.next();
    return generator;
  },
};

for (const [kind, start] of Object.entries(running)) {
  void test(`the lock is kept until ${kind} has ended, and the call fails`, PATIENT, async () => {
    for (const [name, run] of Object.entries(runners)) {
      const cluster = new FakeCluster();
      let wasHeld = false;
      const work = (lock: Lock): unknown => start(() => (wasHeld = lock.held));
      await assert.rejects(run(cluster.client(PATIENT), work), UNFINISHED, name);
      assert.deepEqual([wasHeld, cluster.isHeld("a")], [true, false], name);
    }
  });
}

void test("lazy work never begins", PATIENT, async () => {
  const client = new FakeCluster().client(PATIENT);
  const lazy = [1].values().map(() => assert.fail("it has begun"));
  await assert.rejects(
    client.withLock("a", () => lazy),
    UNFINISHED,
  );
  assert.deepEqual([...lazy], []);
});

void test("finished results are returned as they are", PATIENT, async () => {
  const [child, read, written] = [spawn("true"), Readable.from([]).resume(), slowSink(ignore).end()];
  await Promise.all([once(child, "close"), once(read, "close"), once(written, "close")]);
  const circular: unknown[] = [];
  circular.push(circular, Promise.resolve(circular));
  const results = [
    ...[null, circular, [1].values(), [child, read, written], new Response("body"), { body: Readable.from(["a"]) }],
    new http.ServerResponse(new http.IncomingMessage(new Socket())).end(),
    Object.defineProperty({}, "lazy", { enumerable: true, get: () => assert.fail("a getter was called") }),
  ];
  const client = new FakeCluster().client(PATIENT);
  for (const result of results) {
    assert.equal(await client.withLock("a", () => result), result);
    assert.equal(await client.record("a", () => result), result);
  }
  const [pending] = await client.withLock("a", async (lock) => {
    await lock.release();
    return [new Promise(ignore)];
  });
  assert.ok(pending instanceof Promise);
});

void test("a part that has already failed is an error only in a job", PATIENT, async () => {
  const client = new FakeCluster().client(PATIENT);
  const [child, error] = [spawn("false"), new RangeError()];
  await once(child, "close");
  for (const [work, expected] of [
    [() => child, /has not succeeded/],
    [() => [Promise.reject(error)], error],
  ] as [Work, RegExp | Error][]) {
    await client.withLock("a", work);
    await assert.rejects(client.record("a", work), expected);
    assert.equal((await client.history("a")).holds[0]?.result, "failed");
  }
});

void test("the wait for a part that never ends stops after a loss", PATIENT, async () => {
  const client = new FakeCluster().client(PATIENT);
  await assert.rejects(
    client.withLock("a", { maximumHold: 20, stopTime: 10 }, () => [new Promise(ignore)]),
    UNFINISHED,
  );
});

void test("the error of a part is the cause of the TypeError", async () => {
  const cause = new RangeError("a part has failed");
  const work = (): unknown => [sleep(20).then(() => Promise.reject(cause))];
  await assert.rejects(new FakeCluster().client(PATIENT).withLock("a", work), { name: "TypeError", cause });
});

void test("a job that returns a pending call for its own lock is no success", PATIENT, async () => {
  const client = new FakeCluster().client(PATIENT);
  const outside = AsyncLocalStorage.snapshot();
  let next: Promise<unknown> | undefined;
  const work = (): unknown => [(next = outside(() => client.withLock("a", () => "done")))];
  await assert.rejects(client.once("a", "v1", work), UNFINISHED);
  assert.equal(await next, "done");
});

void test("a connection is work only while something is piped into it, and is never destroyed", PATIENT, async (t) => {
  const server = http.createServer((_, response) => response.end("a")).listen(0, "127.0.0.1");
  await once(server, "listening");
  const address = { host: "127.0.0.1", port: (server.address() as AddressInfo).port };
  const socket = connect(address);
  const [response] = (await once(http.get(address), "response")) as [http.IncomingMessage];
  t.after(() => {
    socket.destroy();
    server.close().closeAllConnections();
  });
  const client = new FakeCluster().client(PATIENT);
  for (const result of [socket, response, process.stderr]) assert.equal(await client.record("a", () => result), result);
  for (const end of [false, true]) {
    const source = Readable.from([sleep(20, "\r\n")]);
    await assert.rejects(
      client.withLock("a", () => source.pipe(socket, { end })),
      UNFINISHED,
    );
    assert.deepEqual([source.readableEnded, socket.writableFinished, socket.destroyed], [true, end, false]);
  }
  assert.deepEqual((await response.toArray()).map(String), ["a"]);
});

void test("the search of a result runs none of the program's code", PATIENT, async () => {
  const fail = (): never => assert.fail("the program's code was called");
  const { proxy: revoked, revoke } = Proxy.revocable([], {});
  revoke();
  const parts = [
    revoked,
    { revoked },
    Object.defineProperty([], 0, { enumerable: true, get: fail }),
    Object.assign([1], { [Symbol.iterator]: fail }),
    Object.assign(new Set([1]), { [Symbol.iterator]: fail, values: fail, forEach: fail }),
    Object.assign(new Map([[1, 2]]), { keys: fail, values: fail, forEach: fail }),
    Object.defineProperty(new Date(), "_writableState", { get: fail }),
  ];
  assert.equal(await new FakeCluster().client(PATIENT).record("a", () => parts), parts);
});

void test("large results may be deep, and refer to themselves", PATIENT, async () => {
  const rows: object[] = [];
  let deep: unknown[] = [];
  for (let count = 0; count < 100_000; count += 1) {
    deep = [deep];
    rows.push({ rows, deep });
  }
  const client = new FakeCluster().client(PATIENT);
  assert.equal(await client.withLock("a", () => rows), rows);
  await assert.rejects(
    client.withLock("a", () => Object.assign(rows, [{ sent: new Promise(setImmediate) }])),
    UNFINISHED,
  );
});

void test("a timer that has not fired is cancelled, unless it belongs to an object", PATIENT, async () => {
  const client = new FakeCluster().client(PATIENT);
  for (const start of [setTimeout, setInterval]) {
    const work = (): unknown => start(() => assert.fail("it has fired"), 1);
    await assert.rejects(client.lead("a", work), UNFINISHED);
  }
  const fired = setTimeout(ignore, 1);
  await sleep(5);
  const session = { expiry: setTimeout(ignore, TEST_TIMEOUT).unref() };
  for (const result of [fired, session]) assert.equal(await client.record("a", () => result), result);
});
