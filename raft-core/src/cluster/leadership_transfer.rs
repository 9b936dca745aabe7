//! Transfers leadership to another voter.
//!
//! openraft cannot cancel a transfer. After a transfer has begun, the old leader proposes nothing until there is a new
//! leader. So the leader first checks that the successor stores a new entry.

use openraft::async_runtime::watch::WatchReceiver;
use tokio::time::{Instant, sleep, timeout_at};

use super::membership_coordinator::MembershipCoordinator;
use super::membership_rules::LeaderView;
use crate::error::ProposeError;
use crate::machine::Priority;
use crate::membership::MembershipError;
use crate::trace::Trace;
use crate::types::NodeId;

impl MembershipCoordinator {
    /// Transfers leadership to `to`, or to the voter with the longest log. Returns the new leader. Only for the leader.
    pub(super) async fn transfer(
        &self,
        to: Option<NodeId>,
        deadline: Instant,
    ) -> Result<NodeId, MembershipError> {
        self.leading_term()?;
        if to == Some(self.identity.node) {
            return Ok(self.identity.node);
        }
        let _changing = self.lock_for_change()?;
        let term = self.begin_transfer(to, deadline).await?;
        self.wait_for_leader_after(term, deadline).await
    }

    /// Tries the other voters that are healthy and have space, until one takes over. `why` is for the log.
    pub(super) async fn transfer_to_working_voter(&self, why: &str) {
        let view = self.view();
        let can_lead = |node: &NodeId| {
            *node != self.identity.node
                && view.status.membership.is_voter(*node)
                && !view.reports[node].progress.low_on_space
        };
        for voter in view.working().into_iter().filter(can_lead) {
            let deadline = Instant::now() + self.timing().handover_timeout;
            match self.transfer(Some(voter), deadline).await {
                Ok(leader) => {
                    tracing::warn!(%leader, "transferred leadership, because {why}");
                    return;
                }
                Err(error) => {
                    tracing::debug!(%voter, %error, "this voter cannot become the leader now")
                }
            }
        }
    }

    /// Tells the successor to run for election. Returns the term that ends. The caller must have locked `changing`.
    async fn begin_transfer(
        &self,
        to: Option<NodeId>,
        deadline: Instant,
    ) -> Result<u64, MembershipError> {
        let (mut group, view) = (self.leader_view(), self.view());
        group.heard.retain(|node| view.sickness(*node).is_none());
        group.successor(to)?;
        let last_before = self.router.metrics.borrow_watched().last_log_index;
        self.commit_last_entry(deadline).await?;
        // In an idle cluster, only a new entry shows that a disk has begun to hang. The first voter to store it will do.
        let has_successor = |storing: &LeaderView| storing.successor(to).is_ok();
        let limit = self.dialer.timing.for_all_members().commit_timeout;
        let storing = self.wait_until_stored(&group, last_before, limit, deadline, has_successor);
        let successor = storing.await.successor(to)?;
        // The leader or the membership may have changed meanwhile.
        let term = self.leading_term()?;
        self.leader_view().successor(Some(successor))?;
        tracing::info!(%successor, "transferring leadership");
        self.liveness.record_handover(successor);
        self.raft
            .trigger()
            .transfer_leader(successor)
            .await
            .map_err(|fatal| MembershipError::Raft(fatal.to_string()))?;
        Ok(term)
    }

    /// Commits the command of `StateMachine::before_handover`, or else an empty entry.
    async fn commit_last_entry(&self, deadline: Instant) -> Result<(), MembershipError> {
        let deadline = deadline.min(Instant::now() + self.timing().commit_timeout);
        let command = self.machine.before_handover(self.command_version());
        let Some(command) = command.map_err(|error| MembershipError::Raft(error.to_string()))?
        else {
            return self.commit_empty_entry(deadline).await;
        };
        let proposed = self.router.propose(
            Priority::Critical,
            command.into(),
            deadline,
            Trace::default(),
        );
        match proposed.await {
            // An overloaded leader has many other proposals in flight, so this command is not needed.
            Ok(_) | Err(ProposeError::Overloaded) => Ok(()),
            Err(_) => Err(MembershipError::NoLeader),
        }
    }

    async fn wait_for_leader_after(
        &self,
        term: u64,
        deadline: Instant,
    ) -> Result<NodeId, MembershipError> {
        let mut metrics = self.router.metrics.clone();
        let elected =
            metrics.wait_until(|now| now.current_term > term && now.current_leader.is_some());
        let elected = timeout_at(deadline, elected).await;
        let leader = elected.ok().and_then(|now| now.ok()?.current_leader);
        // If the successor has failed, this node may have been elected again.
        leader
            .filter(|it| *it != self.identity.node)
            .ok_or(MembershipError::Unknown)
    }

    /// Ends the leadership of this node, whose removal is committed. If the transfer fails, the others elect a leader.
    pub(super) async fn step_down_after_removal(&self) {
        let deadline = Instant::now() + self.timing().handover_timeout;
        let transfer = async {
            let _changing = self.changing.lock().await;
            let term = self.begin_transfer(None, deadline).await?;
            // The successor needs this node until its election begins. Nobody tells a removed node of the new term.
            let mut reports = self.view().reports;
            while reports.values().all(|it| it.progress.term <= term) {
                sleep(self.timing().decision_interval).await;
                reports = self.view().reports;
            }
            Ok(())
        };
        let transferred = timeout_at(deadline, transfer).await;
        match transferred.unwrap_or(Err(MembershipError::Unknown)) {
            Ok(()) => tracing::info!("transferred leadership after the removal"),
            Err(error) => tracing::warn!(%error, "leaving without transferring leadership"),
        }
        // While the disk hangs, openraft's queue can be full. This node then stops without stepping down.
        let trigger = self.raft.trigger();
        if let Ok(Err(error)) = timeout_at(deadline, trigger.refresh_server_state(None, None)).await
        {
            tracing::debug!(%error, "raft has stopped already");
        }
    }

    /// Tries to transfer leadership, because this node is about to stop.
    pub(crate) async fn transfer_before_stop(&self) {
        let deadline = Instant::now() + self.timing().handover_timeout;
        match self.transfer(None, deadline).await {
            Ok(leader) => {
                tracing::info!(%leader, "transferred leadership before shutdown");
                // At the deadline, the stop only delays the next commit.
                let _ = timeout_at(deadline, self.wait_until_others_follow(leader)).await;
            }
            // This node is not the leader, or nobody can take over.
            Err(MembershipError::NoLeader | MembershipError::NoSuccessor) => {}
            Err(error) => tracing::warn!(%error, "stopping without transferring leadership"),
        }
    }

    /// A slow member needs several syncs or round trips to follow a new leader. Until a majority does so without this node,
    /// this node's acknowledgements keep the commits going.
    async fn wait_until_others_follow(&self, leader: NodeId) {
        let last_index = self.router.metrics.borrow_watched().last_log_index;
        loop {
            let view = self.view();
            let is_majority = |nodes: &_| view.status.membership.spare_voters(nodes).is_some();
            let mut others = view.working();
            others.remove(&self.identity.node);
            let can_be_majority = is_majority(&others);
            others.retain(|node| {
                let progress = &view.reports[node].progress;
                progress.leader == Some(leader) && progress.last_log_index >= last_index
            });
            if is_majority(&others) || !can_be_majority {
                return;
            }
            sleep(self.timing().decision_interval).await;
        }
    }
}
