//! The HTTP API: one file per resource. A route checks the caller's role, calls the service and encodes
//! the response. It decides nothing about locks.
//!
//! To add a route, write a handler that takes an [`extract::Call`] and returns a [`Reply`]. Register it in
//! [`administrators_api`], [`locking_api`], [`authenticated_api`] or [`public_api`]. `GET` handlers can use any
//! extractor of axum.

mod access;
mod acquire;
mod api;
mod audit;
mod backup;
mod clients;
mod cluster;
mod comparison;
mod console;
mod console_jobs;
mod cross_origin;
mod events;
mod extract;
mod fence;
mod hints;
mod host;
mod jobs;
mod leases;
mod locks;
mod membership;
mod metrics;
mod openapi;
mod record;
mod schema;
mod settings;
#[cfg(test)]
mod tests;
mod tokens;

use std::sync::{Arc, OnceLock};
use std::time::Instant;

use axum::Router;
use axum::extract::{MatchedPath, Request, State};
use axum::http::HeaderValue;
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use lock_api::*;
use lock_model::LockTable;
use tracing::{Instrument, Span};

use self::api::Api;
use self::extract::RequestOptions;
pub use self::host::OwnHosts;
use self::openapi::{fence_check, file, public, public_file, read};
use self::schema::{Document, JobMetricsQuery, LastEventId, Locks, PathOfLease};
use crate::auth::{Auth, Caller};
use crate::connections::clients::Clients;
use crate::http::json::Json;
use crate::http::problem::{Failure, unavailable};
use crate::record::Record;
use crate::service::Service;
use crate::status::last_hour::LastHour;
use crate::status::node_details::NodeDetails;
use crate::status::oldest_lock::OldestLock;
use crate::status::verdicts::Verdicts;
use crate::telemetry::metrics::{Exposition, RequestMetrics};
use crate::telemetry::traces::{Sampling, record_response, request_span};

pub type App = Arc<Shared>;

/// The state that all routes share. `service` is set as soon as this node is a member of a cluster.
pub struct Shared {
    service: OnceLock<Arc<Service>>,
    /// Measurements of this node from the last hour, for the console.
    pub last_hour: LastHour,
    pub verdicts: Arc<Verdicts>,
    pub clients: Arc<Clients>,
    /// Set before `service`, if this node keeps a record.
    pub record: OnceLock<Arc<Record>>,
    /// `None` if requests may have any `Host`.
    pub own_hosts: Option<OwnHosts>,
    exposition: Exposition,
    request_metrics: RequestMetrics,
    oldest_lock: OldestLock,
    auth: Arc<Auth>,
    details: Arc<NodeDetails>,
}

impl Shared {
    pub fn new(exposition: Exposition, auth: Arc<Auth>, details: NodeDetails) -> Self {
        let details = Arc::new(details);
        Self {
            service: OnceLock::new(),
            verdicts: Arc::new(Verdicts::new(auth.clone(), details.clone())),
            clients: Arc::default(),
            record: OnceLock::new(),
            own_hosts: None,
            exposition,
            request_metrics: RequestMetrics::default(),
            oldest_lock: OldestLock::default(),
            last_hour: LastHour::default(),
            auth,
            details,
        }
    }

    /// Begins to serve requests. Later calls do nothing.
    pub fn serve(&self, service: Arc<Service>) {
        let _ = self.service.set(service);
    }

    /// Returns the service for a request that reads or changes the lock table.
    fn service(&self) -> Result<&Arc<Service>, Failure> {
        let service = self.started()?;
        service.check_open()?;
        Ok(service)
    }

    /// Like [`Self::service`], but also while this node serves no client, so that operators can find and repair the cause.
    fn started(&self) -> Result<&Arc<Service>, Failure> {
        self.service.get().ok_or_else(|| {
            unavailable(
                ErrorCode::NoLeader,
                "this node is still starting: it is loading its data or waiting for other nodes. See its log \
                 for details",
            )
        })
    }
}

/// Waits until this node's state is as fresh as `consistency` and `options` require. Returns the service. For a stale
/// read, also returns how old the state can be, in milliseconds.
async fn service_for_read<'a>(
    app: &'a App,
    options: &RequestOptions,
    consistency: Option<Consistency>,
) -> Result<(&'a Service, Option<u64>), Failure> {
    let service = app.service()?;
    if let Some(min_position) = &options.min_position {
        check_cluster(service, min_position)?;
    }
    let min_position = options.min_position.as_ref().map(|min| min.position);
    let consistency = consistency.unwrap_or_default();
    let waited = service.wait_for_consistency(consistency, min_position, options.deadline());
    Ok((service, waited.await?))
}

