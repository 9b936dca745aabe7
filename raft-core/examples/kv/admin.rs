//! The routes for operators: status, members, snapshots and backups. Nothing here depends on the state machine.

use std::io::Seek;

use axum::body::Body;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::routing::{delete, get, post};
use axum::{Json, Router};
use raft_core::{Membership, MembershipChange, NodeId, Status};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio_util::io::ReaderStream;

use crate::failure::{Answer, Failure};
use crate::node::{App, Routes};
use crate::server::{deadline, unix_ms};

pub fn routes() -> Routes {
    Router::new()
        .route("/status", get(status))
        .route("/members/{id}", delete(remove_member))
        .route("/leader", post(transfer_leadership))
        .route("/finish-upgrade", post(finish_upgrade))
        .route("/snapshot", post(take_snapshot))
        .route("/backup", get(back_up))
}

async fn status(State(node): App) -> Json<Status> {
    Json(node.status())
}

async fn remove_member(State(node): App, Path(id): Path<NodeId>) -> Answer<Json<Membership>> {
    let change = MembershipChange::Remove { node: id };
    let membership = node.change_membership(change, None, deadline()).await?;
    Ok(Json(membership))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Transfer {
    to: Option<NodeId>,
}

async fn transfer_leadership(State(node): App, Json(body): Json<Transfer>) -> Answer<Json<Value>> {
    let leader = node.transfer_leadership(body.to, deadline()).await?;
    Ok(Json(json!({ "leader": leader })))
}

/// Afterwards, new commands work even if a member is down, and no node can go back to an older build.
async fn finish_upgrade(State(node): App) -> Answer {
    Ok(node.finish_upgrade(deadline()).await?)
}

/// Nodes also take snapshots by themselves. The answer comes before the snapshot is complete.
async fn take_snapshot(State(node): App) -> Answer<StatusCode> {
    match node.trigger_snapshot().await {
        Ok(()) => Ok(StatusCode::ACCEPTED),
        Err(why) => Err(Failure::new(StatusCode::SERVICE_UNAVAILABLE, why)),
    }
}

/// The backup goes to a temporary file first, so that a failure gets an error status and not half a body.
async fn back_up(State(node): App) -> Answer<Body> {
    let mut file = tempfile::tempfile()?;
    let out = file.try_clone()?;
    node.backup(out, unix_ms(), deadline()).await?;
    file.rewind()?;
    let chunks = ReaderStream::new(tokio::fs::File::from_std(file));
    Ok(Body::from_stream(chunks))
}
