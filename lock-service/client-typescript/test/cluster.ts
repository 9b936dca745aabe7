import assert from "node:assert/strict";
import { spawn, type ChildProcess } from "node:child_process";
import { once } from "node:events";
import { closeSync, mkdtempSync, openSync, readFileSync, rmSync } from "node:fs";
import net, { type AddressInfo } from "node:net";
import { tmpdir } from "node:os";
import path from "node:path";
import { setTimeout as sleep } from "node:timers/promises";

export const PALISADED =
  process.env["PALISADED"] ?? assert.fail("PALISADED must be the path of the program to test with");
/** A timeout in milliseconds that is so long that only a failing test reaches it. */
export const TEST_TIMEOUT = 60_000;
/** With this TTL, a client learns of a forced release within 4 s, and a busy machine loses no lock. */
export const SHORT_TTL = 12_000;

/** Waits until `condition` returns a truthy value. If it throws, it is called again. */
export async function eventually<T>(description: string, condition: () => T | Promise<T>): Promise<NonNullable<T>> {
  const until = performance.now() + TEST_TIMEOUT;
  let last: unknown;
  while (performance.now() < until) {
    try {
      const found = await condition();
      if (found) return found;
      last = found;
    } catch (error) {
      last = error;
    }
    await sleep(20);
  }
  assert.fail(`never came true: ${description} (${String(last)})`);
}

/** Finds free ports below the range that outgoing connections use, so the ports stay free until the nodes listen. */
export async function freePorts(count: number): Promise<number[]> {
  const found = new Set<number>();
  while (found.size < count) {
    const server = net.createServer();
    const port = 10_000 + Math.floor(Math.random() * 22_000);
    const isFree = await new Promise<boolean>((resolve) => {
      server.once("error", () => {
        resolve(false);
      });
      server.listen(port, "127.0.0.1", () => {
        resolve(true);
      });
    });
    if (isFree) {
      found.add((server.address() as AddressInfo).port);
      await new Promise((resolve) => server.close(resolve));
    }
  }
  return [...found];
}

/** Gets JSON with `fetch`, independently of the client under test. */
export async function get(url: string): Promise<Record<string, unknown>> {
  const response = await fetch(url, { signal: AbortSignal.timeout(TEST_TIMEOUT) });
  assert.ok(response.ok, `${url}: HTTP ${response.status}`);
  return JSON.parse((await response.text()) || "{}") as Record<string, unknown>;
}

/** A cluster of real `palisaded` processes on loopback. They end when the test process ends. */
export class Cluster {
  readonly folder = mkdtempSync(path.join(tmpdir(), "palisade-typescript-"));
  readonly processes: ChildProcess[] = [];
  urls: string[] = [];

  static async start(): Promise<Cluster> {
    const cluster = new Cluster();
    const ports = await freePorts(6);
    const peers = ports.slice(3).map((port) => `127.0.0.1:${port}`);
    cluster.urls = ports.slice(0, 3).map((port) => `http://127.0.0.1:${port}`);
    for (const [node, peer] of peers.entries()) {
      const options = ["--data-dir", `n${node}`, "--listen-http", `127.0.0.1:${ports[node] ?? 0}`];
      cluster.serve("--name", `n${node}`, ...options, "--listen-peer", peer, "--initial-peers", peers.join());
    }
    try {
      for (const url of cluster.urls) await eventually(`${url} is ready`, () => get(`${url}/readyz`));
    } catch (error) {
      console.error(readFileSync(path.join(cluster.folder, "log"), "utf8"));
      await cluster.close();
      throw error;
    }
    return cluster;
  }

  /** Starts a node in the cluster's folder. Its election timeout is so long that a busy machine causes no election. */
  serve(...options: string[]): ChildProcess {
    const environment = Object.entries(process.env).filter(([name]) => !name.startsWith("PALISADE_"));
    const log = openSync(path.join(this.folder, "log"), "a");
    const node = spawn(PALISADED, ["serve", "--stop-with-stdin", "--election-timeout-ms", "2000", ...options], {
      cwd: this.folder,
      env: Object.fromEntries(environment),
      stdio: ["pipe", log, log],
    });
    closeSync(log);
    this.processes.push(node);
    return node;
  }

  /** Returns the process of the leader. */
  async leader(): Promise<ChildProcess> {
    const running = this.processes.findIndex((node) => node.exitCode === null && node.signalCode === null);
    const { name } = await eventually("the cluster has a leader", async () => {
      const { leader } = await get(`${this.urls[running] ?? ""}/v1/cluster`);
      return leader as { name: string } | null;
    });
    return this.processes[Number(name.slice(1))] as ChildProcess;
  }

  async close(): Promise<void> {
    for (const node of this.processes) {
      if (node.exitCode !== null || node.signalCode !== null) continue;
      node.kill("SIGKILL");
      await once(node, "exit");
    }
    rmSync(this.folder, { recursive: true });
  }
}
