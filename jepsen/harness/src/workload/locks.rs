//! Workloads that use only locks, and no resources.

use std::time::Duration;

use jepsen_checker::EventKind;
use jepsen_checker::lock_operation::Mode;
use rand::RngExt;

use super::Workload;
use super::abandoned::abandon;
use super::client::{Acquired, Client, TIMEOUT};
use super::grant::{Grant, TTL_MS};
use super::slots::{LOCKS, LOCKS_OF_LONG_HOLDS};
use crate::system::{Feature, Lease, LockRequest};

const PERMITS: u64 = 3;

pub(super) async fn read_write(client: &mut Client) {
    let mode = if client.chance(0.7) {
        Mode::Shared
    } else {
        Mode::Exclusive
    };
    use_lock(client, Workload::ReadWrite, mode).await;
}

pub(super) async fn semaphore(client: &mut Client) {
    // Most libraries acquire one permit at a time.
    let permits = if client.is_adapter() || client.chance(0.8) {
        1
    } else {
        2
    };
    let limit = Some(PERMITS);
    let mode = Mode::Permits { permits, limit };
    use_lock(client, Workload::Semaphore, mode).await;
}

/// Acquires a lock, holds it briefly, and releases it or lets its lease expire.
pub(super) async fn use_lock(client: &mut Client, workload: Workload, mode: Mode) {
    let mut lock = client.choose_lock(workload, LOCKS);
    // Some clients acquire a lock and its partner, in either order: this causes deadlocks.
    let with_partner = client.has(Feature::RequestIds) && client.chance(0.3);
    if with_partner && client.chance(0.5) {
        lock = partner(&lock);
    }
    let lease = Lease::random(&mut client.rng);
    let wait_ms = if client.chance(0.4) {
        0
    } else {
        client.rng.random_range(100..2_500)
    };
    let request = [LockRequest {
        lock: lock.clone(),
        mode,
    }];
    if let Some(grant) = client.acquire(&request, &lease, wait_ms, None).await {
        if with_partner {
            use_partner(client, mode, &grant).await;
        }
        hold_and_release(client, mode, &grant).await;
    }
    if client.has(Feature::Read) && client.chance(0.25) {
        client.read_holders(&lock).await;
    }
}

/// Each lock has one partner, so that the histories of only two locks depend on each other.
fn partner(lock: &str) -> String {
    match lock.strip_suffix('+') {
        Some(lock) => lock.to_owned(),
        None => format!("{lock}+"),
    }
}

/// Acquires the partner of a held lock with the same lease, and releases the partner. The lease may expire during the
/// wait. Sometimes acquires the partner again and repeats the first release, which must have no effect.
async fn use_partner(client: &mut Client, mode: Mode, first: &Grant) {
    let request = [LockRequest {
        lock: partner(&first.locks[0].0),
        mode,
    }];
    client.pause(200, 1_200).await;
    let wait_ms = client.rng.random_range(TTL_MS - 500..TTL_MS + 1_500);
    let lease = &first.lease;
    let Some(grant) = client.acquire(&request, lease, wait_ms, None).await else {
        return;
    };
    client.pause(0, 30).await;
    client.release(&grant).await;
    if client.chance(0.5) {
        let Some(again) = client.acquire(&request, lease, wait_ms, None).await else {
            return;
        };
        client.release(&grant).await;
        client.pause(0, 30).await;
        client.release(&again).await;
    }
}

async fn hold_and_release(client: &mut Client, mode: Mode, grant: &Grant) {
    client.pause(0, 60).await;
    if client.has(Feature::Renew) && client.chance(0.3) && !client.renew(grant).await {
        // The client cannot rely on the lock any more.
        return;
    }
    if client.chance(0.1) {
        // As if the client had crashed: the lease expires.
        if mode == Mode::Exclusive {
            abandon(client, grant.clone()).await;
        }
        return;
    }
    // Knowing the fencing token must not be enough. But an adapter need not expect a lease that it has never seen.
    if !client.is_adapter() && client.chance(0.05) {
        let stranger = Lease::random(&mut client.rng);
        client.send(&stranger.release(&grant.locks)).await;
    }
    if client.has(Feature::RequestIds) && client.chance(0.1) {
        client.send(&grant.lease.revoke()).await;
    } else {
        client.release(grant).await;
    }
}

