//! Transfers leadership to another voter.
//!
//! openraft cannot cancel a transfer. After a transfer has begun, the old leader proposes nothing until there is a new
//! leader. So the leader first checks that the successor answers, and checks the successor again just before the
//! transfer.

use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use tokio::time::{Instant, timeout_at};

use super::membership_coordinator::{MembershipCoordinator, ask_for_memberships};
use super::membership_rules::LeaderView;
use crate::error::ProposeError;
use crate::machine::Priority;
use crate::membership::MembershipError;
use crate::runtime::Tokio;
use crate::trace::Trace;
use crate::types::NodeId;

/// A member that does not answer within this time counts as silent.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(500);
/// The command of `StateMachine::before_handover` must commit within this time, or the transfer does not begin.
const LAST_COMMIT_TIMEOUT: Duration = Duration::from_secs(1);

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

    /// Sends a request to each member in `group.heard`, and removes the members that do not answer from that set.
    /// Without this request, the leader would notice a silent member only after a while.
    pub(super) async fn remove_unresponsive(&self, group: &mut LeaderView, deadline: Instant) {
        let limit = deadline.saturating_duration_since(Instant::now());
        let me = self.identity.node;
        let members = group.membership.members.iter();
        let heard = members.filter(|(node, _)| **node != me && group.heard.contains(node));
        let heard = heard.map(|(node, member)| (Some(*node), member.peer_address.clone()));
        let answers = ask_for_memberships(&self.dialer, heard, limit.min(ANSWER_TIMEOUT)).await;
        let answers = answers.into_iter().filter_map(|(node, _)| node);
        group.heard = answers.chain([me]).collect();
    }

    async fn commit_last_command(&self, deadline: Instant) -> Result<(), MembershipError> {
        let command = self.machine.before_handover();
        let Some(command) = command.map_err(|error| MembershipError::Raft(error.to_string()))?
        else {
            return Ok(());
        };
        let deadline = deadline.min(Instant::now() + LAST_COMMIT_TIMEOUT);
        let deadline = Tokio::instant(deadline.into());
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

    /// Tries to transfer leadership within `limit`, because this node is about to stop.
    pub(crate) async fn transfer_before_stop(&self, limit: Duration) {
        match self.transfer(None, Instant::now() + limit).await {
            Ok(leader) => tracing::info!(%leader, "handed the leadership over before the stop"),
            // This node is not the leader, or nobody can take over.
            Err(MembershipError::NoLeader | MembershipError::NoSuccessor) => {}
            Err(error) => tracing::warn!(%error, "stops without handing the leadership over"),
        }
    }
}
