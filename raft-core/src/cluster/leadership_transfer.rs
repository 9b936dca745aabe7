//! Transfers leadership to another voter.
//!
//! openraft cannot cancel a transfer. After a transfer has begun, the old leader proposes nothing until there is a new
//! leader. So the leader first checks that the successor stores a new entry. [`crate::status::ranking`] chooses the successor.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use tokio::time::{Instant, sleep, timeout_at};

use super::membership_coordinator::MembershipCoordinator;
use super::membership_rules::LeaderView;
use crate::error::ProposeError;
use crate::machine::Priority;
use crate::membership::MembershipError;
use crate::status::ClusterView;
use crate::status::ranking::Standing;
use crate::trace::Trace;
use crate::types::NodeId;

const BACKLOG_CHECK_INTERVAL: Duration = Duration::from_millis(100);

impl MembershipCoordinator {
    /// Transfers leadership to `to`, or to the best voter. Returns the new leader. Only for the leader.
    pub(super) async fn transfer(
        &self,
        to: Option<NodeId>,
        deadline: Instant,
    ) -> Result<NodeId, MembershipError> {
        self.committed_term()?;
        if to == Some(self.identity.node) {
            return Ok(self.identity.node);
        }
        let _changing = self.lock_for_change()?;
        let term = self.begin_transfer(to, deadline).await?;
        self.wait_for_leader_after(term, deadline).await
    }

    /// Runs for the life of the node. A voter with a backlog is elected if only it has the whole log. It then passes the
    /// log on, and the leadership with it. A leader can also become slow later.
    pub(crate) async fn hand_over_with_backlog(self: Arc<Self>) {
        loop {
            sleep(BACKLOG_CHECK_INTERVAL).await;
            if self.committed_term().is_err() {
                continue;
            }
            // A leader that already serves may only be syncing its state, as its successor would soon.
            let tolerated = match self.leading_term() {
                Ok(_) => self.timing().replication_timeout,
                Err(_) => Duration::ZERO,
            };
            if self.view().backlog(self.identity.node) >= Some(tolerated) {
                let why = "this node applies entries later than the others";
                self.transfer_to_working_voter(why).await;
            }
        }
    }

    /// Like [`Self::leading_term`], but the first entry of the term need not be applied.
    fn committed_term(&self) -> Result<u64, MembershipError> {
        let leads = self.leader() == Some(self.identity.node);
        let metrics = self.router.metrics.borrow_watched();
        let committed = metrics.local_committed.map(|last| last.leader_id.term);
        committed
            .filter(|term| leads && metrics.state.is_leader() && *term == metrics.current_term)
            .ok_or(MembershipError::NoLeader)
    }

    /// Tries the other voters that are healthy and have space, the best first, until one takes over. `why` is for the log.
    pub(super) async fn transfer_to_working_voter(&self, why: &str) {
        let mut candidates = self.view().candidates();
        candidates
            .retain(|(standing, it)| *standing <= Standing::Distant && *it != self.identity.node);
        for (_, voter) in candidates {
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
        let mut view = self.view();
        let are_all_healthy = LeaderView::new(&view).heard.is_subset(&view.working());
        if !are_all_healthy && healthy_group(&view).successor(to).is_err() {
            // A member that has just returned may have caught up since its last report.
            view = self.fresh_view(self.timing().quick_question_timeout).await;
        }
        let group = healthy_group(&view);
        let best = group.standings.get(&group.successor(to)?);
        // In an idle cluster, only a new entry shows that a disk has begun to hang. Of equal voters, the first to store it
        // will do.
        let has_successor = |storing: &LeaderView| {
            (storing.successor(to)).is_ok_and(|it| group.standings.get(&it) <= best)
        };
        let last_before = self.router.metrics.borrow_watched().last_log_index;
        let limit = self.dialer.timing.for_all_members().commit_timeout;
        let storing = self.wait_until_stored(&group, last_before, limit, deadline, has_successor);
        let storing = if view.has_backlog(self.identity.node) {
            // This node would apply the entry too late, and its state is too old for a last command.
            let append = async {
                match self.commit_empty_entry(deadline).await {
                    Ok(()) => pending().await,
                    Err(error) => error,
                }
            };
            tokio::select! {
                biased;
                error = append => return Err(error),
                storing = storing => storing,
            }
        } else {
            self.commit_last_entry(deadline).await?;
            storing.await
        };
        let successor = storing.successor(to)?;
        // The leader or the membership may have changed meanwhile.
        let term = self.committed_term()?;
        LeaderView::new(&self.view()).successor(Some(successor))?;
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
            Priority::Critical.into(),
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

/// The members, of which only the healthy ones count as heard.
fn healthy_group(view: &ClusterView) -> LeaderView {
    let mut group = LeaderView::new(view);
    group.heard = &group.heard & &view.working();
    group
}
