//! The routes that change the membership, transfer the leadership and trigger snapshots.

use std::time::{Duration, Instant};

use futures::TryFutureExt;
use lock_api::{
    AddressRequest, ErrorCode, FinishChangeRequest, InvalidRequest, LeaderView, MemberEntry,
    MemberRequest, MembershipResponse, MembershipVersion, NodeId, ReplaceRequest, SnapshotRequest,
    SnapshotResponse, TransferRequest, TransferResponse, path,
};
use raft_core::{MemberField, Membership, MembershipChange, MembershipError};

use super::Reply;
use super::audit::log_outcome;
use super::extract::Call;
use crate::http::bodies::membership_version;
use crate::http::json::Json;
use crate::http::problem::{Failure, invalid, invalid_field, unavailable};
use crate::settings::setting_values::host_port;

/// How long a removal waits for the members to report. Slow machines get longer.
const REPORT_TIMEOUT: Duration = Duration::from_millis(500);

fn node(id: NodeId) -> raft_core::NodeId {
    raft_core::NodeId(id.0)
}

pub async fn promote(call: Call<MemberRequest>) -> Reply<MembershipResponse> {
    let node = node(call.request.node_id);
    let (change, what) = (
        MembershipChange::Promote { node },
        format!("promotion of {}", describe(&call, node)),
    );
    change_membership(&call, change, &what, call.request.if_membership).await
}

pub async fn remove(call: Call<MemberRequest>) -> Reply<MembershipResponse> {
    let node = node(call.request.node_id);
    let (change, what) = (
        MembershipChange::Remove { node },
        format!("removal of {}", describe(&call, node)),
    );
    change_membership(&call, change, &what, call.request.if_membership).await
}

pub async fn replace(call: Call<ReplaceRequest>) -> Reply<MembershipResponse> {
    let (old, new) = (
        node(call.request.old_node_id),
        node(call.request.new_node_id),
    );
    let what = format!(
        "replacement of {} by {}",
        describe(&call, old),
        describe(&call, new)
    );
    let change = MembershipChange::Replace { old, new };
    change_membership(&call, change, &what, call.request.if_membership).await
}

pub async fn address(call: Call<AddressRequest>) -> Reply<MembershipResponse> {
    let request = &call.request;
    if (&request.name, &request.peer_address, &request.http_address) == (&None, &None, &None) {
        return Err(invalid(
            "there is nothing to change: send `name`, `peer_address` or `http_address`",
        ));
    }
    let address = |field, address: &Option<String>| {
        let checked = address.as_deref().map(host_port).transpose();
        checked.map_err(|why| invalid_field(field, why))
    };
    let http_address = address("http_address", &request.http_address)?;
    let peer_address = address("peer_address", &request.peer_address)?;
    let node = node(request.node_id);
    let known = call.app.started()?.node().membership();
    let Some(mut member) = known.members.get(&node).cloned() else {
        return Err(to_failure(MembershipError::UnknownMember { node }));
    };
    member.name = request.name.clone().unwrap_or(member.name);
    member.peer_address = peer_address.unwrap_or(member.peer_address);
    member.service_address = http_address.unwrap_or(member.service_address);
    // Omitted fields were copied from `known`. Require its version, so that they cannot overwrite newer values.
    let based_on = request
        .if_membership
        .or(known.version.map(membership_version));
    let what = format!(
        "change of {} to the name {}, peer address {} and HTTP address {}",
        describe(&call, node),
        member.name,
        member.peer_address,
        member.service_address
    );
    let change = MembershipChange::Update { node, member };
    change_membership(&call, change, &what, based_on).await
}

pub async fn finish_change(call: Call<FinishChangeRequest>) -> Reply<MembershipResponse> {
    let (change, what) = (
        MembershipChange::Finish,
        "end of an interrupted change of members",
    );
    change_membership(&call, change, what, call.request.if_membership).await
}

pub async fn transfer(call: Call<TransferRequest>) -> Reply<TransferResponse> {
    let raft = call.app.started()?.node();
    let to = call.request.to_node_id.map(node);
    let target = to.map_or_else(|| "any voter".to_owned(), |to| describe(&call, to));
    let what = format!("transfer of the leadership to {target}");
    let transferred = raft.transfer_leadership(to, call.options.deadline());
    let leader = log_outcome(call.caller.name(), &what, transferred.map_err(to_failure)).await?;
    let status = raft.status();
    let name = status.member(leader).map(|it| it.member.name.clone());
    let leader = LeaderView {
        node_id: NodeId(leader.0),
        name: name.unwrap_or_default(),
    };
    Ok(Json::new(&TransferResponse { leader }))
}

