//! Describes the cluster as this node sees it, with this node's verdict.

use lock_api::{
    ClusterId, ClusterResponse, LeaderView, MemberRole, MemberSickness, MemberView, NodeId,
};
use raft_core::Sickness;

use super::commit_check::Checked;
use super::verdict::{MemberFacts, NodeFacts, assess};
use crate::cluster_clock::whole_ms;
use crate::http::bodies::membership_version;
use crate::service::Service;

pub fn describe_cluster(
    service: &Service,
    checked: &Checked,
    commits: Option<bool>,
    facts: &NodeFacts,
) -> ClusterResponse {
    let node = service.node();
    let status = &checked.view.status;
    let is_leader = status.progress.role == raft_core::Role::Leader;
    let leaders_last_index = status.progress.last_log_index.filter(|_| is_leader);
    let find_sickness = |node: raft_core::NodeId| {
        checked.view.reports.get(&node)?;
        let told = facts
            .members
            .get(&NodeId(node.0))
            .and_then(MemberFacts::sickness);
        let seen = checked.sickness(node).map(sickness);
        // Crashes have a finding of their own, and must not hide the cause of an outage.
        let can_stop_grants = matches!(
            seen,
            Some(MemberSickness::DiskHangs | MemberSickness::CommitsNothing)
        );
        if can_stop_grants && told == Some(MemberSickness::KeepsCrashing) {
            seen
        } else {
            told.or(seen)
                .or_else(|| facts.sickness_of_files(NodeId(node.0)))
        }
    };
    let mut working = checked.view.working();
    working.retain(|node| find_sickness(*node).is_none());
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
            sickness: find_sickness(member.node),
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
        membership_version: status.membership.version.map(membership_version),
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
    let verdict = assess(&cluster, facts);
    cluster.may_fail = cluster.may_fail.map(|_| verdict.may_fail);
    cluster.verdict = Some(verdict);
    cluster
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
