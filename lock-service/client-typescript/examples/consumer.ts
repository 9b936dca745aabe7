/**
 * A queue consumer. Start as many consumers as you like. The jobs of one customer run one at a time and in order. Jobs
 * of different customers can run at the same time.
 *
 *     node consumer.js http://127.0.0.1:7101 FOLDER
 *
 * The queue is a folder with one file for each job, `CUSTOMER-NUMBER.json`. Its results go into the folder `done`
 * inside it, and must stay there. A job whose name was used before counts as done. For your own queue,
 * replace `jobs`, `handle` and the call of `rm`.
 */

import { randomUUID } from "node:crypto";
import { existsSync } from "node:fs";
import { link, mkdir, readdir, readFile, rm, writeFile } from "node:fs/promises";
import path from "node:path";
import { setTimeout as sleep } from "node:timers/promises";

import { Client, LockHeldError, LockLostError, UnavailableError } from "palisade-client";

const [endpoints = "", folder = ""] = process.argv.slice(2);
const results = path.join(folder, "done");
const client = new Client(endpoints);
const stopping = new AbortController();
for (const name of ["SIGINT", "SIGTERM"] as const) {
  process.once(name, () => {
    stopping.abort();
  });
}

const customerOf = (job: string): string => job.replace(/[^-]*$/, "");

/** Returns the file names of the waiting jobs. The jobs of each customer are sorted, the oldest first. */
async function jobs(customer?: string): Promise<string[]> {
  const files = await readdir(folder);
  const all = files.filter((file) => file.endsWith(".json")).sort();
  return customer === undefined ? all : all.filter((file) => customerOf(file) === customer);
}

/**
 * Does one job. A lock cannot prevent that a job runs twice: a consumer can die before it has removed the job, or wake
 * from a pause after another one has done it. So one atomic step writes the result and records that the job is done.
 * Here that step is `link`, which fails if the result exists. In a database, it is a transaction with a unique key.
 */
async function handle(job: string, token: number, signal: AbortSignal): Promise<void> {
  const draft = path.join(folder, `${randomUUID()}.draft`);
  try {
    const order = await readFile(path.join(folder, job), { encoding: "utf8", signal });
    await writeFile(draft, `${token} ${order.trim()}\n`);
    await link(draft, path.join(results, job));
  } catch (error) {
    // Another consumer may have written the result, or even removed the job.
    if (!existsSync(path.join(results, job))) throw error;
  } finally {
    await rm(draft, { force: true });
  }
}

await mkdir(results, { recursive: true });
while (!stopping.signal.aborted) {
  const customers = new Set((await jobs()).map(customerOf));
  for (const customer of customers) {
    try {
      await client.withLock(`customers/${customer}`, { timeout: 0 }, async (lock) => {
        // List the jobs again: another consumer may have done some of them before we had the lock.
        for (const job of await jobs(customer)) {
          if (stopping.signal.aborted) break;
          await handle(job, lock.token, lock.signal);
          await rm(path.join(folder, job), { force: true });
        }
      });
    } catch (error) {
      if (error instanceof LockHeldError) continue; // Another consumer works on this customer.
      if (!(error instanceof LockLostError || error instanceof UnavailableError)) throw error;
      console.error(`${customer} ${error.message}`); // The job is still in the queue.
    }
  }
  await sleep(500, undefined, { signal: stopping.signal }).catch(() => undefined);
}
