//! Tells the library's user when this node leads.

use std::time::Duration;

use openraft::Raft;
use openraft::async_runtime::watch::WatchReceiver;
use tokio::sync::watch;
use tokio::time::timeout;

use super::RaftNode;
use crate::cluster::self_membership::State;
use crate::consensus::apply::Applier;
use crate::status::{Metrics, has_lost_quorum};
use crate::timing::SharedTiming;
use crate::types::TypeConfig;

/// openraft announces changes of the role. It does not announce that a leader has become ready or has lost its quorum,
/// so a leader checks that at this interval.
const CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// One uninterrupted time in which this node leads. See [`RaftNode::wait_for_leadership`].
#[derive(Debug)]
pub struct Leadership {
    term: u64,
    changes: watch::Receiver<Option<u64>>,
    is_lost: bool,
}

impl Leadership {
    /// The Raft term. No other node of this cluster leads in this term, and later leaders have higher terms.
    pub fn term(&self) -> u64 {
        self.term
    }

    /// Waits until this leadership has ended, even if the node leads again by now. Cancellation safe.
    pub async fn lost(&mut self) {
        if !self.is_lost {
            // An error means that the node has stopped, which ends the leadership too.
            let _ = self.changes.changed().await;
            self.is_lost = true;
        }
    }
}

impl RaftNode {
    /// Returns a channel with the term while this node leads, and `None` otherwise. It closes when the node stops.
    ///
    /// A node leads once it has applied everything that earlier leaders have committed. Its leadership ends when it
    /// learns of a newer term, hands over, fails or stops, or when no majority has answered it for a second, or for
    /// twice the longest election timeout if that is more. While syncs or round trips are slow, it waits longer.
    ///
    /// **This is no lock.** A leader that is cut off or paused learns of its successor late, so two nodes can believe
    /// that they lead. Let a leader's task act through [`propose`](crate::Node::propose), and check its conditions in
    /// `apply`. Other systems can reject requests that carry an older term.
    pub fn watch_leadership(&self) -> watch::Receiver<Option<u64>> {
        let mut leadership = self.leadership.clone();
        leadership.mark_unchanged();
        leadership
    }

    /// Waits until this node [leads](Self::watch_leadership). That may never happen, so drop the future when the node
    /// has [`failed`](Self::failed). Cancellation safe.
    pub async fn wait_for_leadership(&self) -> Leadership {
        let mut changes = self.watch_leadership();
        loop {
            let leading = *changes.borrow_and_update();
            if let Some(term) = leading {
                return Leadership {
                    term,
                    changes,
                    is_lost: false,
                };
            }
            if changes.changed().await.is_err() {
                return std::future::pending().await;
            }
        }
    }

    /// Runs `task(term)` whenever this node [leads](Self::watch_leadership), and drops it when the leadership ends.
    /// Returns only if a task ends by itself, with its result.
    pub async fn while_leader<F: Future>(&self, mut task: impl FnMut(u64) -> F) -> F::Output {
        loop {
            let mut leadership = self.wait_for_leadership().await;
            let running = task(leadership.term());
            tokio::select! {
                biased;
                () = leadership.lost() => {}
                output = running => return output,
            }
        }
    }
}

/// Ends the leadership when it is dropped, as happens when the node stops.
struct Publisher(watch::Sender<Option<u64>>);

impl Publisher {
    fn publish(&self, term: Option<u64>) {
        self.0
            .send_if_modified(|published| std::mem::replace(published, term) != term);
    }
}

impl Drop for Publisher {
    fn drop(&mut self) {
        self.publish(None);
    }
}

/// Publishes the term in which this node leads, until openraft stops.
pub(super) async fn publish_leadership(
    raft: Raft<TypeConfig, Applier>,
    membership: watch::Receiver<State>,
    timing: SharedTiming,
    sender: watch::Sender<Option<u64>>,
) {
    let publisher = Publisher(sender);
    let (mut roles, metrics) = (raft.server_metrics(), raft.metrics());
    loop {
        let is_elected = roles.borrow_and_update().state.is_leader();
        // openraft keeps running on a node that has found a second cluster.
        let may_lead = is_elected && !matches!(*membership.borrow(), State::Removed(_));
        let term = leading_term(&metrics.borrow_watched(), timing.get().leadership());
        publisher.publish(term.filter(|_| may_lead));
        let changed = if is_elected {
            timeout(CHECK_INTERVAL, roles.changed())
                .await
                .unwrap_or(Ok(()))
        } else {
            roles.changed().await
        };
        if changed.is_err() {
            return;
        }
    }
}

fn leading_term(metrics: &Metrics, max_silence: Duration) -> Option<u64> {
    let term = metrics.current_term;
    let is_ready = metrics.state.is_leader() && metrics.last_applied?.leader_id.term == term;
    (is_ready && !has_lost_quorum(metrics, max_silence)).then_some(term)
}
