import { Client, type Observation } from "palisade-client";

function observer({ kind, locks, duration }: Observation): void {
  if (kind !== "waiting") console.log(`${locks.join()}: ${kind} after ${Math.round(duration)} ms`);
}

const client = new Client(process.argv[2], { observer });
await client.withLock("invoices", () => undefined);
