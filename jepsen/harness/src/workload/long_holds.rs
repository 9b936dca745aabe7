//! The workload `long-holds`: locks are held across faults, however long the system is down.
//!
//! Each client holds a few locks with a TTL of minutes, and takes a new one in each step. So a fault always meets a hold
//! that was granted a moment ago. The holder releases it only when nodes have refused it to others since the last fault.
//!
//! These leases are never renewed, because an adapter may renew every lease for 2 s.

use std::collections::BTreeSet;
use std::time::Duration;

use jepsen_checker::lock_operation::shortest_life_ns;
use jepsen_checker::{EventKind, Value};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::Workload;
use super::client::{Acquired, Client, Grant, TIMEOUT, TTL_MS};
use super::fault_coverage::Epoch;
use super::shared::{LOCKS, SLOTS};
use crate::history::number;
use crate::system::{Feature, Lease, LockRequest};

/// The first TTL is longer than a run waits for a restart. The others are for systems that refuse it.
const LONG_TTLS_MS: [u64; 3] = [300_000, 60_000, 15_000];
/// With more holds, a client releases its oldest although not every node has refused it.
const HOLDS_OF_CLIENT: usize = 3;
const SHORT_TIMEOUT: Duration = Duration::from_millis(300);
const LONGEST_CONTROL: Duration = Duration::from_secs(25);
/// The errors of a release that say that the hold has ended.
const NOT_HELD: [&str; 4] = ["not_held", "token_stale", "lease_ended", "lease_not_found"];

/// Whether the history of the workload can be judged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LongHoldsOutcome {
    Usable,
    NeverGranted,
    /// A long lease has ended early without any fault.
    TtlIgnored,
    /// A hold was lost, and the run ended before the control.
    InDoubt,
}

impl LongHoldsOutcome {
    /// Says what the run has not shown.
    pub(crate) fn describe(self) -> Option<&'static str> {
        Some(match self {
            Self::Usable => return None,
            Self::NeverGranted => "no lease with a `ttl_ms` of 15 s or more was granted",
            Self::TtlIgnored => {
                "a lease ended long before its `ttl_ms` without any fault; pass `ttl_ms` on to the system"
            }
            Self::InDoubt => {
                "a long hold was lost, but there was no time to see whether the adapter passes `ttl_ms` on"
            }
        })
    }
}

#[derive(Debug, Default)]
pub(crate) struct LongHolds(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    holds: Vec<Hold>,
    has_granted: bool,
    control: Control,
}

#[derive(Clone, Debug)]
struct Hold {
    client: usize,
    grant: Grant,
    asked: Instant,
    is_of_adapter: bool,
    is_after_faults: bool,
    /// The nodes that have answered another client's request for the lock, and when.
    contended: BTreeSet<(Epoch, usize)>,
}

/// A lost hold convicts the system only if its adapter passes the TTL on. So after the faults, one more hold must last.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Control {
    #[default]
    NotNeeded,
    /// The youngest lost hold had this age.
    Needed(Duration),
    Running,
    /// The loss is the system's fault.
    Passed,
    Failed,
}

impl Hold {
    fn lock(&self) -> &str {
        &self.grant.locks[0].0
    }

    fn count_nodes(&self, epoch: Epoch) -> usize {
        self.contended.range((epoch, 0)..).count()
    }
}

impl LongHolds {
    pub(crate) fn is_waiting_for_control(&self) -> bool {
        matches!(self.0.lock().control, Control::Needed(_) | Control::Running)
    }

    pub(crate) fn conclude(&self) -> LongHoldsOutcome {
        let state = self.0.lock();
        match state.control {
            Control::Failed => LongHoldsOutcome::TtlIgnored,
            Control::Needed(_) | Control::Running => LongHoldsOutcome::InDoubt,
            Control::NotNeeded | Control::Passed if state.has_granted => LongHoldsOutcome::Usable,
            Control::NotNeeded | Control::Passed => LongHoldsOutcome::NeverGranted,
        }
    }

    fn note_loss(&self, hold: &Hold) {
        let (mut state, age) = (self.0.lock(), hold.asked.elapsed());
        // No adapter may end a lease sooner, whatever it does with the TTL.
        let is_certain = age < Duration::from_nanos(shortest_life_ns(Some(TTL_MS)));
        state.control = match state.control {
            _ if is_certain || !hold.is_of_adapter => Control::Passed,
            Control::Passed | Control::Failed => state.control,
            _ if hold.is_after_faults => Control::Failed,
            Control::NotNeeded => Control::Needed(age),
            Control::Needed(youngest) => Control::Needed(youngest.min(age)),
            Control::Running => Control::Running,
        };
    }

    /// Returns how long the control must hold its lock, if this client is to run it.
    fn begin_control(&self) -> Option<Duration> {
        let mut state = self.0.lock();
        let Control::Needed(age) = state.control else {
            return None;
        };
        state.control = Control::Running;
        Some(LONGEST_CONTROL.min(2 * age))
    }

    fn list(&self, is_wanted: impl Fn(&Hold) -> bool) -> Vec<Hold> {
        let state = self.0.lock();
        let wanted = state.holds.iter().filter(|hold| is_wanted(hold));
        wanted.cloned().collect()
    }
}

pub(super) async fn read_newest_hold(client: &mut Client) {
    let newest = client.shared.long_holds.0.lock().holds.last().cloned();
    if let Some(hold) = newest.filter(|_| client.has(Feature::Read)) {
        client.read_holders(hold.lock()).await;
    }
}

