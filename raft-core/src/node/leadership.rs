//! Tells the library's user when this node leads, and whom it has lost.

use std::collections::BTreeSet;

use tokio::sync::watch;

use super::RaftNode;
use crate::types::NodeId;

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

    /// Returns a channel that changes each time this node has had no [leader](Self::has_leader) for longer than most
    /// elections take, and when it stops. Send waiting clients to another node then: if only this node is cut off, they can go on there.
    pub fn watch_leader_losses(&self) -> watch::Receiver<()> {
        self.news.leader_losses.subscribe()
    }

    /// Returns a channel that is `true` while this node has had no [leader](Self::has_leader) for longer than a failover.
    #[doc(hidden)]
    pub fn watch_unavailability(&self) -> watch::Receiver<bool> {
        self.news.is_unavailable.subscribe()
    }

    /// Returns a channel with the members that have not answered this node for two seconds, or for longer if they are
    /// slow. It is empty unless this node leads and hears a majority. A lost member may still run, and may come back.
    pub fn watch_lost_members(&self) -> watch::Receiver<BTreeSet<NodeId>> {
        self.news.lost_members.subscribe()
    }

    /// Waits until this node [leads](Self::watch_leadership). That may never happen, so drop the future when the node
    /// has [failed](Self::wait_for_failure). Cancellation safe.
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
