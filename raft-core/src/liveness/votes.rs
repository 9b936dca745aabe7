//! Answers candidates. While a leader's lease runs, they are rejected. Otherwise term and log decide.

use openraft::Raft;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::RaftError;
use openraft::raft::VoteResponse;
use tokio::time::Instant;

use super::Liveness;
use crate::consensus::apply::Applier;
use crate::network::VoteRequest;
use crate::types::{LogId, TypeConfig, Vote};

type Answer = Result<VoteResponse<TypeConfig>, RaftError<TypeConfig>>;

/// Says whether this node would vote for a candidate. That binds nobody. `last_log_id` is this node's.
pub(crate) async fn answer_pre_vote(
    raft: &Raft<TypeConfig, Applier>,
    liveness: &Liveness,
    request: VoteRequest,
    last_log_id: Option<LogId>,
) -> Answer {
    let vote = raft.with_raft_state(|state| *state.vote_ref()).await?;
    let is_granted = !liveness.is_in_lease(&raft.metrics().borrow_watched())
        && request.last_log_id >= last_log_id
        && request.vote >= vote;
    if is_granted {
        liveness.rules.lock().record_pre_vote(Instant::now());
    }
    Ok(VoteResponse::new(vote, last_log_id, is_granted))
}

pub(crate) async fn answer_vote(
    raft: &Raft<TypeConfig, Applier>,
    liveness: &Liveness,
    request: VoteRequest,
) -> Answer {
    let metrics = raft.metrics();
    if !request.is_transfer && liveness.is_in_lease(&metrics.borrow_watched()) {
        return Ok(VoteResponse::new(
            metrics.borrow_watched().vote,
            None,
            false,
        ));
    }
    vote_by_term_and_log(raft, request.vote, request.last_log_id).await
}

/// Lets openraft decide a vote without its own, much longer lease.
pub(crate) async fn vote_by_term_and_log(
    raft: &Raft<TypeConfig, Applier>,
    vote: Vote,
    last_log_id: Option<LogId>,
) -> Answer {
    // openraft makes this exception only for a transfer by the leader that this node has voted for. If this node's
    // vote changes meanwhile, the candidate may be refused, and tries again.
    let own = raft.with_raft_state(|state| *state.vote_ref()).await?;
    let request = openraft::raft::VoteRequest {
        vote,
        last_log_id,
        leadership_transfer_from: Some(own),
    };
    raft.vote(request).await
}
