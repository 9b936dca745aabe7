//! The sidecar's HTTP server.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Sse;
use axum::response::sse::{Event, KeepAlive};
use axum::routing::get;
use axum::{Json, Router};
use futures::stream::{Stream, StreamExt};
use hyper::server::conn::http1;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio::task::AbortHandle;
use tokio_stream::wrappers::WatchStream;

use super::leader::{KnownLeader, LeaderTracker, Status};
use crate::exit::say;
use crate::text::unix_time;

/// The pause after a failed `accept`, for example without free file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_secs(1);
/// At this limit, a new connection closes the oldest. This leaves file descriptors for hooks and the client.
const MAX_CONNECTIONS: usize = 256;
/// How many connections can wait to be accepted.
pub(super) const BACKLOG: u32 = 1_024;
/// How often an event stream without events sends a comment.
const KEEP_ALIVE: Duration = Duration::from_secs(15);

type Leader = State<Arc<LeaderTracker>>;
type Answer = (StatusCode, Json<Value>);

pub(super) async fn serve(listener: TcpListener, leader: Arc<LeaderTracker>) {
    let only_get = || async { error(StatusCode::METHOD_NOT_ALLOWED, "only GET is allowed") };
    let routes = Router::new()
        .route("/", get(show_name))
        .route("/leader", get(show_leader))
        .route("/is-leader", get(show_whether_this_leads))
        .route("/events", get(stream_events))
        .route("/healthz", get(|| async { Json(json!({ "ok": true })) }))
        .fallback(|| async { error(StatusCode::NOT_FOUND, "no such path") })
        .method_not_allowed_fallback(only_get)
        .with_state(leader);
    let service = TowerToHyperService::new(routes);
    let mut open: VecDeque<AbortHandle> = VecDeque::new();
    loop {
        let connection = match listener.accept().await {
            Ok((connection, _)) => connection,
            Err(error) => {
                say(format_args!("cannot accept HTTP connections: {error}"));
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };
        // With a timer, hyper closes connections that do not send their headers within 30 s.
        let serving = http1::Builder::new()
            .timer(TokioTimer::new())
            .serve_connection(TokioIo::new(connection), service.clone());
        let task = tokio::spawn(async move {
            // Nobody needs to know that a client has gone away.
            let _ = serving.await;
        });
        if open.len() >= MAX_CONNECTIONS {
            open.retain(|task| !task.is_finished());
        }
        if open.len() >= MAX_CONNECTIONS
            && let Some(oldest) = open.pop_front()
        {
            oldest.abort();
        }
        open.push_back(task.abort_handle());
    }
}

/// Answers in the format of the Kubernetes leader-elector sidecar. The name is empty if nobody leads.
async fn show_name(State(leader): Leader) -> Answer {
    match leader.current_status().await {
        Status::Leader(leader) => (StatusCode::OK, Json(json!({ "name": leader.name }))),
        Status::Nobody => (StatusCode::OK, Json(json!({ "name": "" }))),
        status => explain_unknown_leader(&status),
    }
}

async fn show_leader(State(leader): Leader) -> Answer {
    match leader.current_status().await {
        Status::Leader(leader) => (StatusCode::OK, Json(leader_json(&leader))),
        Status::Nobody => error(StatusCode::NOT_FOUND, "no leader"),
        status => explain_unknown_leader(&status),
    }
}

/// The fencing token comes with the 200, because a second request could return that of the next leader.
async fn show_whether_this_leads(State(leader): Leader) -> Answer {
    match leader.own_token() {
        Some(token) => (
            StatusCode::OK,
            Json(json!({ "is_leader": true, "token": token })),
        ),
        None => (
            StatusCode::SERVICE_UNAVAILABLE,
            Json(json!({ "is_leader": false })),
        ),
    }
}

fn error(status: StatusCode, error: &str) -> Answer {
    (status, Json(json!({ "error": error })))
}

fn explain_unknown_leader(status: &Status) -> Answer {
    let why = match status {
        Status::SameId => {
            "the leader has the --id of this sidecar, but this sidecar is not the leader. Either it is still running \
             a hook, or that is its old lease, which expires after the TTL, or another sidecar has the same id: give \
             every sidecar its own --id"
        }
        _ => "unknown leader: the cluster is unreachable",
    };
    error(StatusCode::SERVICE_UNAVAILABLE, why)
}

async fn stream_events(
    State(leader): Leader,
) -> Sse<impl Stream<Item = Result<Event, Infallible>>> {
    let events = WatchStream::new(leader.published()).map(|status| {
        let (kind, data) = match status {
            Status::Leader(leader) => ("leader", leader_json(&leader)),
            Status::Nobody => ("nobody", json!({})),
            Status::SameId | Status::Unknown => ("unsure", json!({})),
        };
        Ok(Event::default().event(kind).data(data.to_string()))
    });
    Sse::new(events).keep_alive(KeepAlive::new().interval(KEEP_ALIVE))
}

pub(super) fn leader_json(leader: &KnownLeader) -> Value {
    let age = leader.age();
    json!({
        "name": leader.name,
        "token": leader.token,
        "value": leader.value,
        "is_self": leader.is_self,
        "age_ms": u64::try_from(age.as_millis()).unwrap_or(u64::MAX),
        "since": unix_time().saturating_sub(age).as_secs(),
    })
}
