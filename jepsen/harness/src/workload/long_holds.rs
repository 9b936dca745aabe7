//! The workload `long-holds`: locks are held across faults, however long the system is down.
//!
//! Each client holds a few locks with a TTL of minutes, and takes a new one in each step. So a fault always meets a hold
//! that was granted a moment ago. The holder releases it only when nodes have refused it to others since the last fault.
//!
//! These leases are never renewed, because an adapter may renew every lease for 2 s.

use std::collections::BTreeSet;
use std::time::Duration;

use jepsen_checker::{EventKind, Value};
use tokio::time::Instant;

use super::Workload;
use super::client::{Acquired, Client, TIMEOUT};
use super::fault_coverage::Epoch;
use super::long_hold_table::{Hold, LONGEST_CONTROL};
use super::slots::LOCKS;
use crate::history::Completion;

/// The first TTL is longer than a run waits for a restart. The others are for systems that refuse it.
const LONG_TTLS_MS: [u64; 3] = [300_000, 60_000, 15_000];
/// With more holds, a client releases its oldest although not every node has refused it.
const HOLDS_OF_CLIENT: usize = 3;
const SHORT_TIMEOUT: Duration = Duration::from_millis(300);
/// After this time, the end of a run begins no further release.
const LAST_RELEASES: Duration = Duration::from_secs(2);
/// The errors of a release that say that the hold has ended.
const NOT_HELD: [&str; 4] = ["not_held", "token_stale", "lease_ended", "lease_not_found"];

pub(super) async fn long_holds(client: &mut Client) {
    let (shared, me) = (client.shared.clone(), client.number);
    // A client that hangs at a broken node takes no lock that this node misses. A slow system gets patience in the end.
    if !shared.is_healed() && client.succeeded.elapsed() < TIMEOUT {
        client.timeout = SHORT_TIMEOUT;
    }
    // After a grant, a refusal is known to come from a node that works.
    let lock = client.choose_lock(Workload::LongHolds, LOCKS);
    let (node, epoch) = (client.node, shared.coverage.lock().epoch());
    let acquired = client.ask(&lock, client.ttl_ms).await;
    client.timeout = TIMEOUT;
    let Acquired::Granted(grant) = acquired else {
        return;
    };
    client.release(&grant).await;
    client.read_newest_hold().await;
    for hold in shared.long_holds.list(|hold| hold.client != me) {
        let is_open = !hold.contended.contains(&(epoch, node));
        if client.should_stop() || is_open && !contend(client, hold.lock(), epoch).await {
            return;
        }
    }
    let has_room = shared.long_holds.list(|hold| hold.client == me).len() <= HOLDS_OF_CLIENT;
    if has_room && let Some(hold) = take_hold(client).await {
        shared.long_holds.add(hold);
    }
    release_contended_holds(client).await;
    if shared.is_healed()
        && let Some(age) = shared.long_holds.begin_control()
    {
        let is_kept = run_control(client, LONGEST_CONTROL.min(age + age / 2)).await;
        shared.long_holds.end_control(age, is_kept);
    }
}

/// Returns whether the node has answered, and the client is still there.
async fn contend(client: &mut Client, lock: &str, epoch: Epoch) -> bool {
    let (shared, node) = (client.shared.clone(), client.node);
    let acquired = client.try_lock(lock).await;
    if matches!(acquired, Acquired::Pending) || client.node != node {
        return false;
    }
    // The holder may have begun to release it.
    let Some(hold) = shared.long_holds.list(|hold| hold.lock() == lock).pop() else {
        return true;
    };
    if let Acquired::Granted(_) = acquired {
        shared.long_holds.note_loss(&hold);
    }
    shared.long_holds.note_contention(lock, epoch, node);
    true
}

async fn take_hold(client: &mut Client) -> Option<Hold> {
    let (shared, me) = (client.shared.clone(), client.number);
    // An acquire without an answer may block its lock for minutes, so each has a lock of its own.
    let lock = shared.new_lock(Workload::LongHolds.into_str());
    for ttl_ms in LONG_TTLS_MS {
        let is_after_faults = shared.is_healed();
        match client.ask(&lock, ttl_ms).await {
            Acquired::Granted(grant) => {
                let real_ms = grant.ttl_ms.unwrap_or(ttl_ms);
                shared.long_holds.note_grant(real_ms);
                return Some(Hold {
                    client: me,
                    grant,
                    ttl_ms: real_ms,
                    is_ttl_certain: real_ms != ttl_ms || !client.is_adapter(),
                    is_after_faults,
                    contended: BTreeSet::new(),
                });
            }
            Acquired::Held | Acquired::Failed | Acquired::Done => {}
            Acquired::Pending => break,
        }
    }
    None
}

/// The newest hold stays, for the next fault.
async fn release_contended_holds(client: &mut Client) {
    let (shared, me) = (client.shared.clone(), client.number);
    let mut own = shared.long_holds.list(|hold| hold.client == me);
    let mut is_too_many = own.len() > HOLDS_OF_CLIENT;
    own.pop();
    for hold in own {
        let needed = if is_too_many {
            1
        } else {
            shared.members().len()
        };
        let epoch = shared.coverage.lock().epoch();
        if hold.count_nodes(epoch) >= needed && !client.should_stop() {
            release(client, &hold).await;
            is_too_many = false;
        }
    }
}

/// Call this at the end of a run, so that a cluster that goes on running keeps no locks.
pub(super) async fn release_all(client: &mut Client) {
    let (shared, me) = (client.shared.clone(), client.number);
    let began = Instant::now();
    for hold in shared.long_holds.list(|hold| hold.client == me) {
        if began.elapsed() > LAST_RELEASES || release(client, &hold).await.kind == EventKind::Fail {
            return;
        }
    }
}

async fn release(client: &mut Client, hold: &Hold) -> Completion {
    let shared = client.shared.clone();
    shared.long_holds.remove(|it| it.lock() == hold.lock());
    let answer = client.release_once(&hold.grant).await;
    if answer.value.field("was_held") == Some(&Value::Bool(false))
        || answer.code().is_some_and(|code| NOT_HELD.contains(&code))
    {
        shared.long_holds.note_loss(hold);
    }
    answer
}

/// Returns whether a new hold lasts for `duration`, or `None` if the answers do not tell or the run ends.
async fn run_control(client: &mut Client, duration: Duration) -> Option<bool> {
    let hold = take_hold(client).await?;
    let duration = duration.min(Duration::from_millis(hold.ttl_ms).mul_f64(0.9));
    while hold.grant.asked.elapsed() < duration && !client.should_stop() {
        client.pause(100, 100).await;
    }
    let is_over = hold.grant.asked.elapsed() >= duration;
    let acquired = client.try_lock(hold.lock()).await;
    let released = release(client, &hold).await;
    let was_held = released.value.field("was_held") == Some(&Value::Bool(true));
    match acquired {
        Acquired::Granted(_) => Some(false),
        Acquired::Held if is_over => Some(true),
        _ => (is_over && was_held).then_some(true),
    }
}
