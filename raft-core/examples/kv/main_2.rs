//! Version 2 of the example `kv`, which adds counters. README.md upgrades a running cluster to it.
//!
//! `store_2.rs` and the routes in this file are new. The other files are those of version 1.

mod admin;
mod expiry;
mod failure;
mod node;
mod routes;
mod server;
#[path = "store_2.rs"]
mod store;

use axum::Json;
use axum::extract::{Path, Query, State};
use axum::routing::get;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::failure::Answer;
use crate::node::App;
use crate::routes::{Key, Once, write};
use crate::server::deadline;
use crate::store::Command;

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let counters = get(get_counter).post(add);
    node::run(routes::routes().route("/counters/{*counter}", counters)).await
}

async fn get_counter(State(node): App, Path(Key(counter)): Path<Key>) -> Answer<Json<Value>> {
    node.read_barrier(deadline()).await?;
    let sum = node.read(|store| store.sum(&counter));
    Ok(Json(json!({ "sum": sum })))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Add {
    amount: u64,
}

/// The library refuses this command until all members run version 2.
async fn add(
    State(node): App,
    Path(Key(counter)): Path<Key>,
    Query(once): Query<Once>,
    Json(Add { amount }): Json<Add>,
) -> Answer {
    write(&node, once, Command::Add { counter, amount }).await
}
