//! The workload `late-holders`: a lock is always held and always wanted. Most holders behave like a paused program: they
//! let the lease expire, and renew and release it when another client has the lock, or when they have it again themselves.

use std::time::Duration;

use rand::RngExt;
use tokio::time::Instant;

use super::Workload;
use super::abandoned::{abandon, use_too_late};
use super::client::{Acquired, Client};
use super::grant::{Grant, TTL_MS};
use crate::system::{Feature, LockRequest};

/// How long a client asks for the lock, or waits for the next holder, before it goes on to its next step.
const PATIENCE: Duration = Duration::from_millis(2 * TTL_MS);
const SHORTEST_POLL: Duration = Duration::from_millis(50);

pub(super) async fn late_holders(client: &mut Client) {
    let lock = client.choose_contended_lock(Workload::LateHolders);
    let Some(grant) = contend(client, &lock).await else {
        return;
    };
    let shared = client.shared.clone();
    let lease = &grant.lease;
    shared
        .last_holders
        .lock()
        .insert(lock.clone(), lease.clone());
    // After the faults, renewals and releases must be seen to succeed.
    let longest_ms = if shared.is_healed() {
        100
    } else {
        client.ttl_ms / 2
    };
    if client.has(Feature::Renew) && client.chance(0.3) {
        client.pause(longest_ms / 2, longest_ms).await;
        client.renew(&grant).await;
    }
    if client.chance(0.15) {
        return abandon(client, grant).await;
    }
    if shared.is_healed() || client.chance(0.3) {
        client.pause(0, longest_ms).await;
        return client.release(&grant).await;
    }
    let until = Instant::now() + PATIENCE;
    let is_last = || shared.last_holders.lock().get(&lock) == Some(lease);
    while is_last() && Instant::now() < until && !shared.is_healed() && !client.should_stop() {
        client.pause(10, 10).await;
    }
    if is_last() {
        // A release would hide that the lease does not expire.
        return abandon(client, grant).await;
    }
    use_too_late(client, &grant).await;
}

/// Asks again and again. All clients do so at the same moments, which finds a check that is not atomic with its change.
async fn contend(client: &mut Client, lock: &str) -> Option<Grant> {
    let interval_ns = (client.pace / 2)
        .clamp(SHORTEST_POLL, PATIENCE / 4)
        .as_nanos() as u64;
    let waits = client.chance(0.3);
    let until = Instant::now() + PATIENCE;
    while Instant::now() < until && !client.should_stop() {
        let left_ns = interval_ns - client.shared.recorder.now_ns() % interval_ns;
        tokio::time::sleep(Duration::from_nanos(left_ns)).await;
        let wait_ms = u64::from(waits) * client.rng.random_range(100..TTL_MS + 1_000);
        let acquired = client.request(LockRequest::exclusive(lock), client.ttl_ms, wait_ms);
        match acquired.await {
            Acquired::Granted(grant) => return Some(grant),
            Acquired::Held | Acquired::Failed | Acquired::Done => {}
            Acquired::Pending => break,
        }
        if client.has(Feature::Read) && client.chance(0.2) {
            client.read_holders(lock).await;
        }
    }
    None
}
