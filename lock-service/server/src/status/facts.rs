//! Collects what this node adds to the verdict on the cluster.

use std::collections::BTreeMap;
use std::time::{Duration, UNIX_EPOCH};

use lock_api::{LeaseId, LockName, LockValue, Mode, NodeId, Owner, RequestId};
use lock_model::{
    Acquire, AcquireKind, BodyHash, Command, Entry, LockRequest, LockTable, ModelVersion,
    Operation, Refusal, Response, Settings,
};
use raft_core::simulated_host::spawn_blocking;
use raft_core::{ClusterView, Delay, RaftNode};

use super::commit_check::Checked;
use super::verdict::{MemberFacts, NodeFacts};
use crate::cluster_clock::{unix_ms, whole_ms};
use crate::http::problem::Failure;
use crate::service::{MemoryLimit, Service};
use crate::telemetry::metrics::quota_ratios;

/// Most locks have an owner, metadata or a value. The trial has a value of this size instead.
const TRIAL_VALUE_BYTES: u64 = 2_048;
/// The verdict warns of an access token for a week before it expires, and for a week afterwards.
const EXPIRY_WARNING_MS: u64 = 7 * 86_400_000;

pub async fn gather(
    service: &Service,
    checked: &Checked,
    members: BTreeMap<NodeId, MemberFacts>,
) -> Result<NodeFacts, Failure> {
    let (node, table, view) = (service.node(), service.table(), &checked.view);
    let reports = || {
        view.reports
            .iter()
            .map(|(id, report)| (NodeId(id.0), &report.progress.health))
    };
    let slow = reports().filter(|(_, health)| health.needed_election_timeout_ms.is_some());
    // All members have the same table, so the one with the least memory is the first to refuse.
    let limits = reports().filter_map(|(id, _)| members.get(&id)?.table_limit_bytes);
    let memory_limit = MemoryLimit::of_table(limits.min().unwrap_or(u64::MAX));
    let replicating = view
        .reports
        .keys()
        .filter(|id| checked.is_replicating(**id));
    let mut facts = NodeFacts {
        refusal: try_acquire(&table, &memory_limit),
        used_up_quotas: find_used_up_quotas(&table, &memory_limit),
        are_histories_full: memory_limit.history_ratio(&table) >= 1.0,
        old_run_ratio: memory_limit.old_run_ratio(&table),
        locks_blocked_forever: table.locks_blocked_forever().count(),
        members,
        replicating: replicating.map(|id| NodeId(id.0)).collect(),
        expiring_tokens: find_expiring_tokens(&table),
        slow_members: slow.map(|(id, health)| (id, health.sync_ms)).collect(),
        nearer_voter: find_nearer_voter(view),
        unfinished_upgrade: table
            .model_version()
            .filter(|used| *used < ModelVersion::LATEST)
            .map(|used| (used.into(), ModelVersion::LATEST.into())),
        needed_ttl_ms: find_needed_ttls(node, view, &table),
        shortest_ttl_ms: None,
    };
    if !facts.needed_ttl_ms.is_empty() {
        // This reads all leases. It waits for no turn, because operators need the verdict on an overloaded node too.
        let shortest =
            spawn_blocking(move || table.lease_summaries().map(|lease| lease.ttl_ms).min());
        facts.shortest_ttl_ms = shortest.await.map_err(|error| Failure::internal(&error))?;
    }
    Ok(facts)
}

/// Returns when access tokens expire, in Unix time. Secrets that were replaced, or that expired long ago, are left out.
pub fn token_expiries_ms(table: &LockTable) -> impl Iterator<Item = u64> {
    let oldest = unix_ms().saturating_sub(EXPIRY_WARNING_MS);
    let tokens = table.access_tokens().iter();
    tokens
        .filter_map(|(_, token)| token.expiry_of(token.hash))
        .filter(move |date| *date > oldest)
}

/// Names no access token, because only administrators may list them.
fn find_expiring_tokens(table: &LockTable) -> Option<(usize, String)> {
    let soon = unix_ms() + EXPIRY_WARNING_MS;
    let dates = Vec::from_iter(token_expiries_ms(table).filter(|date| *date < soon));
    let first = UNIX_EPOCH + Duration::from_millis(*dates.iter().min()?);
    Some((
        dates.len(),
        humantime::format_rfc3339_seconds(first).to_string(),
    ))
}

