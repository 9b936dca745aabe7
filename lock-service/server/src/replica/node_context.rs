//! Holds what the state machine shares with the node's tasks. The context survives when a snapshot replaces the table.

use std::sync::Arc;

use lock_model::{LockName, Timestamp};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use crate::auth::Auth;
use crate::cluster_clock::AppliedClock;
use crate::replica::applied_record::AppliedRecord;
use crate::replica::event_notes::EventNotes;
use crate::replica::span_inbox::SpanInbox;
use crate::replica::waiters::Waiters;
use crate::replica::watched_locks::WatchedLocks;
use crate::settings::config::PROTECT_PEERS;
use crate::telemetry::log_limit::LogLimit;
use crate::throttle::Throttles;

#[derive(Clone, Debug, Default)]
pub struct NodeContext {
    pub waiters: Waiters,
    pub watched_locks: WatchedLocks,
    pub clock: AppliedClock,
    pub deadline_timer: DeadlineTimer,
    pub auth: Arc<Auth>,
    /// Whether peers have no certificates, and nobody has declared them trusted.
    pub has_unverified_peers: bool,
    pub throttles: Arc<Throttles>,
    /// Notified when the table has new events.
    pub new_events: Arc<Notify>,
    pub event_notes: EventNotes,
    /// `None` if the node keeps no record of the past.
    pub span_inbox: Option<SpanInbox>,
    pub logged_expiries: Arc<LogLimit<LockName>>,
    /// Cancelled when the node has applied all that was committed before it started.
    pub caught_up: CancellationToken,
    /// Whether to check the model's invariants after every entry, and to stop if one is broken. Slow, only for tests.
    pub check_invariants: bool,
    /// Where to record each entry and its outcome, before anybody sees the outcome.
    pub record: Option<AppliedRecord>,
}

impl NodeContext {
    /// Returns why this node admits no new member. A member needs no access token to read and change everything.
    pub fn rejects_new_members(&self) -> Option<String> {
        let is_closed = self.has_unverified_peers && self.auth.requires_token() == Some(true);
        is_closed.then(|| {
            format!("the cluster has access tokens, so it admits no new member without TLS. {PROTECT_PEERS}")
        })
    }
}

/// Wakes the ticker if a new deadline is earlier than the deadline that the ticker waits for.
#[derive(Clone, Debug, Default)]
pub struct DeadlineTimer {
    waits_for: Arc<Mutex<Option<Timestamp>>>,
    earlier: Arc<Notify>,
}

impl DeadlineTimer {
    /// Records that the ticker will wake up at `at` by itself.
    pub fn set(&self, at: Timestamp) {
        *self.waits_for.lock() = Some(at);
    }

    /// Waits until a deadline appears that is earlier than the time given to [`Self::set`]. Cancellation safe.
    pub async fn fired(&self) {
        self.earlier.notified().await;
    }

    /// Reports the next urgent deadline of the table.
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