pub(super) async fn long_holds(client: &mut Client) {
    let (shared, me) = (client.shared.clone(), client.number);
    // A client that hangs at a broken node takes no lock that this node misses. A slow system gets patience in the end.
    if !shared.is_healed() && client.succeeded.elapsed() < TIMEOUT {
        client.timeout = SHORT_TIMEOUT;
    }
    // After a grant, a refusal is known to come from a node that works.
    let lock = client.choose_lock(Workload::LongHolds, LOCKS);
    let (node, epoch) = (client.node(), shared.coverage.lock().epoch());
    let acquired = ask(client, &lock, TTL_MS).await;
    client.timeout = TIMEOUT;
    let Acquired::Granted(grant) = acquired else {
        return;
    };
    client.release(&grant).await;
    read_newest_hold(client).await;
    for hold in shared.long_holds.list(|hold| hold.client != me) {
        if client.node() == node && !hold.contended.contains(&(epoch, node)) {
            contend(client, hold.lock(), epoch).await;
        }
    }
    let has_room = shared.long_holds.list(|hold| hold.client == me).len() <= HOLDS_OF_CLIENT;
    if has_room && let Some(hold) = take_hold(client).await {
        shared.long_holds.0.lock().holds.push(hold);
    }
    release_contended_holds(client).await;
    if shared.is_healed()
        && let Some(duration) = shared.long_holds.begin_control()
    {
        let is_kept = run_control(client, duration).await;
        let control = &mut shared.long_holds.0.lock().control;
        *control = match (is_kept, *control) {
            (_, decided @ (Control::Passed | Control::Failed)) => decided,
            (Some(false), _) => Control::Failed,
            (Some(true), _) => Control::Passed,
            (None, _) => Control::Needed(duration / 2),
        };
    }
}

/// Asks for a lock without waiting, and gives it back at once.
async fn try_lock(client: &mut Client, lock: &str) -> Acquired {
    let acquired = ask(client, lock, TTL_MS).await;
    if let Acquired::Granted(grant) = &acquired {
        client.release(grant).await;
    }
    acquired
}

async fn ask(client: &mut Client, lock: &str, ttl_ms: u64) -> Acquired {
    let (lease, request_id) = (
        Lease::random(&mut client.rng),
        client.shared.new_request_id(),
    );
    let (locks, ttl) = ([LockRequest::exclusive(lock)], ("ttl_ms", number(ttl_ms)));
    let acquired = client.try_acquire(&locks, &lease, 0, &request_id, vec![ttl]);
    acquired.await
}

async fn contend(client: &mut Client, lock: &str, epoch: Epoch) {
    let (shared, node) = (client.shared.clone(), client.node());
    let acquired = try_lock(client, lock).await;
    // The holder may have begun to release it.
    let Some(hold) = shared.long_holds.list(|hold| hold.lock() == lock).pop() else {
        return;
    };
    match acquired {
        Acquired::Pending => return,
        Acquired::Granted(_) => shared.long_holds.note_loss(&hold),
        Acquired::Failed | Acquired::Done => {}
    }
    for hold in &mut shared.long_holds.0.lock().holds {
        if hold.lock() == lock {
            hold.contended.insert((epoch, node));
        }
    }
}

async fn take_hold(client: &mut Client) -> Option<Hold> {
    let (shared, me) = (client.shared.clone(), client.number);
    // An acquire without an answer may block its lock for minutes, so each has a lock of its own.
    let name = Workload::LongHolds.into_str();
    let lock = format!(
        "{name}/{}",
        LOCKS + SLOTS * shared.unique_value().unsigned_abs()
    );
    for ttl_ms in LONG_TTLS_MS {
        let (asked, is_after_faults) = (Instant::now(), shared.is_healed());
        match ask(client, &lock, ttl_ms).await {
            Acquired::Granted(grant) => {
                shared.long_holds.0.lock().has_granted = true;
                return Some(Hold {
                    client: me,
                    grant,
                    asked,
                    is_of_adapter: client.is_adapter(),
                    is_after_faults,
                    contended: BTreeSet::new(),
                });
            }
            Acquired::Failed | Acquired::Done => {}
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
        if hold.count_nodes(epoch) >= needed {
            release(client, &hold).await;
            is_too_many = false;
        }
    }
}

/// Call this at the end of a run, so that a cluster that goes on running keeps no locks.
pub(super) async fn release_all(client: &mut Client) {
    let (shared, me) = (client.shared.clone(), client.number);
    for hold in shared.long_holds.list(|hold| hold.client == me) {
        if !release(client, &hold).await {
            return;
        }
    }
}

/// Returns whether the release has succeeded.
async fn release(client: &mut Client, hold: &Hold) -> bool {
    let shared = client.shared.clone();
    let is_other = |other: &Hold| other.lock() != hold.lock();
    shared.long_holds.0.lock().holds.retain(is_other);
    let grant = &hold.grant;
    let answer = client.send(&grant.lease.release(&grant.locks)).await;
    if answer.value.field("was_held") == Some(&Value::Bool(false))
        || answer.code().is_some_and(|code| NOT_HELD.contains(&code))
    {
        shared.long_holds.note_loss(hold);
    }
    answer.kind == EventKind::Ok
}

/// Returns whether a new hold lasts for `duration`, or `None` if a request fails or the run ends.
async fn run_control(client: &mut Client, duration: Duration) -> Option<bool> {
    let hold = take_hold(client).await?;
    while hold.asked.elapsed() < duration && !client.should_stop() {
        client.pause(100, 100).await;
    }
    let is_over = hold.asked.elapsed() >= duration;
    let acquired = try_lock(client, hold.lock()).await;
    release(client, &hold).await;
    match acquired {
        Acquired::Granted(_) => Some(false),
        Acquired::Failed if is_over => Some(true),
        _ => None,
    }
}
