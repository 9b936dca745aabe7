//! Serves the metrics for Prometheus.

use std::time::Duration;

use axum::extract::State;
use axum::http::header;
use axum::response::IntoResponse;

use super::App;
use crate::auth::{Caller, Role};
use crate::http::problem::Failure;
use crate::status::facts::token_expiries_ms;
use crate::telemetry::metrics::{
    render_verdict, set_memory_gauges, set_request_gauges, set_table_gauges, without_access_tokens,
};

pub(super) const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";
/// Even a scrape with a timeout of one second must succeed if the leader hangs.
const LEADER_TIMEOUT: Duration = Duration::from_millis(500);

/// `GET /metrics`. Also answers before this node is a member of a cluster.
pub async fn metrics(State(app): State<App>, caller: Caller) -> Result<impl IntoResponse, Failure> {
    caller.check_somewhere(Role::Read)?;
    let collected = app.exposition.collect_process_metrics().await;
    collected.map_err(|error| Failure::internal(&error))?;
    let mut of_verdict = String::new();
    if let Ok(service) = app.started() {
        let cluster = app.verdicts.describe(service, LEADER_TIMEOUT).await?;
        let node = service.node();
        let oldest_lock_ms = app.oldest_lock.held_ms(node).await;
        let table = service.table();
        if let Some(verdict) = &cluster.verdict {
            of_verdict = render_verdict(node, &cluster, verdict, token_expiries_ms(&table).min());
        }
        set_table_gauges(&table, oldest_lock_ms);
        let limit = &service.memory_limit;
        set_memory_gauges(
            &table,
            limit.table_bytes(),
            limit.access_token_bytes(),
            limit.history_ratio(&table),
            limit.old_run_ratio(&table),
        );
        set_request_gauges(service.waiters.len(), service.events.watches());
    }
    // Each scrape then needs a new connection, and fails if a certificate or firewall keeps new clients out.
    let headers = [
        (header::CONTENT_TYPE, CONTENT_TYPE),
        (header::CONNECTION, "close"),
    ];
    let mut text = app.exposition.render();
    if !caller.may(Role::Read, "") {
        text = without_access_tokens(&text);
    }
    Ok((headers, text + &of_verdict))
}
