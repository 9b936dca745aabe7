//! The routes that show the cluster, its members, and whether this node is ready.

use std::time::Duration;

use axum::extract::State;
use lock_api::{
    ClockResponse, ClusterResponse, Consistency, END_EARLIER, ErrorCode, NodeResponse,
    ReadyResponse, VersionResponse,
};
use lock_model::LockTable;
use raft_core::simulated_host::spawn_blocking;

use super::extract::RequestOptions;
use super::{App, Reply, service_for_read};
use crate::COMMIT;
use crate::auth::{Caller, Role};
use crate::cluster_clock::unix_ms;
use crate::http::json::Json;
use crate::http::problem::{Failure, unavailable};
use crate::status::verdict::BLOCKED_TOPIC;

/// Released command lines give `GET /v1/cluster` one second.
const LEADER_TIMEOUT: Duration = Duration::from_millis(700);
const MAX_NAMED_LOCKS: usize = 20;

pub async fn cluster(State(app): State<App>, caller: Caller) -> Reply<ClusterResponse> {
    caller.check_somewhere(Role::Read)?;
    let service = app.started()?;
    let mut cluster = app.verdicts.describe(service, LEADER_TIMEOUT).await?;
    name_blocked_locks(&mut cluster, &service.table(), &caller);
    Ok(Json::new(&cluster))
}

/// `GET /v1/cluster/health`: like `GET /v1/cluster`, after an attempt to commit an entry.
pub async fn health(
    State(app): State<App>,
    caller: Caller,
    options: RequestOptions,
) -> Reply<ClusterResponse> {
    caller.check_somewhere(Role::Read)?;
    let service = app.started()?;
    let mut cluster = app.verdicts.check(service, options.deadline()).await?;
    name_blocked_locks(&mut cluster, &service.table(), &caller);
    Ok(Json::new(&cluster))
}

/// The verdict itself names no lock, because callers with different prefixes share it.
fn name_blocked_locks(cluster: &mut ClusterResponse, table: &LockTable, caller: &Caller) {
    let mut findings = cluster.verdict.iter_mut().flat_map(|it| &mut it.findings);
    let Some(finding) = findings.find(|it| it.topic == BLOCKED_TOPIC) else {
        return;
    };
    let locks = table.locks_blocked_forever();
    let mut readable = locks.filter(|lock| caller.may(Role::Read, lock.as_str()));
    let shown = Vec::from_iter(
        readable
            .by_ref()
            .take(MAX_NAMED_LOCKS)
            .map(|lock| format!("\"{lock}\"")),
    );
    if !shown.is_empty() {
        finding.text += &format!(": {}", shown.join(", "));
    }
    if readable.next().is_some() {
        finding.text += ", and more that `palisade locks` lists";
    }
}

pub async fn node(State(app): State<App>, caller: Caller) -> Reply<NodeResponse> {
    caller.check_somewhere(Role::Read)?;
    let service = app.started()?.clone();
    let read = spawn_blocking(move || app.details.read(&service, &app.auth));
    let body = read.await.map_err(|error| Failure::internal(&error))?;
    Ok(Json::new(&body))
}

pub async fn clock(caller: Caller) -> Reply<ClockResponse> {
    caller.check_somewhere(Role::Read)?;
    let date = unix_ms() / 1_000;
    Ok(Json::new(&ClockResponse { date }))
}

/// `GET /healthz`: shows that the process runs. Needs no majority.
pub async fn healthz() -> &'static str {
    "ok\n"
}

/// `GET /readyz`: succeeds if a linearizable read works on this node, and its log and its commits have not stalled.
pub async fn readyz(State(app): State<App>, options: RequestOptions) -> Reply<ReadyResponse> {
    let health = app.started()?.node().status().progress.health;
    // A snapshot that hangs does not keep a node from serving.
    if let Some(sickness) = health.sickness()
        && !health.can_serve()
    {
        let detail = format!("this node {sickness}; use another node, and see the log of this one");
        return Err(unavailable(ErrorCode::NoLeader, &detail));
    }
    let (service, _) = service_for_read(&app, &options, Some(Consistency::Linearizable)).await?;
    let position = service.read(LockTable::last_position);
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
