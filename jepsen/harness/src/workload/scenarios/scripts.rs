//! The scripts of the scenarios. A script returns `None` if it stops early, for example because its first acquire fails.

use std::time::{Duration, Instant};

use jepsen_checker::lock_operation::Mode;
use tokio::join;
use tokio::time::sleep;

use super::stage::{Outage, Stage};
use super::{HANDOFF_LIMIT, TEAM_SIZE, try_other_lock};
use crate::system::Feature;
use crate::workload::Client;
use crate::workload::grant::{Grant, TTL_MS};

/// Both exceed [`HANDOFF_LIMIT`], so that neither a timeout nor an expiry hides a lost wake-up.
const WAIT_MS: u64 = 5_000;
const HANDOFF_TTL_MS: u64 = 6_000;
/// Long enough for another client to acquire a lock.
const SLOW_TRIP: Duration = Duration::from_millis(400);
/// Longer, because the moment of an expiry is only an estimate.
const EXPIRY_TRIP: Duration = Duration::from_millis(700);
/// Long enough for another client to release a lock. Twenty round trips still fit into [`HANDOFF_LIMIT`].
const WAITER_TRIP: Duration = Duration::from_millis(100);
/// Time for a request to join the lock's queue.
const ENQUEUE: Duration = Duration::from_millis(200);
/// No script waits for a longer lease to expire.
const LONGEST_TTL: Duration = Duration::from_secs(10);

type Team = [Client; TEAM_SIZE];

/// A number selects the round trip of the slow client's call, from 0, in which the other event happens.
#[derive(Clone, Copy, Debug)]
pub(super) enum Script {
    LongHold,
    LongHoldAfterWait,
    LostLock { outage: Outage, is_free_again: bool },
    Release,
    Queue,
    ImpatientWaiter,
    TwoAtOnce,
    DeadHolder,
    SlowWaiter(u32),
    CrashWhileHolding,
    CrashInAcquire(u32),
    SlowTakeover(u32),
    LateRelease,
    DelayedRelease,
    SlowRelease(u32),
    SlowRenewal(u32),
}

impl Script {
    pub(super) async fn play(self, stage: &Stage<'_>, team: &mut Team) -> Option<()> {
        match self {
            Script::LongHold => long_hold(stage, team, false).await,
            Script::LongHoldAfterWait => long_hold(stage, team, true).await,
            Script::LostLock {
                outage,
                is_free_again,
            } => lost_lock(stage, team, outage, is_free_again).await,
            Script::Release => plain_release(stage, team).await,
            Script::Queue => queue(stage, team, WAIT_MS, 2 * ENQUEUE).await,
            Script::ImpatientWaiter => {
                queue(stage, team, 1_000, Duration::from_millis(1_400)).await
            }
            Script::TwoAtOnce => two_at_once(stage, team).await,
            Script::DeadHolder => dead_holder(stage, team).await,
            Script::SlowWaiter(trip) => slow_waiter(stage, team, trip).await,
            Script::CrashWhileHolding => crash_while_holding(stage, &mut team[0]).await,
            Script::CrashInAcquire(trip) => crash_in_acquire(stage, &mut team[0], trip).await,
            Script::SlowTakeover(trip) => slow_takeover(stage, team, trip).await,
            Script::LateRelease => late_release(stage, team).await,
            Script::DelayedRelease => {
                slow_at_expiry(stage, team, Outage::DelayRequests(EXPIRY_TRIP), 0, false).await
            }
            Script::SlowRelease(trip) => {
                slow_at_expiry(stage, team, Outage::Delay(EXPIRY_TRIP), trip, false).await
            }
            Script::SlowRenewal(trip) => {
                slow_at_expiry(stage, team, Outage::Delay(EXPIRY_TRIP), trip, true).await
            }
        }
    }
}

fn middle_of(trip: u32, duration: Duration) -> Duration {
    duration * trip + duration / 2
}

