//! Holds what the lock table of a node shares with the node's tasks. It stays when a snapshot replaces the table.

use std::sync::Arc;

use lock_model::Timestamp;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::applied_record::AppliedRecord;
use crate::auth::Auth;
use crate::cluster_clock::AppliedClock;
use crate::waiters::Waiters;

#[derive(Clone, Debug, Default)]
pub struct NodeContext {
    pub waiters: Waiters,
    pub clock: AppliedClock,
    pub deadline_timer: DeadlineTimer,
    pub auth: Arc<Auth>,
    /// Notified when the table has new events.
    pub new_events: Arc<Notify>,
    /// Check the model's invariants after every entry, and stop this node if one is broken. Slow: for
    /// tests.
    pub check_invariants: bool,
    /// Where to record each entry and its outcome, before anybody sees the outcome.
    pub record: Option<AppliedRecord>,
}

/// Wakes the ticker if a deadline appears that is earlier than the one it waits for.
#[derive(Clone, Debug, Default)]
pub struct DeadlineTimer {
    waits_for: Arc<Mutex<Option<Timestamp>>>,
    earlier: Arc<Notify>,
}

impl DeadlineTimer {
    /// The ticker will wake up at `at` by itself.
    pub fn set(&self, at: Timestamp) {
        *self.waits_for.lock() = Some(at);
    }

    /// Waits for a deadline before the one that was [set](Self::set). Cancellation safe.
    pub async fn fired(&self) {
        self.earlier.notified().await;
    }

    /// Reports the next deadline of the table.
    pub fn update(&self, next_deadline: Option<Timestamp>) {
        let Some(deadline) = next_deadline else {
            return;
        };
        let mut waits_for = self.waits_for.lock();
        if waits_for.is_none_or(|waits_for| deadline < waits_for) {
            *waits_for = Some(deadline);
            self.earlier.notify_one();
        }
    }
}
