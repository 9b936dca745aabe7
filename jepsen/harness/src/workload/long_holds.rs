//! The workload `long-holds`: locks are held across faults, however long the system is down.
//!
//! Each client holds a few locks with a TTL of minutes, and takes a new one in each step. So a fault always meets a hold
//! that was granted a moment ago. The holder releases it only when nodes have refused it to others since the last fault.
//!
//! These leases are never renewed, because an adapter may renew every lease for 2 s.

use std::collections::BTreeSet;
use std::time::Duration;

use jepsen_checker::{EventKind, Value};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::Workload;
use super::client::{Acquired, Client, Grant, TIMEOUT, TTL_MS};
use super::fault_coverage::Epoch;
use super::shared::{LOCKS, SLOTS};
use crate::history::{Completion, number};
use crate::system::{Feature, Lease, LockRequest};

/// The first TTL is longer than a run waits for a restart. The others are for systems that refuse it.
const LONG_TTLS_MS: [u64; 3] = [300_000, 60_000, 15_000];
/// With more holds, a client releases its oldest although not every node has refused it.
const HOLDS_OF_CLIENT: usize = 3;
const SHORT_TIMEOUT: Duration = Duration::from_millis(300);
const LONGEST_CONTROL: Duration = Duration::from_secs(45);
/// After this time, the end of a run begins no further release.
const LAST_RELEASES: Duration = Duration::from_secs(2);
/// The errors of a release that say that the hold has ended.
const NOT_HELD: [&str; 4] = ["not_held", "token_stale", "lease_ended", "lease_not_found"];

/// Whether the history of the workload can be judged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LongHoldsOutcome {
    Usable,
    NeverGranted,
    /// A long lease has ended early without any fault.
    TtlIgnored,
    /// A hold was lost, and the control had no time, or no clear answers.
    InDoubt,
}

impl LongHoldsOutcome {
    /// Says what the run has not shown.
    pub(crate) fn describe(self) -> Option<&'static str> {
        Some(match self {
            Self::Usable => return None,
            Self::NeverGranted => "no lease with a long `ttl_ms` was granted",
            Self::TtlIgnored => {
                "a lease ended long before its `ttl_ms` without any fault; pass `ttl_ms` on to the system"
            }
            Self::InDoubt => {
                "a long hold was lost, but the run could not find out whether the adapter passes `ttl_ms` on"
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
    ttl_ms: u64,
    /// Whether the system is known to have got the TTL.
    is_ttl_certain: bool,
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
        match self.0.lock().control {
            Control::Needed(age) => age < LONGEST_CONTROL,
            control => control == Control::Running,
        }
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
        if hold.grant.may_have_expired(hold.ttl_ms) {
            return;
        }
        let (mut state, age) = (self.0.lock(), hold.grant.asked.elapsed());
        // Every adapter must keep a lease for the usual TTL.
        let is_certain = hold.is_ttl_certain || !hold.grant.may_have_expired(TTL_MS);
        state.control = match state.control {
            _ if is_certain => Control::Passed,
            Control::Passed | Control::Failed => state.control,
            _ if hold.is_after_faults => Control::Failed,
            Control::NotNeeded => Control::Needed(age),
            Control::Needed(youngest) => Control::Needed(youngest.min(age)),
            Control::Running => Control::Running,
        };
    }

    /// Returns the age of the lost hold, if this client is to run the control. A shorter control would prove nothing.
    fn begin_control(&self) -> Option<Duration> {
        let mut state = self.0.lock();
        match state.control {
            Control::Needed(age) if age < LONGEST_CONTROL => {
                state.control = Control::Running;
                Some(age)
            }
            _ => None,
        }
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
        let is_open = !hold.contended.contains(&(epoch, node));
        if client.should_stop() || is_open && !contend(client, hold.lock(), epoch).await {
            return;
        }
    }
    let has_room = shared.long_holds.list(|hold| hold.client == me).len() <= HOLDS_OF_CLIENT;
    if has_room && let Some(hold) = take_hold(client).await {
        shared.long_holds.0.lock().holds.push(hold);
    }
    release_contended_holds(client).await;
    if shared.is_healed()
        && let Some(age) = shared.long_holds.begin_control()
    {
        let is_kept = run_control(client, LONGEST_CONTROL.min(age + age / 2)).await;
        let control = &mut shared.long_holds.0.lock().control;
        *control = match (is_kept, *control) {
            (_, decided @ (Control::Passed | Control::Failed)) => decided,
            (Some(false), _) => Control::Failed,
            (Some(true), _) => Control::Passed,
            (None, _) => Control::Needed(age),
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

/// Returns whether the node has answered, and the client is still there.
async fn contend(client: &mut Client, lock: &str, epoch: Epoch) -> bool {
    let (shared, node) = (client.shared.clone(), client.node());
    let acquired = try_lock(client, lock).await;
    if matches!(acquired, Acquired::Pending) || client.node() != node {
        return false;
    }
    // The holder may have begun to release it.
    let Some(hold) = shared.long_holds.list(|hold| hold.lock() == lock).pop() else {
        return true;
    };
    if let Acquired::Granted(_) = acquired {
        shared.long_holds.note_loss(&hold);
    }
    for hold in &mut shared.long_holds.0.lock().holds {
        if hold.lock() == lock {
            hold.contended.insert((epoch, node));
        }
    }
    true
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
        let is_after_faults = shared.is_healed();
        match ask(client, &lock, ttl_ms).await {
            Acquired::Granted(grant) => {
                let real_ms = grant.ttl_ms.unwrap_or(ttl_ms);
                shared.long_holds.0.lock().has_granted |= real_ms > TTL_MS;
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
    let is_other = |other: &Hold| other.lock() != hold.lock();
    shared.long_holds.0.lock().holds.retain(is_other);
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
    let acquired = try_lock(client, hold.lock()).await;
    let released = release(client, &hold).await;
    let was_held = released.value.field("was_held") == Some(&Value::Bool(true));
    match acquired {
        Acquired::Granted(_) => Some(false),
        Acquired::Held if is_over => Some(true),
        _ => (is_over && was_held).then_some(true),
    }
}
