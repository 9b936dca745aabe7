//! The HTTP API. Every route works on every node. 503 means "not applied", and 504 means "perhaps applied".

use std::io::Seek;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use axum::body::Body;
use axum::extract::{Path, Query, State};
use axum::http::StatusCode;
use axum::routing::{delete, get, post};
use axum::{Json, Router};
use metrics_exporter_prometheus::PrometheusHandle;
use raft_core::disk::DiskNode;
use raft_core::{
    CommandId, Membership, MembershipChange, NodeId, Retry, RetryAdvice, SessionError, SessionId,
};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio_util::io::ReaderStream;

use crate::commands::{Command, Outcome};
use crate::store::Store;

type App = State<Arc<DiskNode<Store>>>;
type Failure = (StatusCode, String);
type Answer<T = ()> = Result<T, Failure>;

pub fn routes(metrics: PrometheusHandle) -> Router<Arc<DiskNode<Store>>> {
    Router::new()
        .route("/keys/{*key}", get(get_key).put(put_key))
        .route("/compare-and-set/{*key}", post(compare_and_set))
        .route("/append/{*key}", post(append))
        .route("/sessions", post(open_session))
        .route("/status", get(async |node: App| Json(node.status())))
        .route("/metrics", get(async move || metrics.render()))
        .route("/members/{id}", delete(remove_member))
        .route("/leader", post(transfer_leadership))
        .route("/finish-upgrade", post(finish_upgrade))
        .route("/snapshot", post(take_snapshot))
        .route("/backup", get(back_up))
}

fn deadline() -> Instant {
    Instant::now() + Duration::from_secs(5)
}

fn failure(status: StatusCode, why: impl ToString) -> Failure {
    (status, why.to_string() + "\n")
}

fn failed(error: impl RetryAdvice) -> Failure {
    let status = match error.retry() {
        Retry::Safe => StatusCode::SERVICE_UNAVAILABLE,
        Retry::IfIdempotent => StatusCode::GATEWAY_TIMEOUT,
        Retry::Never => StatusCode::UNPROCESSABLE_ENTITY,
    };
    failure(status, error)
}

fn internal(error: impl ToString) -> Failure {
    failure(StatusCode::INTERNAL_SERVER_ERROR, error)
}

async fn get_key(node: App, Path(key): Path<String>) -> Answer<Json<Value>> {
    node.read_barrier(deadline()).await.map_err(failed)?;
    let read = node.read(deadline(), move |store| store.value(&key));
    match read.await.map_err(failed)?.map_err(internal)? {
        Some(value) => Ok(Json(json!({ "value": value }))),
        None => Err(failure(StatusCode::NOT_FOUND, "there is no such key")),
    }
}

/// The query of a write. A write with `?session=ID&sequence=N` is applied once, however often it is sent.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Once {
    session: Option<SessionId>,
    sequence: Option<u64>,
}

async fn write(node: App, once: Query<Once>, command: Command) -> Answer {
    let bad_request = |why| Err(failure(StatusCode::BAD_REQUEST, why));
    let applied = match (once.session, once.sequence) {
        (Some(session), Some(sequence)) => {
            let id = CommandId { session, sequence };
            let applied = node.propose_in_session(id, command, deadline()).await;
            applied.map_err(|error| match error {
                SessionError::Propose(_) | SessionError::Skipped => failed(error),
                // Not applied now, but an earlier attempt may have been.
                _ => failure(StatusCode::GONE, error),
            })?
        }
        (None, None) => node.propose(command, deadline()).await.map_err(failed)?,
        _ => return bad_request("give both `session` and `sequence`"),
    };
    match applied.response {
        Outcome::Done => Ok(()),
        Outcome::ValueDiffers => Err(failure(StatusCode::CONFLICT, "the value is not `old`")),
        Outcome::ValueTooLong => bad_request("the value would have over 1 MiB"),
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Put {
    value: String,
}

async fn put_key(node: App, Path(key): Path<String>, once: Query<Once>, body: Json<Put>) -> Answer {
    let Put { value } = body.0;
    write(node, once, Command::Put { key, value }).await
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct CompareAndSet {
    old: Option<String>,
    value: String,
}

async fn compare_and_set(
    node: App,
    Path(key): Path<String>,
    once: Query<Once>,
    Json(CompareAndSet { old, value }): Json<CompareAndSet>,
) -> Answer {
    write(node, once, Command::CompareAndSet { key, old, value }).await
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Append {
    text: String,
}

async fn append(
    node: App,
    Path(key): Path<String>,
    once: Query<Once>,
    body: Json<Append>,
) -> Answer {
    let Append { text } = body.0;
    write(node, once, Command::Append { key, text }).await
}

async fn open_session(node: App) -> Answer<Json<Value>> {
    let session = node.open_session(deadline()).await.map_err(failed)?;
    Ok(Json(json!({ "session": session })))
}

async fn remove_member(node: App, Path(id): Path<NodeId>) -> Answer<Json<Membership>> {
    let change = MembershipChange::Remove { node: id };
    let membership = node.change_membership(change, None, deadline()).await;
    Ok(Json(membership.map_err(failed)?))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Transfer {
    to: Option<NodeId>,
}

async fn transfer_leadership(node: App, body: Json<Transfer>) -> Answer<Json<Value>> {
    let leader = node.transfer_leadership(body.to, deadline()).await;
    Ok(Json(json!({ "leader": leader.map_err(failed)? })))
}

async fn finish_upgrade(node: App) -> Answer {
    node.finish_upgrade(deadline()).await.map_err(failed)
}

async fn take_snapshot(node: App) -> Answer<StatusCode> {
    node.trigger_snapshot().await.map_err(internal)?;
    Ok(StatusCode::ACCEPTED)
}

/// The backup goes to a temporary file first, so that a failure gets an error status and not half a body.
async fn back_up(node: App) -> Answer<Body> {
    let mut file = tempfile::tempfile().map_err(internal)?;
    let out = file.try_clone().map_err(internal)?;
    #[allow(clippy::disallowed_methods, reason = "a backup has a wall-clock time")]
    let since_1970 = SystemTime::now().duration_since(UNIX_EPOCH);
    let unix_ms = since_1970.unwrap_or_default().as_millis() as u64;
    let written = node.backup(out, unix_ms, deadline()).await;
    written.map_err(failed)?;
    file.rewind().map_err(internal)?;
    let chunks = ReaderStream::new(tokio::fs::File::from_std(file));
    Ok(Body::from_stream(chunks))
}
