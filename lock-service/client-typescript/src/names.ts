/** Resolves the host names of nodes, and keeps their last addresses for the time when DNS fails. */

import dns from "node:dns";
import net from "node:net";

import { now, timers } from "./clock.js";

/** The shortest time from the beginning of one lookup of a name to the next. One lookup can be a dozen DNS queries. */
const LOOKUP_INTERVAL = 1000;
/** Until a lookup is this old, callers prefer its result to the last addresses. Both times are in milliseconds. */
const PATIENCE = 100;

/** Returns a function for the option `lookup` of `net.connect`. */
export function createLookup(hosts: readonly string[]): net.LookupFunction {
  const names = new Map(hosts.filter((host) => !net.isIP(host)).map((host) => [host.toLowerCase(), new Name(host)]));
  return (host, options, callback) => {
    const name = names.get(host.toLowerCase()) ?? new Name(host);
    // Look up the other hosts too. The client may first need them when DNS has already failed.
    for (const each of [name, ...names.values()]) each.beginLookupIfDue(options);
    name.wait(() => {
      const [first] = name.addresses;
      if (!first) callback(name.failure ?? new Error(`${host} has no address`), []);
      else if (options.all) callback(null, name.addresses);
      else callback(null, first.address, first.family);
    });
  };
}

/** One host. It has at most one lookup at a time, because a lookup that hangs blocks one of Node.js's few threads. */
class Name {
  /** The result of the last lookup that succeeded. */
  addresses: dns.LookupAddress[] = [];
  failure: Error | null = null;
  private beganAt = -Infinity;
  private isRunning = false;
  private readonly waiting = new Set<() => void>();

  constructor(private readonly host: string) {}

  beginLookupIfDue(options: dns.LookupOptions): void {
    if (this.isRunning || now() < this.beganAt + LOOKUP_INTERVAL) return;
    this.isRunning = true;
    this.beganAt = now();
    dns.lookup(this.host, { ...options, all: true }, (error, addresses) => {
      this.isRunning = false;
      this.failure = error;
      if (!error && addresses.length > 0) this.addresses = addresses;
      for (const end of this.waiting) end();
    });
  }

  /** Calls `then` when the running lookup has ended. If the name has an address, waits only for a young lookup. */
  wait(then: () => void): void {
    const patience = this.isRunning ? this.beganAt + PATIENCE - now() : 0;
    const end = (): void => {
      timers().clearTimeout(timer);
      this.waiting.delete(end);
      then();
    };
    const mustWait = this.isRunning && this.addresses.length === 0;
    const timer = mustWait ? undefined : timers().setTimeout(end, Math.max(patience, 0));
    this.waiting.add(end);
  }
}