async fn release(client: &mut Client, grant: Option<Grant>) {
    if let Some(grant) = grant {
        client.release_once(&grant).await;
    }
}

/// Acquires the free lock, and returns its real TTL too.
async fn hold(stage: &Stage<'_>, holder: &mut Client) -> Option<(Grant, Duration)> {
    let grant = stage.acquire(holder, stage.mode, 0).await?;
    let ttl = Duration::from_millis(grant.ttl_ms.unwrap_or(TTL_MS));
    Some((grant, ttl.min(LONGEST_TTL)))
}

/// Holds a contended lock across many renewals. The holder uses another lock too, because a library may share one timer.
async fn long_hold(
    stage: &Stage<'_>,
    [holder, rival, earlier]: &mut Team,
    waits: bool,
) -> Option<()> {
    let (mut grant, ttl) = hold(stage, if waits { &mut *earlier } else { &mut *holder }).await?;
    if waits {
        // A library may wrongly count the TTL from the start of the wait.
        let wait_ms = WAIT_MS.max((ttl + HANDOFF_LIMIT).as_secs() * 1_000);
        let wait = stage.acquire(holder, stage.rival_mode, wait_ms);
        let (taken, ()) = join!(wait, release_after(earlier, &grant, ttl + ENQUEUE));
        grant = taken?;
    }
    try_other_lock(holder).await;
    let (until, mut taken) = (Instant::now() + (5 * ttl).min(2 * LONGEST_TTL), None);
    while taken.is_none() && Instant::now() < until {
        if holder.has(Feature::Renew) && !holder.has(Feature::AutoRenew) {
            holder.renew(&grant).await;
        }
        taken = stage.poll(rival, ttl / 4).await;
    }
    stage
        .is_suspicious
        .set(taken.is_some() && holder.has(Feature::AutoRenew));
    release(rival, taken).await;
    release(holder, Some(grant)).await;
    Some(())
}

/// A holder loses its lock during an outage. Afterwards it must notice, and its release must not free the rival's lock.
async fn lost_lock(
    stage: &Stage<'_>,
    [holder, rival, third]: &mut Team,
    outage: Outage,
    is_free_again: bool,
) -> Option<()> {
    let (grant, ttl) = hold(stage, holder).await?;
    let patience = 2 * ttl + Duration::from_secs(2);
    holder.check(&grant).await;
    let take_over = async |_: &mut Client| {
        let taken = stage.poll(rival, patience).await?;
        rival.check(&taken).await;
        if is_free_again {
            rival.release_once(&taken).await;
        }
        Some(taken)
    };
    let taken = stage.during(outage, holder, take_over).await?;
    // Most libraries only notice at their next renewal, so the history records only the final belief.
    let until = Instant::now() + patience;
    while holder.believes(&grant).await && Instant::now() < until {
        holder.pause(100, 100).await;
    }
    holder.check(&grant).await;
    release(holder, Some(grant)).await;
    intrude(stage, third).await;
    release(rival, Some(taken).filter(|_| !is_free_again)).await;
    Some(())
}

/// Only a further grant shows that a lock was freed behind its holder's back.
async fn intrude(stage: &Stage<'_>, client: &mut Client) {
    let grant = stage.poll(client, Duration::ZERO).await;
    release(client, grant).await;
}

async fn hold_for_handoff(stage: &Stage<'_>, holder: &mut Client, mode: Mode) -> Option<Grant> {
    // A system may reject the longer TTL.
    for ttl_ms in [HANDOFF_TTL_MS, TTL_MS] {
        stage.ttl_ms.set(ttl_ms);
        if let Some(grant) = stage.acquire(holder, mode, 0).await {
            return Some(grant);
        }
    }
    None
}

/// Waits for a grant, and asks for a repetition if that takes long.
async fn timed(stage: &Stage<'_>, acquire: impl Future<Output = Option<Grant>>) -> Option<Grant> {
    let began = Instant::now();
    let grant = acquire.await;
    stage
        .is_suspicious
        .update(|it| it || began.elapsed() > HANDOFF_LIMIT);
    grant
}