fn find_nearer_voter(view: &ClusterView) -> Option<(NodeId, u64, u64)> {
    let leader = view.status.progress.leader?;
    let nearer = view.nearer_voter(leader)?;
    let distance_ms = |id| view.reports.get(&id)?.distance.map(whole_ms);
    Some((NodeId(nearer.0), distance_ms(nearer)?, distance_ms(leader)?))
}

/// Returns the TTL that survives the stop of a member, where the default does not.
fn find_needed_ttls(
    node: &RaftNode,
    view: &ClusterView,
    table: &LockTable,
) -> BTreeMap<NodeId, u64> {
    // The command line has the built-in default, whatever the cluster's is.
    let default_ms = table
        .settings()
        .ttl_default_ms
        .min(Settings::default().ttl_default_ms);
    let members = view.status.members.iter().map(|member| member.node);
    let needed_ms = |id| whole_ms(ttl_for_stop(node.delay_in_view_without(view, id)));
    let needed = Vec::from_iter(members.map(|id| (id, needed_ms(id))));
    // A follower's stop causes no election. It matters only if it leaves a slow majority where there was a fast one.
    let has_fast_majority = needed.iter().any(|(_, ms)| *ms <= default_ms);
    let matters = |id| has_fast_majority || view.status.progress.leader == Some(id);
    let too_long = needed
        .into_iter()
        .filter(|(id, ms)| *ms > default_ms && matters(*id));
    too_long.map(|(id, ms)| (NodeId(id.0), ms)).collect()
}

/// The TTL that survives a planned stop, if the other voters have this delay. The factors fit the handbook's table of
/// failovers, as `failover_table.rs` checks.
fn ttl_for_stop(delay: Delay) -> Duration {
    Duration::from_secs(1) + 13 * delay.sync + 18 * delay.round_trip
}

fn find_used_up_quotas(table: &LockTable, memory_limit: &MemoryLimit) -> Vec<&'static str> {
    let most_bytes = table.largest_memory_user().map_or(0, |(_, bytes)| bytes);
    let lacks_memory = most_bytes + 2 * TRIAL_VALUE_BYTES > memory_limit.access_token_bytes();
    let full = quota_ratios(table)
        .into_iter()
        .filter(|(_, ratio)| *ratio >= 1.0);
    full.map(|(name, _)| name)
        .chain(lacks_memory.then_some("share of the memory"))
        .collect()
}

/// Returns why a new lock would be refused. It tries one on a copy of the table, so that no limit can be forgotten here.
fn try_acquire(table: &LockTable, memory_limit: &MemoryLimit) -> Option<String> {
    let mut name = format!("{:032x}", rand::random::<u128>());
    name.truncate(table.settings().name_max_bytes as usize);
    let (lock, mode) = (LockName::new(name).ok()?, Mode::Exclusive);
    let value_bytes = TRIAL_VALUE_BYTES.min(table.settings().value_max_bytes);
    let trial = Command::from(Operation::Acquire(Acquire {
        lease: LeaseId(rand::random()),
        request: RequestId::new("trial").ok()?,
        body: BodyHash([0; 16]),
        locks: vec![LockRequest { lock, mode }],
        ttl_ms: None,
        owner: Owner::default(),
        wait_ms: 0,
        value: LockValue::new("v".repeat(value_bytes as usize)).ok(),
        lock_delay_ms: 0,
        minimum_hold_ms: 0,
        kind: AcquireKind::All { node: None },
    }));
    if let Err(failure) = memory_limit.check(table, &trial) {
        return Some(format!(
            "a test acquire failed, because {}",
            failure.0.detail
        ));
    }
    let (index, now) = (table.last_position().index + 1, table.clock());
    match table.clone().apply(Entry { index, now }, &trial).response {
        // The verdict knows of a restore already, and a short name may be taken.
        Response::Refused(Refusal::RestoreHold { .. } | Refusal::LockHeld { .. }) => None,
        Response::Refused(refusal @ Refusal::LimitReached { .. }) => Some(format!(
            "{refusal}. Release locks that are not needed, or increase the limit"
        )),
        Response::Refused(refusal) => Some(refusal.to_string()),
        _ => None,
    }
}
