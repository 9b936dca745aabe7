//! A client that has let a lease expire comes back to its lock, and asks until it gets the lock again. So the check
//! `expiry` sees the lock become free, even if other clients have gone on to other locks.
//!
//! Then the client renews and releases its old grant, while it has the new one or afterwards. That must have no effect.
//!
//! An adapter's lock may last as long as its holder's process, so its client is killed: at once, or when the lock has
//! outlived its TTL.

use std::time::{Duration, Instant};

use super::client::{Acquired, Client};
use super::grant::{Abandoned, Grant, TTL_MS};
use super::trials::TRIALS;
use super::{Workload, long_holds};
use crate::system::Feature;

/// With so many locks to come back to, a client forgets further ones.
const MAX_ABANDONED: usize = 3;
const PROBES_PER_STEP: usize = 4;

/// Leaves an exclusive lock as a crashed or stalled application would.
pub(super) async fn abandon(client: &mut Client, grant: Grant) {
    remember(client, grant.locks[0].0.clone(), Some(grant));
    // Only a surviving process can release too late.
    if client.is_adapter() && client.workload != Workload::LateHolders && client.chance(0.3) {
        client.crash().await;
    }
}

/// Kills a client whose process may keep a lock alive that its workload no longer uses.
pub(super) async fn crash_if_blocking(client: &mut Client) {
    let is_blocking = {
        let leases = client.shared.open_leases.lock();
        leases.may_block_others(client.number)
            || client.has(Feature::AutoRenew) && leases.has_any(client.number)
    };
    // Long holds must outlast the faults.
    if is_blocking
        && !client.should_stop()
        && (client.workload != Workload::LongHolds || client.shared.is_healed())
    {
        long_holds::release_all(client).await;
        let me = client.number;
        client.shared.long_holds.remove(|hold| hold.client == me);
        client.crash().await;
    }
}

/// After the faults, requests the locks of an adapter that may be stuck, even if the workloads have moved on.
pub(super) async fn probe_locks(client: &mut Client) {
    for _ in 0..PROBES_PER_STEP {
        if !client.shared.is_healed() || client.should_stop() {
            return;
        }
        let Some(lock) = client.shared.open_leases.lock().next_probe() else {
            return;
        };
        match client.request(lock, TTL_MS, 0).await {
            Acquired::Granted(grant) => client.release(&grant).await,
            _ => return client.switch_node(),
        }
    }
}

/// Replaces the workload after a single trial. A grant of another lock shows that the system serves.
pub(crate) async fn probe_only(client: &mut Client) {
    probe_locks(client).await;
    client.try_lock(&client.shared.new_lock(TRIALS)).await;
    crash_if_blocking(client).await;
}

pub(super) fn remember(client: &mut Client, lock: String, grant: Option<Grant>) {
    if client.abandoned.len() < MAX_ABANDONED {
        // The first request comes a little too early, so that it can show an early expiry.
        let due = Instant::now() + Duration::from_millis(client.ttl_ms * 3 / 4);
        client.abandoned.push_back(Abandoned { lock, grant, due });
    }
}

/// Asks for one abandoned lock, if it is time: once during the faults, and afterwards until it is free.
pub(super) async fn come_back(client: &mut Client) {
    let is_due = |it: &mut Abandoned| it.due <= Instant::now();
    let Some(abandoned) = client.abandoned.pop_front_if(is_due) else {
        return;
    };
    let new = loop {
        match client.ask(&abandoned.lock, client.ttl_ms).await {
            Acquired::Granted(new) => break new,
            // A lease must expire however often others ask for its lock. `probe_locks` does this for adapters.
            Acquired::Held
                if !client.is_adapter() && client.shared.is_healed() && !client.should_stop() =>
            {
                client.pause(200, 400).await;
                client.take_turn();
            }
            _ => return client.abandoned.push_back(abandoned),
        }
    };
    let Some(old) = &abandoned.grant else {
        return client.release(&new).await;
    };
    if client.chance(0.5) {
        client.release(&new).await;
        return use_too_late(client, old).await;
    }
    use_too_late(client, old).await;
    // Without `was_held`, only a further grant shows that the release has freed the lock.
    client.try_lock(&abandoned.lock).await;
    client.release(&new).await;
}

/// Renews and releases a grant whose lock has gone to another lease.
pub(super) async fn use_too_late(client: &mut Client, grant: &Grant) {
    // After the faults, the check `recovery` expects renewals to succeed.
    if client.has(Feature::Renew) && !client.shared.is_healed() && client.chance(0.7) {
        client.renew_once(grant, None).await;
    }
    client.release_once(grant).await;
}