/// Renews a lease shortly before or after it expires.
pub(super) async fn lease_churn(client: &mut Client) {
    let lock = client.choose_lock(Workload::LeaseChurn, LOCKS_OF_LONG_HOLDS);
    let lease = Lease::random(&mut client.rng);
    let request = [LockRequest::exclusive(&lock)];
    let Some(grant) = client.acquire(&request, &lease, 3_000, None).await else {
        return;
    };
    for _ in 0..client.rng.random_range(1..3) {
        client.pause(client.ttl_ms - 300, client.ttl_ms + 150).await;
        if client.should_stop() || !client.renew(&grant).await {
            break;
        }
    }
    if client.chance(0.8) {
        client.release(&grant).await;
    } else {
        abandon(client, grant).await;
    }
}

/// Either tries to become the leader and leads for a while, or reads who the leader is.
pub(super) async fn election(client: &mut Client) {
    let lock = client.choose_lock(Workload::Election, LOCKS);
    if client.chance(0.5) {
        client.read_holders(&lock).await;
        return;
    }
    let lease = Lease::random(&mut client.rng);
    let value = format!("candidate-{}", client.shared.unique_value());
    let value = client.has(Feature::Update).then_some(&*value);
    let request = [LockRequest::exclusive(&lock)];
    let Some(grant) = client.acquire(&request, &lease, 2_000, value).await else {
        return;
    };
    for _ in 0..client.rng.random_range(1..5) {
        client.pause(50, 300).await;
        if client.has(Feature::Renew) && !client.renew(&grant).await {
            return;
        }
        if let (true, Some(token)) = (client.has(Feature::Update), grant.locks[0].1) {
            let value = format!("leader-{}", client.shared.unique_value());
            client.send(&grant.lease.update(&lock, token, &value)).await;
        }
    }
    if client.chance(0.8) {
        client.release(&grant).await;
    } else {
        abandon(client, grant).await;
    }
}

/// Sends the same request to several nodes, with very short timeouts.
pub(super) async fn blind_retries(client: &mut Client) {
    let lock = client.choose_lock(Workload::BlindRetries, LOCKS);
    let lease = Lease::random(&mut client.rng);
    let request_id = client.shared.new_request_id();
    let request = [LockRequest::exclusive(&lock)];
    let wait_ms = if client.chance(0.5) { 0 } else { 500 };
    let mut held = None;
    for attempt in 0..6 {
        shorten_timeout(client, attempt);
        let acquired = client.try_acquire(&request, &lease, wait_ms, &request_id, Vec::new());
        match acquired.await {
            Acquired::Granted(grant) => held = Some(grant),
            Acquired::Held | Acquired::Failed | Acquired::Done => break,
            Acquired::Pending => {}
        }
        if held.is_some() && client.chance(0.6) {
            break;
        }
        client.switch_node();
    }
    if let Some(grant) = &held {
        // Without a hold, no other client could be seen to get the lock too.
        client.pause(0, 60).await;
        for attempt in 0..4 {
            shorten_timeout(client, attempt);
            let released = client.send(&grant.lease.release(&grant.locks)).await;
            if released.kind == EventKind::Ok && client.chance(0.6) {
                break;
            }
            client.switch_node();
        }
    }
    client.timeout = TIMEOUT;
    if held.is_none() {
        let cancel = client.cancel_sometimes(Some(&lock), &lease, &request_id);
        cancel.await;
    }
}

/// Sets a short timeout, which doubles with each attempt.
fn shorten_timeout(client: &mut Client, attempt: u32) {
    let timeout = Duration::from_millis(client.rng.random_range(2..40) << attempt);
    client.timeout = timeout.min(TIMEOUT);
}
