//! Answers candidates, and a leader that hands over. While a leader's lease runs, candidates are rejected. A candidate
//! with a backlog may have to wait for its pre-votes. Otherwise term and log decide.

use futures::future::join_all;
use openraft::Raft;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{Fatal, RaftError};
use openraft::raft::{TransferLeaderRequest, TransferLeaderResponse, VoteResponse};
use tokio::time::{Instant, timeout};

use super::Liveness;
use super::health::HealthWatch;
use crate::consensus::apply::Applier;
use crate::network::{PeerLinks, Request, VoteRequest};
use crate::status::ClusterView;
use crate::types::{LogId, TypeConfig, Vote};

type Answer = Result<VoteResponse<TypeConfig>, RaftError<TypeConfig>>;

/// Says whether this node would vote for a candidate. That binds nobody. `last_log_id` is this node's.
pub(crate) async fn answer_pre_vote(
    raft: &Raft<TypeConfig, Applier>,
    liveness: &Liveness,
    request: VoteRequest,
    last_log_id: Option<LogId>,
    health: &HealthWatch,
    view: &ClusterView,
) -> Answer {
    let vote = raft.with_raft_state(|state| *state.vote_ref()).await?;
    let objects = || {
        let candidate = request.vote.leader_id().voted_for;
        let candidate = (health.standing(view, candidate), candidate);
        view.can_better_voter_win(candidate, request.last_log_id.map(|last| last.index))
            && (liveness.rules.lock()).objects(Instant::now(), liveness.timing.get())
    };
    let is_granted = !liveness.is_in_lease(&raft.metrics().borrow_watched())
        && request.last_log_id >= last_log_id
        && request.vote >= vote
        && !objects();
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

/// Handles the leader's message that it hands over. If this node is the successor, it runs for election.
///
/// openraft asks for votes only after it has stored its own, which costs one more sync. So the successor also asks at
/// once, as etcd's candidates do. Only the answers to openraft's own requests count, and by then the votes are stored.
pub(crate) async fn take_over(
    raft: &Raft<TypeConfig, Applier>,
    liveness: &Liveness,
    links: &PeerLinks,
    request: TransferLeaderRequest<TypeConfig>,
) -> Result<TransferLeaderResponse<TypeConfig>, Fatal<TypeConfig>> {
    if request.from_leader().leader_id().term >= raft.metrics().borrow_watched().current_term {
        liveness.record_handover(*request.to_node_id());
    }
    let me = *raft.node_id();
    let is_successor = *request.to_node_id() == me;
    let early = Request::Vote(VoteRequest {
        vote: Vote::new(request.from_leader().leader_id().term + 1, me),
        last_log_id: request.last_log_id().copied(),
        is_transfer: true,
    });
    if is_successor {
        // The election ends the old leader's term. Entries that it has not committed by then would wait for the next.
        let (mut metrics, last) = (raft.metrics(), request.last_log_id().copied());
        let committed = metrics.wait_until(|now| now.local_committed >= last);
        let _ = timeout(links.timing().commit_timeout, committed).await;
    }
    let handled = raft.handle_transfer_leader(request).await?;
    if is_successor && handled.is_ok() {
        let others = Vec::from_iter(raft.voter_ids().filter(|voter| *voter != me));
        let asked = join_all(others.into_iter().map(async |voter| {
            let connection = links.link_to(voter)?.connection().await.ok()?;
            connection.send(&early).await.ok()
        }));
        // Whoever is not reached in time gets only openraft's request.
        let _ = timeout(links.timing().quick_question_timeout, asked).await;
    }
    Ok(handled)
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
