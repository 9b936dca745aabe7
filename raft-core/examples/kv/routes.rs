//! The HTTP API. Every route works on every node, because the library forwards to the leader what the leader must do.

use std::num::NonZeroU32;

use axum::extract::{DefaultBodyLimit, Path, Query, State};
use axum::http::StatusCode;
use axum::routing::{delete, get, post};
use axum::{Json, Router};
use raft_core::{CommandId, SessionId};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::admin;
use crate::failure::{Answer, Failure};
use crate::node::{App, KvNode, Routes};
use crate::server::{deadline, unix_ms};
use crate::store::{Command, Item, MAX_VALUE_BYTES, Outcome};

const MAX_KEY_BYTES: usize = 256;
const MAX_BODY_BYTES: usize = 1 << 20;

pub fn routes() -> Routes {
    Router::new()
        .route("/keys/{*key}", get(get_key).put(put_key).delete(delete_key))
        .route("/compare-and-set/{*key}", post(compare_and_set))
        .route("/append/{*key}", post(append))
        .route("/wait/{*key}", post(wait_for_change))
        .route("/sessions", post(open_session))
        .route("/sessions/{id}", delete(close_session))
        .merge(admin::routes())
        .layer(DefaultBodyLimit::max(MAX_BODY_BYTES))
}

/// A key that has an allowed length.
#[derive(Deserialize)]
#[serde(try_from = "String")]
pub struct Key(pub String);

impl TryFrom<String> for Key {
    type Error = anyhow::Error;

    fn try_from(key: String) -> anyhow::Result<Self> {
        let bytes = key.len();
        anyhow::ensure!(
            bytes <= MAX_KEY_BYTES,
            "the key has {bytes} bytes, over {MAX_KEY_BYTES}"
        );
        Ok(Self(key))
    }
}

/// The query of a write. A write with `?session=ID&sequence=N` is applied once, however often it is sent.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Once {
    session: Option<SessionId>,
    sequence: Option<u64>,
}

pub async fn write(node: &KvNode, once: Once, command: Command) -> Answer {
    let applied = match (once.session, once.sequence) {
        (Some(session), Some(sequence)) => {
            let id = CommandId { session, sequence };
            node.propose_in_session(id, command, deadline()).await?
        }
        (None, None) => node.propose_without_session(command, deadline()).await?,
        _ => return Err(Failure::bad_request("give both `session` and `sequence`")),
    };
    match applied.response {
        Outcome::Done => Ok(()),
        Outcome::ValueDiffers => Err(Failure::new(StatusCode::CONFLICT, "the value is not `old`")),
        Outcome::ValueTooLong => Err(Failure::bad_request(format!(
            "the value would have over {MAX_VALUE_BYTES} bytes"
        ))),
    }
}

async fn get_key(State(node): App, Path(Key(key)): Path<Key>) -> Answer<Json<Item>> {
    // Without the barrier, a node that is behind would answer with an old value.
    node.read_barrier(deadline()).await?;
    match node.read(|store| store.item(&key).cloned()) {
        Some(item) => Ok(Json(item)),
        None => Err(Failure::new(StatusCode::NOT_FOUND, "there is no such key")),
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Wait {
    old: Option<String>,
}

/// A long poll: answers as soon as the value is not `old`.
async fn wait_for_change(
    State(node): App,
    Path(Key(key)): Path<Key>,
    Json(Wait { old }): Json<Wait>,
) -> Answer<Json<Value>> {
    node.read_barrier(deadline()).await?;
    let changed = node.wait_for_state(deadline(), |store| {
        let value = store.item(&key).map(|item| &item.value);
        (value != old.as_ref()).then(|| json!({ "value": value }))
    });
    Ok(Json(changed.await?))
}

/// This node reads its clock once, and puts the time into the command.
fn item(value: String, ttl_seconds: Option<NonZeroU32>) -> Item {
    Item {
        value,
        expires_unix_ms: ttl_seconds.map(|ttl| unix_ms() + 1000 * u64::from(ttl.get())),
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Put {
    value: String,
    ttl_seconds: Option<NonZeroU32>,
}

async fn put_key(
    State(node): App,
    Path(Key(key)): Path<Key>,
    Query(once): Query<Once>,
    Json(body): Json<Put>,
) -> Answer {
    let item = item(body.value, body.ttl_seconds);
    write(&node, once, Command::Put { key, item }).await
}

async fn delete_key(
    State(node): App,
    Path(Key(key)): Path<Key>,
    Query(once): Query<Once>,
) -> Answer {
    write(&node, once, Command::Delete { key }).await
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct CompareAndSet {
    old: Option<String>,
    value: String,
    ttl_seconds: Option<NonZeroU32>,
}

async fn compare_and_set(
    State(node): App,
    Path(Key(key)): Path<Key>,
    Query(once): Query<Once>,
    Json(body): Json<CompareAndSet>,
) -> Answer {
    let (old, item) = (body.old, item(body.value, body.ttl_seconds));
    write(&node, once, Command::CompareAndSet { key, old, item }).await
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Append {
    text: String,
}

async fn append(
    State(node): App,
    Path(Key(key)): Path<Key>,
    Query(once): Query<Once>,
    Json(Append { text }): Json<Append>,
) -> Answer {
    write(&node, once, Command::Append { key, text }).await
}

async fn open_session(State(node): App) -> Answer<Json<Value>> {
    let session = node.open_session(deadline()).await?;
    Ok(Json(json!({ "session": session })))
}

async fn close_session(State(node): App, Path(session): Path<SessionId>) -> Answer {
    Ok(node.close_session(session, deadline()).await?)
}
