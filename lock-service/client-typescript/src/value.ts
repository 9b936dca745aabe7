import { now } from "./clock.js";
import { UnavailableError } from "./errors.js";
import { hasHoldEnded, type Lease } from "./lease.js";

/** Sends new values of a lease's locks, one after the other. So none overtakes an earlier one. */
export class ValueSender {
  /** Settles when all values so far have been sent or given up. */
  private idle: Promise<unknown> = Promise.resolve();
  /** The position of the last update. A reply that is not newer belongs to an earlier request. */
  private position: string | undefined;

  constructor(
    private readonly lease: () => Lease,
    private readonly tokens: ReadonlyMap<string, number>,
  ) {
    this.position = lease().position;
  }

  /** Does nothing if the locks are no longer held. If the cluster says so, they are lost. */
  send(value: string | null): Promise<void> {
    const beginBy = now() + this.lease().cluster.timeout;
    const sending = this.idle.then(() => this.sendNow(value, beginBy));
    this.idle = Promise.allSettled([sending]);
    return sending;
  }

  private async sendNow(value: string | null, beginBy: number): Promise<void> {
    const lease = this.lease();
    if (now() > beginBy) throw new UnavailableError("earlier calls of `setValue` did not finish in time", false);
    try {
      for (const [lock, token] of this.tokens) {
        lease.remainingMs();
        if (lease.isOver) return;
        const expected = { lock, after: this.position };
        const reply = await lease.cluster.call("/v1/update", { lease: lease.secret, token, value }, { expected });
        this.position = reply["position"] as string;
      }
    } catch (error) {
      if (!hasHoldEnded(error)) throw error;
      lease.endGrant(`its lease no longer holds it (${error.message})`);
    }
  }
}
