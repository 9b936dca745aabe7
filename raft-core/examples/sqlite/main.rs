//! A replicated key-value store in SQLite, whose state stays on disk. `store.rs` is the state machine.
//!
//! It runs like the example `kv`, and shares the files that do not depend on the state machine. It has no TTLs, deletions
//! or long polls. `../kv/adapter.py` tests it under faults, if `KV_PROGRAM` is the path of this program.

#[path = "../kv/admin.rs"]
mod admin;
mod commands;
#[path = "../kv/failure.rs"]
mod failure;
mod routes;
#[path = "../kv/server.rs"]
mod server;
mod service;
mod store;

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    service::run().await
}
