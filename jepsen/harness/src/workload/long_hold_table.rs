//! Remembers the holds of the workload `long-holds`, and decides whether the loss of one is the system's fault.

use std::collections::BTreeSet;
use std::time::Duration;

use parking_lot::Mutex;

use super::fault_coverage::Epoch;
use super::grant::{Grant, TTL_MS};

pub(super) const LONGEST_CONTROL: Duration = Duration::from_secs(45);

/// Whether the history of the workload can be checked.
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
                "a lease expired long before its `ttl_ms` without any fault; pass `ttl_ms` on to the system"
            }
            Self::InDoubt => {
                "a long hold was lost, but the run could not find out whether the adapter passes `ttl_ms` on"
            }
        })
    }
}

#[derive(Debug, Default)]
pub(crate) struct LongHoldTable(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    holds: Vec<Hold>,
    has_granted: bool,
    control: Control,
}

#[derive(Clone, Debug)]
pub(super) struct Hold {
    pub(super) client: usize,
    pub(super) grant: Grant,
    pub(super) ttl_ms: u64,
    /// Whether the system is known to have got the TTL.
    pub(super) is_ttl_certain: bool,
    pub(super) is_after_faults: bool,
    /// The nodes that have answered another client's request for the lock, and when.
    pub(super) contended: BTreeSet<(Epoch, usize)>,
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
    pub(super) fn lock(&self) -> &str {
        &self.grant.locks[0].0
    }

    pub(super) fn count_nodes(&self, epoch: Epoch) -> usize {
        self.contended.range((epoch, 0)..).count()
    }
}

impl LongHoldTable {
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

    pub(super) fn note_loss(&self, hold: &Hold) {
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
    pub(super) fn begin_control(&self) -> Option<Duration> {
        let mut state = self.0.lock();
        match state.control {
            Control::Needed(age) if age < LONGEST_CONTROL => {
                state.control = Control::Running;
                Some(age)
            }
            _ => None,
        }
    }

    /// `is_kept` says whether the control's hold has lasted. If that is unknown, another control is needed.
    pub(super) fn end_control(&self, age: Duration, is_kept: Option<bool>) {
        let control = &mut self.0.lock().control;
        *control = match (is_kept, *control) {
            (_, decided @ (Control::Passed | Control::Failed)) => decided,
            (Some(false), _) => Control::Failed,
            (Some(true), _) => Control::Passed,
            (None, _) => Control::Needed(age),
        };
    }

    pub(super) fn note_grant(&self, ttl_ms: u64) {
        self.0.lock().has_granted |= ttl_ms > TTL_MS;
    }

    pub(super) fn note_contention(&self, lock: &str, epoch: Epoch, node: usize) {
        for hold in &mut self.0.lock().holds {
            if hold.lock() == lock {
                hold.contended.insert((epoch, node));
            }
        }
    }

    pub(super) fn add(&self, hold: Hold) {
        self.0.lock().holds.push(hold);
    }

    pub(super) fn remove(&self, is_over: impl Fn(&Hold) -> bool) {
        self.0.lock().holds.retain(|hold| !is_over(hold));
    }

    pub(super) fn newest(&self) -> Option<Hold> {
        self.0.lock().holds.last().cloned()
    }

    pub(super) fn list(&self, is_wanted: impl Fn(&Hold) -> bool) -> Vec<Hold> {
        let state = self.0.lock();
        let wanted = state.holds.iter().filter(|hold| is_wanted(hold));
        wanted.cloned().collect()
    }
}
