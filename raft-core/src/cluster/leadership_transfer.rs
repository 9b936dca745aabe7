//! Transfers leadership to another voter.
//!
//! openraft cannot cancel a transfer. After a transfer has begun, the old leader proposes nothing until there is a new
//! leader. So the leader first checks that the successor answers and stores entries, and checks the successor again
//! just before the transfer.

use openraft::async_runtime::watch::WatchReceiver;
use tokio::time::{Instant, timeout, timeout_at};

use super::membership_coordinator::MembershipCoordinator;
use super::membership_rules::{CAUGHT_UP_ENTRIES, LeaderView};
use crate::error::ProposeError;
use crate::machine::Priority;
use crate::membership::MembershipError;
use crate::status::{Metrics, stored_index};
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
        self.transfer_locked(to, deadline).await
    }

    /// Like [`MembershipCoordinator::transfer`], for a caller that has locked `changing`.
    pub(super) async fn transfer_locked(
        &self,
        to: Option<NodeId>,
        deadline: Instant,
    ) -> Result<NodeId, MembershipError> {
        let mut group = self.leader_view();
        self.remove_unresponsive(&mut group, deadline).await;
        group.successor(to)?;
        group.heard.retain(|node| group.membership.is_voter(*node));
        self.remove_those_not_storing(&mut group, deadline).await?;
        let successor = group.successor(to)?;
        self.commit_last_command(deadline).await?;
        // The leader or the membership may have changed meanwhile.
        let term = self.leading_term()?;
        self.leader_view().successor(Some(successor))?;
        tracing::info!(%successor, "handing the leadership over");
        self.raft
            .trigger()
            .transfer_leader(successor)
            .await
            .map_err(|fatal| MembershipError::Raft(fatal.to_string()))?;
        self.wait_for_leader_after(term, deadline).await
    }

    /// Asks all members, and removes those that do not answer or are sick from `group.heard`.
    /// Without this question, the leader would notice a silent member only after a while.
    pub(super) async fn remove_unresponsive(&self, group: &mut LeaderView, deadline: Instant) {
        let limit = deadline.saturating_duration_since(Instant::now());
        let limit = limit.min(self.timing().answer());
        let view = self.fresh_view(limit).await;
        group.heard.retain(|node| {
            // A member that catches up stays, so that the rules can say by how much it lags.
            let lag = group.lag_entries.get(node);
            let lags = lag.is_none_or(|lag| *lag > CAUGHT_UP_ENTRIES);
            let is_catching_up = lags && !group.membership.is_voter(*node);
            view.reports.contains_key(node) && (is_catching_up || view.sickness(*node).is_none())
        });
    }

    /// Appends an empty entry, and removes the members that do not store it from `group.heard`. In an idle cluster,
    /// nothing else shows that a disk has begun to hang.
    pub(super) async fn remove_those_not_storing(
        &self,
        group: &mut LeaderView,
        deadline: Instant,
    ) -> Result<(), MembershipError> {
        let mut metrics = self.router.metrics.clone();
        let (began, last_before) = (Instant::now(), metrics.borrow_watched().last_log_index);
        let Ok(Ok(_)) = timeout_at(deadline, self.raft.write_blank()).await else {
            return Err(MembershipError::NoLeader);
        };
        // A leader that was removed no longer tracks its own log.
        group.heard.retain(|node| group.membership.contains(*node));
        let has_stored = |now: &Metrics, node: &NodeId| stored_index(now, *node) > last_before;
        let all = metrics.wait_until(|now| group.heard.iter().all(|node| has_stored(now, node)));
        let time_left = deadline.saturating_duration_since(Instant::now());
        // However the wait ends, the metrics say who has stored the entry.
        // After a majority has stored it, the others get the time for a commit, or as long as the majority took.
        let limit = self.timing().commit().max(began.elapsed());
        let _ = timeout(limit.min(time_left / 2), all).await;
        let now = metrics.borrow_watched();
        group.heard.retain(|node| has_stored(&now, node));
        Ok(())
    }

    async fn commit_last_command(&self, deadline: Instant) -> Result<(), MembershipError> {
        let command = self.machine.before_handover(self.command_version());
        let Some(command) = command.map_err(|error| MembershipError::Raft(error.to_string()))?
        else {
            return Ok(());
        };
        let deadline = deadline.min(Instant::now() + self.timing().commit());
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
        leader.ok_or(MembershipError::Unknown)
    }

    /// Tries to transfer leadership, because this node is about to stop.
    pub(crate) async fn transfer_before_stop(&self) {
        match self
            .transfer(None, Instant::now() + self.timing().transfer())
            .await
        {
            Ok(leader) => tracing::info!(%leader, "handed the leadership over before the stop"),
            // This node is not the leader, or nobody can take over.
            Err(MembershipError::NoLeader | MembershipError::NoSuccessor) => {}
            Err(error) => tracing::warn!(%error, "stops without handing the leadership over"),
        }
    }
}
