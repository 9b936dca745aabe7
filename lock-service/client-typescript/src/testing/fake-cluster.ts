import { Client, type ClientOptions } from "../client.js";
import { FAKE_TRANSPORT } from "../gateway.js";
import { FakeTransport } from "./fake-transport.js";
import { Claim, Table } from "./table.js";

/**
 * A cluster in memory, without a process or a socket. It imitates exclusive locks, waits, elections, values,
 * `minimumHold`, `holders`, `fence`, `once`, `record` and `history`. It refuses shared locks, permits, `watch` and
 * `onLeader`: test those with a `TestNode`. Its leases never expire.
 */
export class FakeCluster {
  private readonly table = new Table();

  /** Returns a new client of this cluster. */
  client(options: ClientOptions = {}): Client {
    const all = { ...options, [FAKE_TRANSPORT]: new FakeTransport(this.table) };
    return new Client("http://fake.invalid", all);
  }

  /** Lets somebody else acquire the lock, which must be free. */
  hold(name: string): void {
    const claim = this.table.add(new Claim(undefined, [name], "somebody else"));
    if (claim.isGranted) return;
    this.table.remove(claim);
    throw new Error(`cannot hold ${name}: it is not free`);
  }

  /** Undoes `hold`. If your program waits for the lock, it gets it. */
  free(name: string): void {
    const claim = this.table.holders.get(name);
    if (!claim || claim.secret) throw new Error(`cannot free ${name}: it was not taken with \`hold\``);
    this.table.remove(claim);
  }

  /**
   * Takes the lock away from your program, with all locks that were acquired together with it. When this returns, their
   * signal is aborted, and they are free, unless their `minimumHold` lasts.
   */
  lose(name: string): void {
    const claim = this.table.holders.get(name);
    if (!claim?.lose) throw new Error(`cannot lose ${name}: the application does not hold it`);
    claim.lose();
    this.table.remove(claim, { end: "lease_forced" });
  }

  /** Whether anybody holds the lock: your program, or somebody else. */
  isHeld(name: string): boolean {
    return this.table.holders.has(name);
  }
}
