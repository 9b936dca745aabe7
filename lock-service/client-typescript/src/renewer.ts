import { inBackground, now, timers } from "./clock.js";
import type { Cluster } from "./cluster.js";
import { Pauses } from "./diagnosis.js";
import { Renewal, splitIntoBatches, type Renewable } from "./renewal.js";

/** The shortest time between two looks at all leases. So many leases with different times cause little work. */
const MIN_LOOK_INTERVAL = 10;
/** The longest delay of the timer. Timers stop while the machine is suspended. */
const MAX_DELAY = 250;

/** What the loop must know to choose the time of a renewal, and the leases that share it. */
export interface ScheduledLease extends Renewable {
  /** The result of `heldBytes`. */
  readonly bytes: number;
  /** When the next renewal is due, and from when the lease is renewed together with another one that is due. */
  readonly renewAt: number;
  readonly mayRenewAt: number;
  /** The time of the next renewal, the deadline or the end of the maximum hold, whichever comes first. */
  readonly nextCheckAt: number;
  /** Reports the locks as lost if no time is left. */
  remainingMs(): number;
}

/**
 * The loop that renews all leases of a client, and notices when their deadlines or maximum holds have passed. It never
 * waits for a request. Its one timer runs only while there are leases, and does not keep the process alive.
 */
export class Renewer {
  readonly pauses = new Pauses();
  private readonly leases = new Set<ScheduledLease>();
  /** When to look at all leases next, and when that was last done. */
  private lookAt = Infinity;
  private lookedAt = -Infinity;
  private timer: NodeJS.Timeout | undefined;
  /** The function that has made the timer. If it was a fake that a test has removed since, the timer never fires. */
  private timerSource: unknown;

  constructor(readonly cluster: Cluster) {}

  /** Adds the lease if it is new, and makes sure that the loop looks at it at its `nextCheckAt`. */
  schedule(lease: ScheduledLease): void {
    this.leases.add(lease);
    const at = Math.max(lease.nextCheckAt, this.lookedAt + MIN_LOOK_INTERVAL);
    if (at >= this.lookAt && this.timerSource === timers().setTimeout) return;
    this.lookAt = Math.min(at, this.lookAt);
    this.setTimer();
  }

  remove(lease: ScheduledLease): void {
    this.leases.delete(lease);
    if (this.leases.size > 0) return;
    this.lookAt = Infinity;
    this.pauses.expect(now(), Infinity);
    timers().clearTimeout(this.timer);
  }

  private setTimer(): void {
    timers().clearTimeout(this.timer);
    this.timerSource = timers().setTimeout;
    const time = now();
    const delay = Math.min(Math.max(Math.ceil(this.lookAt - time), 1), MAX_DELAY);
    this.pauses.expect(time, time + delay);
    this.timer = inBackground(delay, () => {
      if (now() >= this.lookAt) this.look();
      if (this.leases.size > 0) this.setTimer();
    });
  }

  /** Reports losses, starts the renewals that are due, and finds the time of the next look. */
  private look(): void {
    // The program can release other locks when it learns of a loss. So this comes before any lease is chosen.
    for (const lease of this.leases) lease.remainingMs();
    const time = (this.lookedAt = now());
    const ready = [...this.leases].filter((lease) => !lease.renewal && time >= lease.mayRenewAt);
    if (ready.some((lease) => time >= lease.renewAt)) {
      const entries = ready.map((lease) => ({ lease, bytes: lease.bytes, timeLeft: lease.renewalTimeLimit - time }));
      // Only similar TTLs share a request, because the shortest limits its attempts.
      const ttlClass = ({ lease }: { lease: ScheduledLease }): number => Math.floor(Math.log2(lease.options.ttl));
      const groups = [...new Set(entries.map(ttlClass))].map((one) => entries.filter((it) => ttlClass(it) === one));
      for (const batch of groups.flatMap((group) => splitIntoBatches(group)))
        void new Renewal(
          this.cluster,
          batch.map(({ lease }) => lease),
        ).send();
    }
    let next = Infinity;
    for (const lease of this.leases) next = Math.min(next, lease.nextCheckAt);
    this.lookAt = Math.max(next, time + MIN_LOOK_INTERVAL);
  }
}
