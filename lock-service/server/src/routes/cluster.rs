//! The routes that show the cluster, its members, and whether this node is ready.

use axum::extract::State;
use lock_api::{
    ClockResponse, ClusterId, ClusterResponse, Consistency, END_EARLIER, ErrorCode, LeaderView,
    MemberRole, MemberSickness, MemberView, NodeId, NodeResponse, ReadyResponse, Verdict,
    VersionResponse,
};
use raft_core::Sickness;
use raft_core::simulated_host::spawn_blocking;

use super::extract::RequestOptions;
use super::{App, Reply, membership, service_for_read};
use crate::COMMIT;
use crate::auth::{Caller, Role};
use crate::cluster_clock::{unix_ms, whole_ms};
use crate::http::json::Json;
use crate::http::problem::{Failure, unavailable};
use crate::service::Service;
use crate::status::commit_check::Checked;
use crate::status::facts;

pub async fn cluster(State(app): State<App>, caller: Caller) -> Reply<ClusterResponse> {
    caller.check_somewhere(Role::Read)?;
    let service = app.service()?;
    let view = service.node().view();
    let unchecked = Checked { index: None, view };
    describe_cluster(service, &unchecked, None).await
}

/// `GET /v1/cluster/health`: like `GET /v1/cluster`, after an attempt to commit an entry.
pub async fn health(
    State(app): State<App>,
    caller: Caller,
    options: RequestOptions,
) -> Reply<ClusterResponse> {
    caller.check_somewhere(Role::Read)?;
    let service = app.service()?;
    let checked = app.commit_check.run(service, options.deadline()).await;
    let commits = Some(checked.index.is_some());
    describe_cluster(service, &checked, commits).await
}

async fn describe_cluster(
    service: &Service,
    checked: &Checked,
    commits: Option<bool>,
) -> Reply<ClusterResponse> {
    let facts = facts::gather(service, &checked.view).await?;
    let node = service.node();
    let status = &checked.view.status;
    let is_leader = status.progress.role == raft_core::Role::Leader;
    let leaders_last_index = status.progress.last_log_index.filter(|_| is_leader);
    let mut working = checked.view.working();
    working.retain(|node| checked.sickness(*node).is_none());
    let diverged = node.diverged_members();
    let spare_voters = status.membership.spare_voters(&working);
    let is_majority_slow = checked.view.needed_election_timeout_ms().is_some();
    let members = status.members.iter().map(|member| {
        let report = checked.view.reports.get(&member.node);
        let progress = report.map(|report| &report.progress);
        MemberView {
            node_id: NodeId(member.node.0),
            name: member.member.name.clone(),
            voter: member.voter,
            http_address: member.member.service_address.clone(),
            peer_address: member.member.peer_address.clone(),
            reachable: report.is_some(),
            reported_ms_ago: report.map(|report| whole_ms(report.at.elapsed())),
            heard_by_leader: member.heard,
            lag_entries: progress
                .and_then(|progress| leaders_last_index?.checked_sub(progress.last_log_index?)),
            role: progress.map(|progress| role(progress.role)),
            term: progress.map(|progress| progress.term),
            last_log_index: progress.and_then(|progress| progress.last_log_index),
            committed_index: progress.and_then(|progress| progress.committed_index),
            applied_index: progress.and_then(|progress| progress.applied_index),
            snapshot_index: progress.and_then(|progress| progress.snapshot_index),
            purged_index: progress.and_then(|progress| progress.purged_index),
            low_on_space: progress.is_some_and(|progress| progress.low_on_space),
            cannot_connect_to: progress.map_or(Vec::new(), |progress| {
                progress
                    .cannot_connect_to
                    .iter()
                    .map(|node| NodeId(node.0))
                    .collect()
            }),
            sickness: checked.sickness(member.node).map(sickness),
            needed_election_timeout_ms: progress
                .and_then(|progress| progress.health.needed_election_timeout_ms)
                .filter(|_| is_majority_slow),
            diverged: diverged.contains(&member.node),
        }
    });
    let mut cluster = ClusterResponse {
        cluster_id: ClusterId(node.cluster_id().0.to_be_bytes()),
        answered_by: NodeId(status.node.0),
        version: Some(env!("CARGO_PKG_VERSION").to_owned()),
        leader: status.leader().map(|leader| LeaderView {
            node_id: NodeId(leader.node.0),
            name: leader.member.name.clone(),
        }),
        term: status.progress.term,
        membership_version: status.membership.version.map(membership::version),
        joint: status.membership.is_joint(),
        held_back_ms: service.restore_hold_ms(),
        commits,
        may_fail: status
            .progress
            .leader
            .and(spare_voters)
            .filter(|_| commits != Some(false))
            .map(|it| it as u32),
        verdict: None,
        members: members.collect(),
    };
    let verdict = Verdict::new(&cluster, &facts);
    cluster.may_fail = cluster.may_fail.map(|_| verdict.may_fail);
    cluster.verdict = Some(verdict);
    Ok(Json::new(&cluster))
}

