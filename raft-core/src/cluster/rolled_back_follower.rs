//! Begins a new term when a follower has lost entries, so that the follower gets them again.
//!
//! Within a term, openraft never sends an acknowledged entry again, and keeps counting the follower for commits. In a
//! new term, the leader knows nothing about its followers, and finds out what they really have.

use std::sync::Arc;

use ::metrics::counter;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::RaftError;
use openraft::raft::TransferLeaderRequest;

use super::membership_coordinator::MembershipCoordinator;
use crate::liveness::votes::vote_by_term_and_log;
use crate::metrics::ROLLED_BACK_FOLLOWERS;
use crate::network::LostEntries;
use crate::types::{LogId, NodeId, TypeConfig, Vote};

/// No node has this id.
const NOBODY: NodeId = NodeId(0);

/// Runs for the life of the node.
pub(crate) async fn watch_for_rollbacks(
    coordinator: Arc<MembershipCoordinator>,
    lost: Arc<LostEntries>,
) {
    let rollbacks = counter!(ROLLED_BACK_FOLLOWERS);
    rollbacks.increment(0);
    let mut losses = lost.newest.subscribe();
    let mut ended_term = 0;
    while losses.changed().await.is_ok() {
        let loss = *losses.borrow_and_update();
        let Some(loss) = loss.filter(|loss| loss.term > ended_term) else {
            continue;
        };
        ended_term = loss.term;
        rollbacks.increment(1);
        let status = coordinator.status();
        tracing::warn!(
            peer = %loss.follower,
            name = status.member(loss.follower).map(|it| it.member.name.as_str()),
            index = loss.index,
            "this member has lost log entries that it had stored: was its disk restored from a snapshot? A new \
             term begins, in which it gets them again"
        );
        if let Err(error) = run_again(&coordinator, loss.term).await {
            tracing::debug!(%error, "cannot start a new term");
        }
    }
}

/// Ends this node's leadership of `term`, and lets it run for election at once.
async fn run_again(
    coordinator: &MembershipCoordinator,
    term: u64,
) -> Result<(), RaftError<TypeConfig>> {
    if coordinator.router.metrics.borrow_watched().current_term != term {
        return Ok(());
    }
    // openraft has no call that makes a leader step down, except to a successor. Voting in the next term does it,
    // and a vote for nobody is always safe.
    let vote = Vote::new(term + 1, NOBODY);
    let longest_log = Some(LogId::new(term.into(), u64::MAX));
    if vote_by_term_and_log(&coordinator.raft, vote, longest_log)
        .await?
        .vote_granted
    {
        // In an ordinary election, the followers would first wait for the old leader.
        let to_itself = TransferLeaderRequest::new(vote, coordinator.identity.node, None);
        if let Err(error) = coordinator.raft.handle_transfer_leader(to_itself).await? {
            tracing::debug!(%error, "another election has begun");
        }
    }
    Ok(())
}
