/** Tests HTTP itself: legal responses, proxies, gateways and the program's own agent. */

import assert from "node:assert/strict";
import { execFileSync, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, readFileSync, rmSync } from "node:fs";
import http from "node:http";
import https from "node:https";
import net, { type AddressInfo } from "node:net";
import os from "node:os";
import path from "node:path";
import { pipeline } from "node:stream";
import { after, test, type TestContext } from "node:test";

import { Client, type ClientOptions } from "../src/index.js";
import { eventually, runProgram, TEST_TIMEOUT } from "./cluster.js";

const VIEW = JSON.stringify({ lock: "a", holders: [], position: "1.0" });

const folder = mkdtempSync(path.join(os.tmpdir(), "palisade-typescript-"));
after(() => {
  rmSync(folder, { recursive: true });
});
const [NODE, CLIENT] = [makeCertificate("node"), makeCertificate("client")];

/** Makes a self-signed certificate for 127.0.0.1. */
function makeCertificate(name: string): { certificate: string; key: string } {
  const [certificate, key] = [path.join(folder, `${name}.crt`), path.join(folder, `${name}.key`)];
  const options =
    "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -addext subjectAltName=IP:127.0.0.1";
  execFileSync("openssl", [...options.split(" "), "-subj", `/CN=${name}`, "-out", certificate, "-keyout", key], {
    stdio: "ignore",
  });
  return { certificate, key };
}

/** Returns HOST:PORT. */
async function listen(t: TestContext, server: net.Server): Promise<string> {
  const sockets: net.Socket[] = [];
  server.on("connection", (socket) => sockets.push(socket));
  await once(server.listen(0, "127.0.0.1"), "listening");
  t.after(() => {
    for (const socket of sockets) socket.destroy();
    server.close();
  });
  return `127.0.0.1:${(server.address() as AddressInfo).port}`;
}

async function startHttps(t: TestContext): Promise<string> {
  const own = { cert: readFileSync(NODE.certificate), key: readFileSync(NODE.key) };
  return `https://${await listen(
    t,
    https.createServer(own, (_, response) => response.end(VIEW)),
  )}`;
}

async function readHolders(url: string, options: ClientOptions = {}): Promise<void> {
  assert.deepEqual(await new Client(url, { timeout: TEST_TIMEOUT, ...options }).holders("a"), []);
}

/** Returns HOST:PORT of a proxy that only opens tunnels. */
function startProxy(t: TestContext): Promise<string> {
  const server = http.createServer();
  server.on("connect", (request, socket) => {
    socket.on("error", () => socket.destroy()).write("HTTP/1.1 200 OK\r\n\r\n");
    pipeline(socket, net.connect(Number(request.url?.split(":")[1]), "127.0.0.1"), socket, () => undefined);
  });
  return listen(t, server);
}

void test("a request that is given up resets its connection, also under TLS and through a proxy", async (t) => {
  const [ca, secure] = [NODE.certificate, { cert: readFileSync(NODE.certificate), key: readFileSync(NODE.key) }];
  const ways: Record<string, [boolean, boolean, ClientOptions]> = {
    https: [true, false, { ca }],
    tunnel: [true, true, { ca }],
    agent: [false, false, { agent: new http.Agent({ keepAlive: true }) }],
  };
  for (const [way, [isHttps, hasProxy, options]] of Object.entries(ways)) {
    for (const first of ["no answer", VIEW.replace('"a"', '"foreign"')]) {
      let isFirst = true;
      const answer: http.RequestListener = (_, response) => {
        if (!isFirst) response.end(VIEW);
        else if (first !== "no answer") response.end(first);
        isFirst = false;
      };
      const server = isHttps ? https.createServer(secure, answer) : http.createServer(answer);
      const node = await listen(t, server);
      // A TLS server does not tell how a connection has ended, so a relay is the client's peer.
      const target = hasProxy ? await startProxy(t) : node;
      let wasReset = false;
      const relay = net.createServer((socket) => {
        socket.on("error", ({ code }: NodeJS.ErrnoException) => (wasReset ||= code === "ECONNRESET"));
        pipeline(socket, net.connect(Number(target.split(":")[1]), "127.0.0.1"), socket, () => undefined);
      });
      const address = await listen(t, relay);
      const proxy = hasProxy ? `http://${address}` : undefined;
      await readHolders(`${isHttps ? "https" : "http"}://${hasProxy ? node : address}`, { ...options, proxy });
      await eventually(`the connection is reset: ${way}, ${first}`, () => wasReset);
    }
  }
});

void test("a timeout under TLS is reported as a timeout, not as the reset that follows", async (t) => {
  const silent = https.createServer({ cert: readFileSync(NODE.certificate), key: readFileSync(NODE.key) });
  const client = new Client(`https://${await listen(t, silent)}`, { ca: NODE.certificate, timeout: 1000 });
  const read = (): Promise<string> => client.holders("a").then(() => "", String);
  const error = await eventually("it has had a connection", async () => /no response .*/.exec(await read()));
  assert.match(error[0], /timed out/);
});

