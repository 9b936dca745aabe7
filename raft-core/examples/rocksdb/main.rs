//! The key-value store of the example `sqlite`, with its state in RocksDB. Only `store.rs` differs.

#[path = "../kv/admin.rs"]
mod admin;
#[path = "../sqlite/commands.rs"]
mod commands;
#[path = "../kv/failure.rs"]
mod failure;
#[path = "../sqlite/routes.rs"]
mod routes;
#[path = "../kv/server.rs"]
mod server;
#[path = "../sqlite/service.rs"]
mod service;
mod store;

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    service::run().await
}
