//! Tells the library's user when this node leads.

use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use tokio::sync::watch;
use tokio::time::timeout;

use super::RaftNode;
use crate::cluster::membership_coordinator::MembershipCoordinator;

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
    /// learns of a newer term, hands over, fails or stops, or when no majority has answered it for a second.
    ///
    /// **This is no lock.** A leader that is cut off or paused learns of its successor late, so two nodes can believe
    /// that they lead. Let a leader's task act through [`propose`](crate::Node::propose), and check its conditions in
    /// `apply`. Other systems can use the term as a fencing token.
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
    coordinator: Arc<MembershipCoordinator>,
    sender: watch::Sender<Option<u64>>,
) {
    let publisher = Publisher(sender);
    let mut roles = coordinator.raft.server_metrics();
    loop {
        let is_elected = roles.borrow_and_update().state.is_leader();
        publisher.publish(coordinator.leading_term().ok().filter(|_| is_elected));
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