/// Rejects a position from another cluster. A restored cluster has a new id, and its positions start again.
fn check_cluster(service: &Service, position: &EventPosition) -> Result<(), Failure> {
    let own = service.node().cluster_id().to_string();
    if position.cluster_id.as_ref().is_none_or(|id| *id == own) {
        return Ok(());
    }
    let oldest = service.read(LockTable::oldest_event_position);
    Err(position_gone(own, oldest))
}

/// The failure for a position whose following events are no longer stored, or that belongs to another cluster.
fn position_gone(cluster_id: String, oldest: Position) -> Failure {
    let oldest = EventPosition {
        position: oldest,
        cluster_id: Some(cluster_id),
    };
    let detail = format!(
        "the events after this position are no longer stored, or it belongs to another cluster. Read the locks, and \
         continue from the position of that response. Events are stored from {oldest} on"
    );
    let mut problem = Problem::new(ErrorCode::PositionGone, detail);
    problem.oldest_position = Some(oldest);
    problem.into()
}

/// What most handlers return: the JSON of a `T`, or why the request failed.
type Reply<T> = Result<Json<T>, Failure>;

/// The routes for administrators of the whole cluster.
fn administrators_api() -> Api {
    let settings = read::<SettingsResponse>();
    Api::new()
        .post(path::PROMOTE, membership::promote)
        .post(path::REMOVE, membership::remove)
        .post(path::REPLACE, membership::replace)
        .post(path::ADDRESS, membership::address)
        .post(path::FINISH_CHANGE, membership::finish_change)
        .post(path::TRANSFER, membership::transfer)
        .post(path::SNAPSHOT, membership::snapshot)
        .post(path::COMPARE, comparison::compare)
        .get(path::CLIENTS, clients::clients, read::<ClientsResponse>())
        .get(path::SETTINGS, settings::settings, settings)
        .post(path::SETTINGS, settings::change_settings)
        .get(path::QUOTA, settings::quota, read::<QuotaResponse>())
        .post(path::QUOTA, settings::change_quota)
        .post(path::MODEL_VERSION, settings::raise_model_version)
        .post(path::END_RESTORE_HOLD, settings::end_restore_hold)
        .get(path::TOKENS, tokens::tokens, read::<TokensResponse>())
        .post(path::TOKENS, tokens::add)
        .post(path::ROTATE_TOKEN, tokens::rotate)
        .post(path::REMOVE_TOKEN, tokens::remove_token)
}

/// The routes that lock clients call most. Authenticated like [`authenticated_api`], but without the CORS layer.
fn locking_api() -> Api {
    Api::new()
        .post(path::ACQUIRE, acquire::acquire)
        .post(path::RELEASE, acquire::release)
        .post(path::CANCEL, acquire::cancel)
        .post(path::UPDATE, acquire::update)
        .post(path::RENEW, leases::renew)
}

/// The routes that need an access token if the cluster has access tokens. Each handler checks the caller's role.
fn authenticated_api() -> Api {
    let lease = read::<LeaseResponse>().with::<PathOfLease>();
    let backup = "The backup. An incomplete response is not a valid backup.";
    let events = "A stream of DatedEvent, HeartbeatEvent, or Problem as data.";
    let backup = file::<Vec<u8>>("application/octet-stream", backup);
    let events = file::<String>("text/event-stream", events)
        .with::<LastEventId>()
        .with::<EventsQuery>();
    let metrics =
        "Prometheus's text format. Also available before this node is a member of a cluster.";
    let metrics = file::<String>("text/plain", metrics);
    let leases = read::<LeasePage>().with::<LeasesQuery>();
    let locks = read::<Locks>().with::<LocksQuery>();
    let record = read::<RecordPage>().with::<RecordQuery>();
    let top = read::<TopResponse>().with::<TopQuery>();
    let fence = fence_check().with::<FenceQuery>();
    let history = read::<HistoryResponse>().with::<HistoryQuery>();
    let histories = read::<HistoryPage>().with::<HistoriesQuery>();
    let job_metrics = "The due time and the last success of each job, in Prometheus's text format.";
    let job_metrics = file::<String>("text/plain", job_metrics).with::<JobMetricsQuery>();
    Api::new()
        .post(path::START, jobs::start)
        .post(path::FINISH, jobs::finish)
        .get(path::HISTORY, jobs::history, history)
        .post(path::FORGET, jobs::forget)
        .post(path::NOTE, jobs::note)
        .post(path::RETIRE, jobs::retire)
        .post(path::TIME_ZONE, jobs::time_zone)
        .post(path::FORGET_OLD, jobs::forget_old)
        .get(path::HISTORIES, jobs::histories, histories)
        .get(path::JOB_METRICS, jobs::job_metrics, job_metrics)
        .post(path::LEASES, leases::create)
        .get(path::LEASES, leases::list, leases)
        .post(path::REVOKE_LEASE, leases::revoke)
        .get(path::LEASE, leases::inspect, lease.with::<LeaseQuery>())
        .get(path::LOCKS, locks::locks, locks)
        .post(path::FORCE_RELEASE, locks::force_release)
        .post(path::END_DELAY, locks::end_delay)
        .get(path::FENCE, fence::fence, fence)
        .post(path::FENCE, fence::fence_batch)
        .get(path::EVENTS, events::events, events)
        .get(path::RECORD, record::record, record)
        .get(path::TOP, record::top, top)
        .get(path::CLUSTER, cluster::cluster, read::<ClusterResponse>())
        .get(path::HEALTH, cluster::health, read::<ClusterResponse>())
        .get(path::NODE, cluster::node, read::<NodeResponse>())
        .get(path::CLOCK, cluster::clock, read::<ClockResponse>())
        .get(path::METRICS, metrics::metrics, metrics)
        .get(path::BACKUP, backup::backup, backup)
}

