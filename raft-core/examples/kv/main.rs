//! A replicated key-value store with compare-and-set, one process for each node. README.md shows how to run it.
//!
//! Read `store.rs` (the state machine), `routes.rs` (HTTP) and `node.rs` (start and restore), in this order.

mod admin;
mod expiry;
mod failure;
mod node;
mod routes;
mod server;
mod store;

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    node::run(routes::routes()).await
}
