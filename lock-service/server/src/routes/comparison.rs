//! The route that compares the lock tables of all members.

use futures::TryFutureExt;
use lock_api::{CompareRequest, CompareResponse, ErrorCode, MemberHash, NodeId};

use super::Reply;
use super::audit::log_outcome;
use super::extract::Call;
use crate::http::json::Json;
use crate::http::problem::unavailable;

pub async fn compare(call: Call<CompareRequest>) -> Reply<CompareResponse> {
    let raft = call.service()?.node();
    let compared = raft
        .compare_states(call.options.deadline())
        .map_err(|error| unavailable(ErrorCode::NoLeader, &format!("{error}. Retry")));
    let comparison = log_outcome(
        call.caller.name(),
        "comparison of the lock tables",
        compared,
    )
    .await?;
    let (members, diverged) = (raft.membership().members, raft.diverged_members());
    let members = members.into_iter().map(|(node, member)| {
        let hash = comparison.hashes.get(&node).copied().flatten();
        MemberHash {
            node_id: NodeId(node.0),
            name: member.name,
            hash: hash.map(|hash| hash.to_string()),
            diverged: hash.is_none() && diverged.contains(&node),
        }
    });
    Ok(Json::new(&CompareResponse {
        index: comparison.index,
        members: members.collect(),
    }))
}
