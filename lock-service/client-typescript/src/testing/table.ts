/** The state of the fake cluster: who holds, and who waits. */

import { inBackground } from "../clock.js";
import { leaseId } from "../question.js";
import type { Attempt } from "../types.js";
import { FakeHistory, type Ending, type Job } from "./history.js";

/** Node.js takes a longer delay of a timer for 1 ms. */
const MAX_DELAY = 2 ** 31 - 1;

/** A request for locks. The client has a lease of its own for each, so a claim also stands for its lease. */
export class Claim {
  /** The fencing token of each name. It is empty until the grant. */
  readonly tokens = new Map<string, number>();
  /** The value of each lock that has got a new one since the grant. */
  readonly newValues = new Map<string, string | null>();
  /** Called when the claim is granted or refused. */
  onDecision: (() => void) | undefined;
  /** Which attempt of its run the grant is. */
  attempt: Attempt | undefined;
  /** The code of the refusal, if the claim must not try its run. */
  refusal: string | undefined;
  /** Tells the program of a loss. It is set when the program gets the locks. */
  lose: (() => void) | undefined;

  constructor(
    /** The secret of the lease. The claims of `FakeCluster.hold` have none. */
    readonly secret: string | undefined,
    readonly names: readonly string[],
    readonly owner: string | undefined,
    readonly value: string | null = null,
    /** When the wait ends. */
    readonly until = 0,
    /** Whether the claim wants only one of `names`. */
    readonly isOneOf = false,
    readonly minimumHold = 0,
    /** Set if the hold is recorded. */
    readonly job?: Job,
  ) {}

  get isGranted(): boolean {
    return this.tokens.size > 0;
  }
}

export class Table {
  readonly holders = new Map<string, Claim>();
  /** The newest fencing token of all locks. */
  lastToken = 0;
  /** The claims that hold or wait, the oldest first. */
  private readonly claims = new Set<Claim>();
  /** The claim whose minimum hold keeps others from each lock. */
  private readonly blockers = new Map<string, Claim>();
  private readonly histories = new Map<string, FakeHistory>();

  history(name: string): FakeHistory {
    const history = this.histories.get(name) ?? new FakeHistory();
    this.histories.set(name, history);
    return history;
  }

  find(secret: string): Claim | undefined {
    return [...this.claims].find((claim) => claim.secret === secret);
  }

  /** Puts the claim into the queue, and grants it if it can. */
  add(claim: Claim): Claim {
    this.claims.add(claim);
    this.grantWaiting();
    return claim;
  }

  /** Ends the wait of the claim, and frees its locks. */
  remove(claim: Claim, how: Ending = { end: "lease_revoked" }): void {
    this.claims.delete(claim);
    for (const name of claim.names.filter((name) => this.holders.get(name) === claim)) {
      this.holders.delete(name);
      if (claim.job) this.history(name).end(how);
    }
    this.grantWaiting();
  }

  endMinimumHold(claim: Claim): void {
    for (const name of claim.names) if (this.blockers.get(name) === claim) this.blockers.delete(name);
    this.grantWaiting();
  }

  private startMinimumHold(claim: Claim): void {
    for (const name of claim.tokens.keys()) this.blockers.set(name, claim);
    inBackground(Math.min(claim.minimumHold, MAX_DELAY), this.endMinimumHold.bind(this, claim));
  }

  /** Grants each claim whose locks are free, and not wanted by an earlier one. Refuses those whose run is over. */
  private grantWaiting(): void {
    const wanted = new Set<string>();
    for (const claim of this.claims) {
      if (claim.isGranted) continue;
      const {
        job,
        names: [first = ""],
        secret = "",
        owner,
      } = claim;
      claim.refusal = job && this.history(first).refusalOf(job);
      if (claim.refusal) {
        this.claims.delete(claim);
        claim.onDecision?.();
        continue;
      }
      const free = claim.names.filter(
        (name) => !this.holders.has(name) && !this.blockers.has(name) && !wanted.has(name),
      );
      const needed = claim.isOneOf ? 1 : claim.names.length;
      if (free.length < needed) {
        for (const name of claim.names) wanted.add(name);
        continue;
      }
      for (const name of free.slice(0, needed)) {
        this.lastToken += 1;
        this.holders.set(name, claim);
        claim.tokens.set(name, this.lastToken);
      }
      if (claim.minimumHold > 0) this.startMinimumHold(claim);
      claim.attempt =
        job && this.history(first).begin(job, { lease_id: leaseId(secret), token: this.lastToken, owner });
      claim.onDecision?.();
    }
  }
}
