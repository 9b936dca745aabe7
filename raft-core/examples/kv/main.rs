//! A replicated key-value store with compare-and-set, one process for each node. README.md shows how to run it.
//!
//! Read `store.rs` (the state machine), `routes.rs` (HTTP) and `server.rs` (start and stop), in this order.

mod expiry;
mod failure;
mod routes;
mod server;
mod store;

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    server::run(routes::routes()).await
}