/// The routes that everybody may call, even without an access token.
fn public_api() -> Api {
    let health = "Liveness: the process is running. Needs no quorum.";
    let health = public_file::<String>("text/plain", health);
    let document = public_file::<Document>(JSON_CONTENT_TYPE, "This document.");
    Api::new()
        .get(path::HEALTHZ, cluster::healthz, health)
        .get(path::READYZ, cluster::readyz, read::<ReadyResponse>())
        .get(path::VERSION, cluster::version, public::<VersionResponse>())
        .get(path::OPENAPI, openapi::openapi, document)
}

/// Builds the router with all routes. Without `sampling`, no request is traced.
pub fn router(app: App, sampling: Option<Sampling>) -> Router {
    let admit_caller = from_fn_with_state(app.clone(), access::admit_caller);
    let require_administrator = from_fn_with_state(app.clone(), access::require_administrator);
    let administrators = administrators_api()
        .router
        .method_not_allowed_fallback(method_not_allowed)
        .route_layer(require_administrator)
        .route_layer(admit_caller.clone());
    let authenticated = authenticated_api()
        .router
        .merge(console::data())
        .method_not_allowed_fallback(method_not_allowed)
        .route_layer(admit_caller);
    // These routes need no layer that admits callers, because the extractor `Call` checks the access token.
    let locking = locking_api()
        .router
        .method_not_allowed_fallback(async |_: Caller| method_not_allowed().await);
    let public = public_api().router.merge(console::files());
    // Each layer costs memory and copies in every request, so `locking` gets as few layers as possible.
    Router::new()
        .merge(administrators)
        .merge(authenticated)
        .merge(public)
        .method_not_allowed_fallback(method_not_allowed)
        .fallback(hints::not_found)
        .layer(cross_origin::allow_member_pages(app.clone()))
        .merge(locking)
        .layer(from_fn_with_state((app.clone(), sampling), observe_request))
        .with_state(app)
}

/// Records the metrics of a request, and names the leader in its response. Also traces the request if [`request_span`]
/// selects it. The `Host` is checked here, because a layer of its own would slow every request.
async fn observe_request(
    State((app, sampling)): State<(App, Option<Sampling>)>,
    request: Request,
    next: Next,
) -> Response {
    let began = Instant::now();
    let route = request.extensions().get::<MatchedPath>().cloned();
    let span = sampling.map_or_else(Span::none, |sampling| request_span(&request, sampling));
    let mut response = match app.check_host(request.headers()) {
        Ok(()) => next.run(request).instrument(span.clone()).await,
        Err(failure) => failure.into_response(),
    };
    if let Some(leader) = leader_header(&app) {
        response.headers_mut().insert(LEADER_HEADER, leader);
    }
    record_response(&span, &response);
    app.request_metrics
        .measure(route.as_ref(), began.elapsed(), &response);
    response
}

/// It has no address, because only a client knows by which address it reaches a node.
fn leader_header(app: &App) -> Option<HeaderValue> {
    let node = app.service.get()?.node();
    match node.leader()? {
        leader if leader == node.id() => Some(HeaderValue::from_static(LEADER_IS_SELF)),
        leader => leader.to_string().try_into().ok(),
    }
}

fn document() -> utoipa::openapi::OpenApi {
    let document = administrators_api()
        .document
        .merge_from(locking_api().document)
        .merge_from(authenticated_api().document);
    document.merge_from(public_api().document)
}

async fn method_not_allowed() -> Failure {
    Failure::new(
        ErrorCode::MethodNotAllowed,
        "this path does not support this method: changes are POST with a JSON body, reads are GET",
    )
}
