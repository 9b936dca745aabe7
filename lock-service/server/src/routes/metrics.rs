//! Serves the metrics for Prometheus.

use axum::extract::State;
use axum::http::header;
use axum::response::IntoResponse;

use super::App;
use crate::auth::{Caller, Role};
use crate::http::problem::Failure;
use crate::telemetry::metrics::{set_memory_gauges, set_request_gauges, set_table_gauges};

pub(super) const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

/// `GET /metrics`. Also answers before this node is a member of a cluster.
pub async fn metrics(State(app): State<App>, caller: Caller) -> Result<impl IntoResponse, Failure> {
    caller.check_somewhere(Role::Read)?;
    if let Ok(service) = app.service() {
        let node = service.node();
        let oldest_lock_ms = app.oldest_lock.held_ms(node).await;
        let table = service.table();
        set_table_gauges(&table, oldest_lock_ms);
        let limit = &service.memory_limit;
        set_memory_gauges(
            &table,
            limit.table_bytes(),
            limit.access_token_bytes(),
            limit.history_ratio(&table),
        );
        set_request_gauges(service.waiters.len(), service.events.watches());
    }
    let headers = [(header::CONTENT_TYPE, CONTENT_TYPE)];
    Ok((headers, app.exposition.render()))
}