/// Two clients queue up behind a holder. With shared locks, they are a reader and a later writer.
async fn queue(
    stage: &Stage<'_>,
    [holder, first, second]: &mut Team,
    first_wait_ms: u64,
    held_for: Duration,
) -> Option<()> {
    let grant = hold_for_handoff(stage, holder, stage.rival_mode).await?;
    let wait = async |client: &mut Client, after, mode, wait_ms| {
        sleep(after).await;
        let grant = timed(stage, stage.acquire(client, mode, wait_ms)).await;
        sleep(ENQUEUE).await;
        release(client, grant).await;
    };
    join!(
        wait(first, Duration::ZERO, stage.mode, first_wait_ms),
        wait(second, ENQUEUE, stage.rival_mode, WAIT_MS),
        release_after(holder, &grant, held_for),
    );
    // The waiters must have left nothing behind.
    expect_free(stage, holder).await;
    Some(())
}

/// A release must free the lock, even after a rejected request and a renewal.
async fn plain_release(stage: &Stage<'_>, [holder, rival, _]: &mut Team) -> Option<()> {
    let grant = hold_for_handoff(stage, holder, stage.mode).await?;
    intrude(stage, rival).await;
    if holder.has(Feature::Renew) {
        holder.renew(&grant).await;
    }
    holder.release_once(&grant).await;
    expect_free(stage, rival).await;
    Some(())
}

async fn expect_free(stage: &Stage<'_>, client: &mut Client) {
    let grant = timed(stage, stage.poll(client, HANDOFF_LIMIT + ENQUEUE)).await;
    release(client, grant).await;
}

async fn release_after(holder: &mut Client, grant: &Grant, delay: Duration) {
    sleep(delay).await;
    holder.release_once(grant).await;
}

/// There is room for two waiters at the same moment, and neither releases before the other has woken up.
async fn two_at_once(stage: &Stage<'_>, [holder, first, second]: &mut Team) -> Option<()> {
    let permit = Mode::Permits {
        permits: 1,
        limit: Some(2),
    };
    let (held, wanted) = match stage.mode {
        Mode::Exclusive => return None,
        Mode::Shared => (vec![Mode::Exclusive], Mode::Shared),
        Mode::Permits { .. } => (vec![permit; 2], permit),
    };
    let mut grants = Vec::new();
    for mode in held {
        grants.push(hold_for_handoff(stage, holder, mode).await?);
    }
    let make_room = async {
        sleep(ENQUEUE).await;
        for grant in &grants {
            holder.release_once(grant).await;
        }
    };
    let wait = |client| timed(stage, stage.acquire(client, wanted, WAIT_MS));
    let (one, other, ()) = join!(wait(first), wait(second), make_room);
    join!(release(first, one), release(second, other));
    Some(())
}

/// No release wakes the waiter, so it must notice the expiry. If it does not, a third client shows that the lock is free.
async fn dead_holder(stage: &Stage<'_>, [holder, waiter, third]: &mut Team) -> Option<()> {
    hold(stage, holder).await?;
    let crash = async {
        sleep(ENQUEUE).await;
        holder.crash().await;
    };
    let began = Instant::now();
    let (taken, ()) = join!(
        stage.acquire(waiter, stage.rival_mode, 2 * TTL_MS + WAIT_MS),
        crash
    );
    if taken.is_none() {
        let proof = stage.poll(third, Duration::ZERO).await;
        stage.is_suspicious.set(
            proof.is_some() && began.elapsed() > Duration::from_millis(2 * TTL_MS) + HANDOFF_LIMIT,
        );
        release(third, proof).await;
    }
    release(waiter, taken).await;
    Some(())
}

