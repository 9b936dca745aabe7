//! The HTTP API. Every route works on every node.

use std::sync::Arc;

use axum::extract::{Path, Query, State};
use axum::http::StatusCode;
use axum::routing::{get, post};
use axum::{Json, Router};
use raft_core::disk::DiskNode;
use raft_core::{CommandId, SessionId};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::admin;
use crate::commands::{Command, Outcome};
use crate::failure::{Answer, Failure};
use crate::server::deadline;
use crate::store::Store;

type App = State<Arc<DiskNode<Store>>>;

pub fn routes() -> Router<Arc<DiskNode<Store>>> {
    Router::new()
        .route("/keys/{*key}", get(get_key).put(put_key))
        .route("/compare-and-set/{*key}", post(compare_and_set))
        .route("/append/{*key}", post(append))
        .route("/sessions", post(open_session))
        .merge(admin::routes())
}

async fn get_key(State(node): App, Path(key): Path<String>) -> Answer<Json<Value>> {
    node.read_barrier(deadline()).await?;
    match node
        .read(deadline(), move |store| store.value(&key))
        .await?
    {
        Ok(Some(value)) => Ok(Json(json!({ "value": value }))),
        Ok(None) => Err(Failure::new(StatusCode::NOT_FOUND, "there is no such key")),
        Err(error) => Err(Failure::new(StatusCode::INTERNAL_SERVER_ERROR, error)),
    }
}

/// The query of a write. A write with `?session=ID&sequence=N` is applied once, however often it is sent.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Once {
    session: Option<SessionId>,
    sequence: Option<u64>,
}

async fn write(State(node): App, Query(once): Query<Once>, command: Command) -> Answer {
    let applied = match (once.session, once.sequence) {
        (Some(session), Some(sequence)) => {
            let id = CommandId { session, sequence };
            node.propose_in_session(id, command, deadline()).await?
        }
        (None, None) => node.propose(command, deadline()).await?,
        _ => return Err(Failure::bad_request("give both `session` and `sequence`")),
    };
    match applied.response {
        Outcome::Done => Ok(()),
        Outcome::ValueDiffers => Err(Failure::new(StatusCode::CONFLICT, "the value is not `old`")),
        Outcome::ValueTooLong => Err(Failure::bad_request("the value would have over 1 MiB")),
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Put {
    value: String,
}

async fn put_key(
    app: App,
    Path(key): Path<String>,
    once: Query<Once>,
    Json(Put { value }): Json<Put>,
) -> Answer {
    write(app, once, Command::Put { key, value }).await
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct CompareAndSet {
    old: Option<String>,
    value: String,
}

async fn compare_and_set(
    app: App,
    Path(key): Path<String>,
    once: Query<Once>,
    Json(CompareAndSet { old, value }): Json<CompareAndSet>,
) -> Answer {
    write(app, once, Command::CompareAndSet { key, old, value }).await
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Append {
    text: String,
}

async fn append(
    app: App,
    Path(key): Path<String>,
    once: Query<Once>,
    Json(Append { text }): Json<Append>,
) -> Answer {
    write(app, once, Command::Append { key, text }).await
}

async fn open_session(State(node): App) -> Answer<Json<Value>> {
    let session = node.open_session(deadline()).await?;
    Ok(Json(json!({ "session": session })))
}