pub async fn node(State(app): State<App>, caller: Caller) -> Reply<NodeResponse> {
    caller.check_somewhere(Role::Read)?;
    let service = app.service()?.clone();
    let read = spawn_blocking(move || app.details.read(&service, &app.auth));
    let body = read.await.map_err(|error| Failure::internal(&error))?;
    Ok(Json::new(&body))
}

pub async fn clock(caller: Caller) -> Reply<ClockResponse> {
    caller.check_somewhere(Role::Read)?;
    let date = unix_ms() / 1_000;
    Ok(Json::new(&ClockResponse { date }))
}

fn role(role: raft_core::Role) -> MemberRole {
    match role {
        raft_core::Role::Leader => MemberRole::Leader,
        raft_core::Role::Follower => MemberRole::Follower,
        raft_core::Role::Candidate => MemberRole::Candidate,
        raft_core::Role::Learner => MemberRole::Learner,
        raft_core::Role::Stopped => MemberRole::Stopped,
    }
}

fn sickness(sickness: Sickness) -> MemberSickness {
    match sickness {
        Sickness::DiskHangs => MemberSickness::DiskHangs,
        Sickness::DropsLargePackets => MemberSickness::DropsLargePackets,
        Sickness::CommitsNothing => MemberSickness::CommitsNothing,
        Sickness::Behind => MemberSickness::Behind,
        Sickness::Stuck => MemberSickness::Stuck,
    }
}

/// `GET /healthz`: shows that the process runs. Needs no majority.
pub async fn healthz() -> &'static str {
    "ok\n"
}

/// `GET /readyz`: succeeds if a linearizable read works on this node, and its log and its commits have not stalled.
pub async fn readyz(State(app): State<App>, options: RequestOptions) -> Reply<ReadyResponse> {
    let health = app.service()?.node().status().progress.health;
    // A snapshot that hangs does not keep a node from serving.
    if let Some(sickness) = health.sickness()
        && !health.can_serve()
    {
        let detail = format!("this node {sickness}; use another node, and see the log of this one");
        return Err(unavailable(ErrorCode::NoLeader, &detail));
    }
    let (service, _) = service_for_read(&app, &options, Some(Consistency::Linearizable)).await?;
    let (has_lock_table, position) =
        service.read(|table| (table.cluster_id().is_some(), table.last_position()));
    if !has_lock_table {
        return Err(unavailable(
            ErrorCode::NoLeader,
            "the first leader of this cluster has not created the lock table yet; retry in a moment",
        ));
    }
    let held_back_ms = service.restore_hold_ms();
    let detail = held_back_ms.map(|_| {
        format!(
            "the cluster was restored from a backup and grants no lock yet: locks granted after the backup may \
             still be held. {END_EARLIER}"
        )
    });
    let ready = ReadyResponse {
        ready: true,
        held_back_ms,
        detail,
        position,
    };
    Ok(Json::at(position, &ready))
}

pub async fn version() -> Json<VersionResponse> {
    Json::new(&VersionResponse {
        program: "palisaded".to_owned(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        commit: COMMIT.map(str::to_owned),
        api_version: 1,
        model_version_max: lock_model::ModelVersion::LATEST.into(),
    })
}