/// The release comes after the waiter has found the lock held, but before it listens for the release.
async fn slow_waiter(stage: &Stage<'_>, [holder, waiter, _]: &mut Team, trip: u32) -> Option<()> {
    let grant = hold_for_handoff(stage, holder, stage.mode).await?;
    let wait = async |waiter: &mut Client| stage.acquire(waiter, stage.rival_mode, WAIT_MS).await;
    let (taken, ()) = join!(
        timed(
            stage,
            stage.during(Outage::Delay(WAITER_TRIP), waiter, wait)
        ),
        release_after(holder, &grant, middle_of(trip, WAITER_TRIP)),
    );
    release(waiter, taken).await;
    Some(())
}

/// A holder is killed after a renewal. Its lock is probed at the end of the run.
async fn crash_while_holding(stage: &Stage<'_>, holder: &mut Client) -> Option<()> {
    let (grant, ttl) = hold(stage, holder).await?;
    if holder.has(Feature::Renew) {
        holder.renew(&grant).await;
    } else if holder.has(Feature::AutoRenew) {
        sleep(ttl).await;
    }
    holder.crash().await;
    Some(())
}

/// A client is killed between two round trips, such as taking the lock and setting its expiry.
async fn crash_in_acquire(stage: &Stage<'_>, client: &mut Client, trip: u32) -> Option<()> {
    client.crash_after = Some(middle_of(trip, SLOW_TRIP));
    let acquire = async |client: &mut Client| stage.acquire(client, stage.mode, 0).await;
    let grant = stage
        .during(Outage::Delay(SLOW_TRIP), client, acquire)
        .await;
    release(client, grant).await;
    Some(())
}

/// Two clients find that a dead holder's lock has expired, and the faster one takes it first.
async fn slow_takeover(
    stage: &Stage<'_>,
    [holder, slow, fast]: &mut Team,
    trip: u32,
) -> Option<()> {
    let (_, ttl) = hold(stage, holder).await?;
    holder.crash().await;
    sleep(ttl + ENQUEUE).await;
    let acquire = async |client: &mut Client| stage.poll(client, Duration::ZERO).await;
    let overtake = async {
        sleep(middle_of(trip, SLOW_TRIP)).await;
        acquire(fast).await
    };
    let (one, other) = join!(
        stage.during(Outage::Delay(SLOW_TRIP), slow, acquire),
        overtake
    );
    join!(release(slow, one), release(fast, other));
    Some(())
}

/// A holder releases its lock after it has expired and changed hands.
async fn late_release(stage: &Stage<'_>, [holder, rival, third]: &mut Team) -> Option<()> {
    let (grant, ttl) = hold(stage, holder).await?;
    sleep(ttl).await;
    let taken = stage.poll(rival, ttl).await;
    holder.release_once(&grant).await;
    intrude(stage, third).await;
    release(rival, taken).await;
    Some(())
}

/// The lock expires and changes hands in the middle of its holder's release or renewal.
async fn slow_at_expiry(
    stage: &Stage<'_>,
    [holder, rival, third]: &mut Team,
    outage: Outage,
    trip: u32,
    renews: bool,
) -> Option<()> {
    let began = Instant::now();
    let (grant, ttl) = hold(stage, holder).await?;
    let lead = middle_of(trip, EXPIRY_TRIP);
    // The TTL started at some moment during the acquire.
    sleep(ttl.saturating_sub(lead + began.elapsed() / 2)).await;
    let call = async |holder: &mut Client| {
        if renews {
            holder.renew_once(&grant, None).await;
        } else {
            holder.release_once(&grant).await;
        }
    };
    let take_over = async {
        let taken = stage.poll(rival, lead + EXPIRY_TRIP).await;
        // The slow call may outlast the rival's lease.
        sleep(EXPIRY_TRIP + ENQUEUE).await;
        intrude(stage, third).await;
        release(rival, taken).await;
    };
    join!(stage.during(outage, holder, call), take_over);
    release(holder, Some(grant).filter(|_| renews)).await;
    Some(())
}