pub async fn snapshot(call: Call<SnapshotRequest>) -> Reply<SnapshotResponse> {
    let raft = call.app.started()?.node();
    let snapshot_index = raft.status().progress.snapshot_index;
    let triggered = raft.trigger_snapshot();
    let triggered = triggered.map_err(|why| Failure::new(ErrorCode::Internal, why));
    log_outcome(call.caller.name(), "start of a snapshot", triggered).await?;
    let body = SnapshotResponse {
        node_id: NodeId(raft.id().0),
        snapshot_index,
    };
    Ok(Json::new(&body))
}

/// A node as the audit log names it: by its id and, if it is a member, by its name.
fn describe<T>(call: &Call<T>, node: raft_core::NodeId) -> String {
    let members = call.app.started().map(|it| it.node().membership().members);
    match members.unwrap_or_default().get(&node) {
        Some(member) => format!("node {node} ({})", member.name),
        None => format!("node {node}"),
    }
}

async fn change_membership<T>(
    call: &Call<T>,
    change: MembershipChange,
    what: &str,
    expected: Option<MembershipVersion>,
) -> Reply<MembershipResponse> {
    let raft = call.app.started()?.node();
    let expected = expected
        .map(|MembershipVersion { term, index }| raft_core::MembershipVersion { term, index });
    let changed = async {
        if let MembershipChange::Remove { node } = change {
            check_no_voter_has_lost_data(call, node).await?;
        }
        let changed = raft.change_membership(change, expected, call.options.deadline());
        changed.await.map_err(to_failure)
    };
    let membership = log_outcome(call.caller.name(), what, changed).await?;
    Ok(Json::new(&membership_response(&membership)))
}

/// Raft counts a voter that has lost its data as alive, so it would remove the last voters that still have theirs.
async fn check_no_voter_has_lost_data<T>(
    call: &Call<T>,
    removed: raft_core::NodeId,
) -> Result<(), Failure> {
    let service = call.app.started()?;
    let (members, deadline) = (&call.app.verdicts.members, call.options.deadline());
    let began = Instant::now();
    // Only reachable members are asked for their facts, and one of them may have just returned.
    service.node().fresh_view(REPORT_TIMEOUT, deadline).await;
    members.ask_others_until(service.node(), deadline).await;
    let facts = members.gather_all(service).await;
    let view = service.node().view();
    let (lost, intact): (Vec<_>, Vec<_>) = view
        .reports
        .into_keys()
        .filter(|id| view.status.membership.is_voter(*id))
        .partition(|id| facts.get(&NodeId(id.0)).is_some_and(|it| it.has_lost_data));
    if !intact.contains(&removed) {
        return Ok(());
    }
    if let Some(lost) = lost.first() {
        let lost = describe(call, *lost);
        let detail = format!(
            "{lost} has lost its data directory. Replace it before you remove a voter that has its data"
        );
        return Err(Failure::new(ErrorCode::ChangeRefused, detail));
    }
    let is_in_doubt = |id: &_| *id != removed && members.has_only_facts_before(*id, began);
    if let Some(slow) = intact.into_iter().find(is_in_doubt) {
        let slow = describe(call, slow);
        let detail = format!("{slow} has not confirmed in time that it still has its data. Retry");
        return Err(Failure::new(ErrorCode::MemberNotReady, detail));
    }
    Ok(())
}

fn membership_response(membership: &Membership) -> MembershipResponse {
    let entry = |(node, member): (&raft_core::NodeId, &raft_core::Member)| MemberEntry {
        node_id: NodeId(node.0),
        name: member.name.clone(),
        voter: membership.is_voter(*node),
        peer_address: member.peer_address.clone(),
        http_address: member.service_address.clone(),
    };
    MembershipResponse {
        membership_version: membership.version.map(membership_version),
        joint: membership.is_joint(),
        members: membership.members.iter().map(entry).collect(),
    }
}

fn to_failure(error: MembershipError) -> Failure {
    let detail = error.to_string();
    let code = match error {
        MembershipError::NoLeader => {
            return unavailable(ErrorCode::NoLeader, &format!("{detail}. Retry"));
        }
        MembershipError::Invalid { field, .. } => {
            let field = match field {
                MemberField::Name => "name",
                MemberField::PeerAddress => "peer_address",
                MemberField::ServiceAddress => "http_address",
            };
            let field = Some(field.to_owned());
            return InvalidRequest { field, detail }.into();
        }
        MembershipError::Unknown => ErrorCode::DeadlineExceeded,
        MembershipError::InProgress => ErrorCode::ChangeInProgress,
        MembershipError::Interrupted => {
            let detail = format!("{detail} (POST {})", path::FINISH_CHANGE);
            return Failure::new(ErrorCode::ChangeInterrupted, detail);
        }
        MembershipError::Changed { .. } => ErrorCode::MembershipChanged,
        MembershipError::UnknownMember { .. } => ErrorCode::MemberNotFound,
        MembershipError::Lagging { .. } | MembershipError::Silent { .. } => {
            ErrorCode::MemberNotReady
        }
        // The detail says why the change is refused.
        _ => ErrorCode::ChangeRefused,
    };
    Failure::new(code, detail)
}