void test("a request that is given up is repeated through an https agent, which cannot reset", async (t) => {
  let count = 0;
  const secure = { cert: readFileSync(NODE.certificate), key: readFileSync(NODE.key) };
  const server = https.createServer(secure, (_, response) => (count += 1) > 1 && response.end(VIEW));
  await readHolders(`https://${await listen(t, server)}`, { agent: new https.Agent({ ca: secure.cert }) });
});

void test("a look for the leader does not keep the process alive", async (t) => {
  const secure = { cert: readFileSync(NODE.certificate), key: readFileSync(NODE.key) };
  for (const scheme of ["http", "https"]) {
    let checks = 0;
    const answer: http.RequestListener = ({ url }, response) => {
      if (url === "/healthz") checks += 1;
      else response.setHeader("palisade-leader", "1").end(VIEW);
    };
    const start = () => listen(t, scheme === "http" ? http.createServer(answer) : https.createServer(secure, answer));
    const urls = [await start(), await start()].map((address) => `${scheme}://${address}`);
    // No time limit ends the check here, because the client's timers are far too slow.
    const program = `
      import { timers } from ${JSON.stringify(new URL("../src/clock.js", import.meta.url).href)};
      import { Client } from ${JSON.stringify(new URL("../src/index.js", import.meta.url).href)};
      timers().setTimeout = (work, milliseconds) => setTimeout(work, milliseconds * 1000);
      const client = new Client(process.argv[1], { ca: process.argv[2] });
      for (let count = 0; count < 3; count += 1) await client.holders("a");
      process.stdin.resume();`;
    const child = spawn(process.execPath, ["--input-type=module", "--eval", program, urls.join(), NODE.certificate]);
    t.after(() => child.kill());
    await eventually("the client looks for the leader", () => checks);
    child.stdin.end();
    await eventually("the process has ended", () => child.exitCode === 0);
  }
});

void test("agent opens the connections, and keeps them after close", async (t) => {
  const agent = new https.Agent({ keepAlive: true, ca: readFileSync(NODE.certificate) });
  const client = new Client(await startHttps(t), { agent, timeout: TEST_TIMEOUT });
  await client.holders("a");
  const socket = await eventually("it is idle", () => Object.values(agent.freeSockets).flat()[0]);
  await client.close();
  assert.equal(socket.destroyed, false);

  // eslint-disable-next-line @typescript-eslint/no-unsafe-class-instance-assignment -- `process` is an EventEmitter
  const warned = once(process, "warning");
  new Client("127.0.0.1", { agent: new http.Agent({ maxSockets: 4 }) });
  assert.match(String(await warned), /limits its sockets/);
});

void test("Client refuses wrong gateway options, and shows no secret", () => {
  const agent = new http.Agent();
  const { certificate } = CLIENT;
  // tests/clients/protocol has the options that all clients reject.
  const wrong: Record<string, ClientOptions[]> = {
    proxy: [{ proxy: "http://u:secret%@a:1" }, { proxy: "http://a" }, { proxy: "http://a:1", agent }],
    pathPrefix: [{ pathPrefix: "%" }],
    headers: [{ headers: new Headers() as never }],
    key: [{ certificate, key: "secret" }],
    certificate: [{ ...CLIENT, agent }],
    ca: [{ ca: certificate, agent }],
  };
  for (const [name, cases] of Object.entries(wrong)) {
    const isPrecise = ({ message }: Error): boolean => message.includes(`\`${name}\``) && !message.includes("secret");
    for (const options of cases) assert.throws(() => new Client("127.0.0.1", options), isPrecise);
  }
});

void test("watch can be aborted after its stream has ended", async (t) => {
  const server = http.createServer((request, response) => {
    response.end(request.url?.startsWith("/v1/events") ? 'id: 1.0\ndata: {"type":"granted"}\n\n' : VIEW);
  });
  const client = new Client(await listen(t, server), { timeout: TEST_TIMEOUT });
  const stop = new AbortController();
  await assert.rejects(async () => {
    for await (const event of client.watch("a", { signal: stop.signal })) stop.abort(new Error(event.type));
  }, /granted/);
  // An error of the socket would end the process before this call returns.
  await client.holders("a");
});

void test("with `ca`, certificates are checked even if the process has turned the checks off", async (t) => {
  const url = await startHttps(t);
  const program = `
    for (const ca of ${JSON.stringify([NODE.certificate, CLIENT.certificate])}) {
      const reading = new Client(${JSON.stringify(url)}, { ca, timeout: ${TEST_TIMEOUT} }).holders("a");
      console.log(await reading.then(() => "accepted", (error) => error.name));
    }`;
  const { stdout } = await runProgram(program, { ...process.env, NODE_TLS_REJECT_UNAUTHORIZED: "0" });
  assert.equal(stdout, "accepted\nUnavailableError\n");
});

void test("a certificate for another name is rejected each time, also through a proxy", async (t) => {
  const url = (await startHttps(t)).replace("127.0.0.1", "localhost");
  for (const proxy of [undefined, `http://${await startProxy(t)}`]) {
    const client = new Client(url, { ca: NODE.certificate, proxy, timeout: TEST_TIMEOUT });
    // Node.js does not check the name in a resumed session.
    for (let count = 0; count < 3; count += 1) await assert.rejects(client.holders("a"), /altnames/);
  }
});
