//! The sidecar's HTTP server.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use axum::extract::{RawQuery, State};
use axum::http::header::{CONTENT_TYPE, FORWARDED, ORIGIN};
use axum::http::{HeaderMap, Request, StatusCode};
use axum::response::sse::{Event, KeepAlive};
use axum::response::{IntoResponse, Sse};
use axum::routing::{get, post};
use axum::{Extension, Json, Router};
use futures::stream::{Stream, StreamExt};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::{Service, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use metrics_exporter_prometheus::PrometheusHandle;
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio::task::AbortHandle;
use tokio_stream::wrappers::WatchStream;

use super::contact::Contact;
use super::leader::{KnownLeader, LeaderTracker, Status};
use super::metrics;
use super::polls::Polls;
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

/// What the routes share.
#[derive(Clone)]
pub(super) struct Shared {
    pub(super) leader: Arc<LeaderTracker>,
    pub(super) polls: Polls,
    pub(super) metrics: PrometheusHandle,
    pub(super) allows_resign: bool,
}

type Answer = (StatusCode, Json<Value>);

fn routes(shared: Shared) -> Router {
    let wrong_method = || async {
        error(
            StatusCode::METHOD_NOT_ALLOWED,
            "this method is not allowed here",
        )
    };
    Router::new()
        .route("/", get(show_name))
        .route("/leader", get(show_leader))
        .route(
            "/is-leader",
            get(show_whether_this_leads).options(show_whether_this_leads),
        )
        .route("/resign", post(resign))
        .route("/metrics", get(show_metrics))
        .route("/events", get(stream_events))
        .route("/healthz", get(|| async { Json(json!({ "ok": true })) }))
        .fallback(|| async { error(StatusCode::NOT_FOUND, "no such path") })
        .method_not_allowed_fallback(wrong_method)
        .with_state(shared)
}

pub(super) async fn serve(listener: TcpListener, shared: Shared) {
    let routes = TowerToHyperService::new(routes(shared));
    let mut open: VecDeque<AbortHandle> = VecDeque::new();
    loop {
        let (connection, peer) = match listener.accept().await {
            Ok(accepted) => accepted,
            Err(error) => {
                say(format_args!("cannot accept HTTP connections: {error}"));
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };
        let routes = routes.clone();
        let service = service_fn(move |mut request: Request<Incoming>| {
            request.extensions_mut().insert(peer);
            routes.call(request)
        });
        // With a timer, hyper closes connections that do not send their headers within 30 s.
        let serving = http1::Builder::new()
            .timer(TokioTimer::new())
            .serve_connection(TokioIo::new(connection), service);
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
async fn show_name(State(shared): State<Shared>) -> Answer {
    match shared.leader.current_status().await {
        Status::Leader(leader) => (StatusCode::OK, Json(json!({ "name": leader.name }))),
        Status::Nobody => (StatusCode::OK, Json(json!({ "name": "" }))),
        status => explain_unknown_leader(&status, shared.leader.contact()),
    }
}

async fn show_leader(State(shared): State<Shared>) -> Answer {
    match shared.leader.current_status().await {
        Status::Leader(leader) => (StatusCode::OK, Json(leader_json(&leader))),
        Status::Nobody => error(StatusCode::NOT_FOUND, "no leader"),
        status => explain_unknown_leader(&status, shared.leader.contact()),
    }
}

/// The fencing token comes with the 200, because a second request could return that of the next leader.
async fn show_whether_this_leads(
    State(shared): State<Shared>,
    RawQuery(query): RawQuery,
) -> Answer {
    let query = query.unwrap_or_default();
    if url::form_urlencoded::parse(query.as_bytes()).any(|(name, _)| name == "poll") {
        shared.polls.record();
    }
    match shared.leader.own_token() {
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

async fn resign(
    State(shared): State<Shared>,
    Extension(peer): Extension<SocketAddr>,
    headers: HeaderMap,
) -> Answer {
    if let Err(why) = may_resign(shared.allows_resign, peer.ip(), &headers) {
        return error(StatusCode::FORBIDDEN, why);
    }
    match shared.leader.request_resignation() {
        Some(token) => (StatusCode::ACCEPTED, Json(json!({ "token": token }))),
        None => error(StatusCode::CONFLICT, "this candidate is not the leader"),
    }
}

/// The port has no authentication, and load balancers need to reach it. So only local programs may resign.
fn may_resign(is_allowed: bool, peer: IpAddr, headers: &HeaderMap) -> Result<(), &'static str> {
    let is_forwarded = headers.contains_key(FORWARDED) || headers.contains_key("x-forwarded-for");
    if !is_allowed {
        Err("POST /resign is off: start the sidecar with --allow-resign, or send it SIGUSR1")
    } else if !peer.to_canonical().is_loopback() || is_forwarded {
        Err("POST /resign is accepted only directly from a loopback address")
    } else if headers.contains_key(ORIGIN) {
        // Browsers add it to every POST, also if a page's own name resolves to this address.
        Err("POST /resign is not accepted from a web page")
    } else {
        Ok(())
    }
}

async fn show_metrics(State(shared): State<Shared>) -> impl IntoResponse {
    // The local deadline may have passed a moment ago.
    metrics::set_is_leader(shared.leader.own_token().is_some());
    let format = "text/plain; version=0.0.4; charset=utf-8";
    ([(CONTENT_TYPE, format)], shared.metrics.render())
}

fn error(status: StatusCode, error: &str) -> Answer {
    (status, Json(json!({ "error": error })))
}

fn explain_unknown_leader(status: &Status, contact: Option<Contact>) -> Answer {
    let (cause, why) = match (status, contact) {
        (Status::SameId, _) => (
            "same_id",
            "the leader has the --id of this sidecar, but this sidecar is not the leader. Either it is still running \
             a hook, or that is its old lease, which expires after the TTL, or another sidecar has the same id: give \
             every sidecar its own --id".to_owned(),
        ),
        (_, Some(rejected @ Contact::Rejected(_))) => ("rejected", format!("unknown leader: {rejected}")),
        _ => ("unreachable", "unknown leader: the cluster is unreachable".to_owned()),
    };
    let body = json!({ "error": why, "cause": cause });
    (StatusCode::SERVICE_UNAVAILABLE, Json(body))
}

async fn stream_events(
    State(shared): State<Shared>,
) -> Sse<impl Stream<Item = Result<Event, Infallible>>> {
    let events = WatchStream::new(shared.leader.published()).map(|status| {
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
