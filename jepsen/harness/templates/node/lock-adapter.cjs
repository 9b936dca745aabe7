// Implements palisade-jepsen's adapter protocol for a lock library. See "Test a lock library" in the handbook.
const { mkdirSync } = require("node:fs");
const { basename } = require("node:path");
const { createInterface } = require("node:readline");

/**
 * @typedef {{name: string, ttlMs: number, waitMs: number, shared: boolean, limit?: number}} Request
 * @typedef {object} Library All functions except `server` may be async.
 * @property {(host: string, port: number) => any} connect
 * @property {(client: any, request: Request) => any} acquire
 * @property {(lock: any) => any} release
 * @property {(lock: any, ttlMs: number) => any} [renew] May return a new lock of the same class, to replace the old one.
 * @property {(lock: any) => any} [isHeld]
 * @property {string[]} [features]
 * @property {string[]} [faults]
 * @property {(host: string, port: number, directory: string) => string[]} [server] The command that runs the server.
 * @property {number} [fixedTtlMs] Set it if the library ignores the requested TTL, as with a session timeout.
 */

/** @param {Library} library */
exports.serve = (library) => {
  const [, adapter, command, spec] = process.argv;
  if (command === "info") {
    const { features = [], faults = ["clients", "links", "pause"], renew, isHeld } = library;
    const offered = ["lock", ...features, renew && "renew", isHeld && "check"].filter(Boolean);
    console.log(JSON.stringify({ version: basename(adapter), features: offered, faults, nodes: 1 }));
  } else if (command === "node") {
    runServer(library, JSON.parse(spec));
  } else if (command === "client") {
    respond(library).then(() => process.exit(), exit);
  } else {
    exit(`usage: palisade-jepsen run --system ${adapter}`);
  }
};

/** @param {unknown} why */
function exit(why) {
  console.error(why);
  process.exit(1);
}

/** @type {(address: string) => [string, number]} */
const split = (address) => [address.replace(/:\d+$/, ""), Number(address.split(":").pop())];

/** @type {NonNullable<Library["server"]>} */
function redisServer(host, port, directory) {
  const storage = ["--dir", directory, "--save", "", "--appendonly", "yes", "--appendfsync", "no"];
  return ["redis-server", "--bind", host, "--port", String(port), ...storage];
}

/** @type {(library: Library, spec: {listen: string, data: string}) => void} */
function runServer({ server = redisServer }, { listen, data }) {
  mkdirSync(data, { recursive: true });
  // `env` searches the PATH, which `execve` does not.
  process.execve("/usr/bin/env", ["env", ...server(...split(listen), data)]);
}

/** @param {Library} library */
async function respond(library) {
  // What the library prints must not be mistaken for a response.
  const writeResponse = process.stdout.write.bind(process.stdout);
  process.stdout.write = process.stderr.write.bind(process.stderr);
  // Background renewals and connections fail during faults.
  process.on("uncaughtException", (error) => console.error(error));
  const state = { clients: new Map(), locks: new Map() };
  for await (const line of createInterface({ input: process.stdin })) {
    const request = JSON.parse(line);
    let timer;
    const timeout = new Promise((_, reject) => (timer = setTimeout(reject, request.timeout_ms, "timeout")));
    const response = await Promise.race([call(library, state, request), timeout]).catch((error) => {
      console.error(error);
      const isMistake = error instanceof TypeError || error instanceof ReferenceError;
      const place = (isMistake && error.stack?.split("\n")[1]?.trim()) || "";
      if (place.includes(`${process.argv[1]}:`)) exit(`${error}, ${place}`);
      return { type: "info", error: String(error) };
    });
    clearTimeout(timer);
    writeResponse(JSON.stringify(response) + "\n");
  }
}

/** @type {(library: Library, state: Record<string, Map<string, any>>, request: any) => Promise<object>} */
async function call(library, { clients, locks }, { f, key, value, node }) {
  if (f === "acquire") {
    if (!clients.has(node)) clients.set(node, await library.connect(...split(node)));
    const ttlMs = library.fixedTtlMs ?? value.ttl_ms;
    const request = { name: key, ttlMs, waitMs: value.wait_ms, shared: value.mode === "shared", limit: value.limit };
    const lock = await library.acquire(clients.get(node), request);
    if (lock === true) exit("acquire() returned true: return the lock object, which release() needs");
    // Not `lock_held`, which claims that there is a holder: libraries give up for other reasons too.
    if (!lock) return { type: "fail", error: "not_acquired" };
    locks.set(value.lease, { lock, ttlMs });
    return { type: "ok", value: { ttl_ms: ttlMs } };
  }
  const held = locks.get(value.lease);
  if (!held) return { type: "fail", error: "already_released" };
  if (f === "renew" && library.renew) {
    const result = await library.renew(held.lock, held.ttlMs);
    if ([false, 0, null].includes(result)) return { type: "fail", error: "not_renewed" };
    if (result instanceof held.lock.constructor && held.lock.constructor !== Object) held.lock = result;
    return { type: "ok", value: { ttl_ms: held.ttlMs } };
  }
  if (f === "check" && library.isHeld) {
    return (await library.isHeld(held.lock)) ? { type: "ok" } : { type: "fail", error: "lost" };
  }
  if (f !== "release") exit(`serve() has no function for the request \`${f}\`: remove its feature`);
  locks.delete(value.lease);
  await library.release(held.lock);
  return { type: "ok" };
}
