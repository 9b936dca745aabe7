import { spawn, type ChildProcessWithoutNullStreams } from "node:child_process";
import { mkdtemp, rm } from "node:fs/promises";
import os from "node:os";
import path from "node:path";

import { Client, type ClientOptions } from "../client.js";
import { timers } from "../clock.js";

/** Both times are in milliseconds. */
const START_TIME = 60_000;
const STOP_TIME = 10_000;
/** Matches the output of a node that serves requests, and captures its address. */
const READY = /^\s*n1\s+(http:\/\/\S+).*^ready/ms;
const MAX_OUTPUT_LENGTH = 64 * 1024;

/** A real cluster of one node. */
export class TestNode {
  private readonly clients: Client[] = [];

  private constructor(
    /** The node's address, such as `http://127.0.0.1:41234`. */
    readonly endpoint: string,
    private readonly stopAndDelete: () => Promise<void>,
  ) {}

  /**
   * Starts a node, and waits until it is ready. Runs the program that the environment variable `PALISADED` names, or
   * else `palisaded` from the `PATH`.
   */
  static async start(): Promise<TestNode> {
    const folder = await mkdtemp(path.join(os.tmpdir(), "palisade-test-"));
    const options = ["dev", "--nodes", "1", "--http-port", "0", "--stop-with-stdin", "--data", folder];
    const env = Object.fromEntries(Object.entries(process.env).filter(([name]) => !name.startsWith("PALISADE_")));
    const child = spawn(process.env["PALISADED"] || "palisaded", options, { env });
    const ended = new Promise((resolve) => child.on("exit", resolve).on("error", resolve));
    const stopAndDelete = async (): Promise<void> => {
      // The node stops when this pipe is closed, so also if the test is killed.
      child.stdin.destroy();
      const timer = timers().setTimeout(() => child.kill("SIGKILL"), STOP_TIME);
      await ended;
      timers().clearTimeout(timer);
      await rm(folder, { recursive: true, force: true });
    };
    try {
      return new TestNode(await waitUntilReady(child), stopAndDelete);
    } catch (error) {
      await stopAndDelete();
      throw error;
    }
  }

  /** Returns a new client of this node. `stop` closes it. */
  client(options: ClientOptions = {}): Client {
    const client = new Client(this.endpoint, options);
    this.clients.push(client);
    return client;
  }

  /** Stops the node, and deletes its data. */
  async stop(): Promise<void> {
    await Promise.all(this.clients.map((client) => client.close()));
    await this.stopAndDelete();
    for (const client of this.clients) client.noteClusterDeleted();
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.stop();
  }
}

/** Returns the node's address. The node's output is read until it ends, so that the node never blocks. */
function waitUntilReady(child: ChildProcessWithoutNullStreams): Promise<string> {
  let output = "";
  let timer: NodeJS.Timeout | undefined;
  return new Promise<string>((resolve, reject) => {
    const fail = (what: string): void => {
      reject(new Error(`${child.spawnfile} ${what}${output && `. Its output:\n${output}`}`));
    };
    timer = timers().setTimeout(fail, START_TIME, `was not ready after ${START_TIME} ms`);
    child.on("error", ({ message }) => {
      fail(`cannot be started (${message}); put palisaded on the PATH, or set PALISADED to its path`);
    });
    child.on("close", (status, signal) => {
      fail(`ended (${signal ?? `exit status ${String(status)}`})`);
    });
    for (const stream of [child.stdout, child.stderr]) {
      stream.setEncoding("utf8").on("data", (text: string) => {
        if (output.length > MAX_OUTPUT_LENGTH) return;
        output += text;
        const [, endpoint] = READY.exec(output) ?? [];
        if (endpoint) resolve(endpoint);
      });
    }
  }).finally(() => {
    timers().clearTimeout(timer);
  });
}
