//! Sends one request to one endpoint, and chooses the endpoint. It never retries.
//!
//! All calls of a client share what they learn about the nodes, and a small number of connections. Only a request that
//! waits in a queue has its own connection. One of the requests that wait at a node checks for all of them that the
//! node is still alive.
//!
//! The trait [`Exchange`] hides the network, so the whole client can also run against a simulated cluster.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::{BoxFuture, FutureExt};
use futures::stream::{self, BoxStream, StreamExt};
use lock_api::{Problem, ResponseBody, TraceParent};
use parking_lot::Mutex;
use serde::Serialize;
use tokio::sync::{Mutex as AsyncMutex, Notify, Semaphore, SemaphorePermit};
use tower::retry::budget::{Budget, TpsBudget};

use crate::nodes::{MIN_PROBE_TIMEOUT, Nodes};
use crate::{AttemptFailure, BootTime, Clock, Endpoint, Error};

/// The longest answer that is read, in bytes. A full page of locks with the largest values fits.
const MAX_ANSWER_BYTES: usize = 16 * 1024 * 1024;
/// The limit for concurrent calls, and so for their connections. Further calls wait inside the client. Releases, the
/// program's own renewals, and other calls each have this limit. Automatic renewals have none, because each turn would
/// cost them the time of a commit.
const MAX_CALLS: usize = 32;
/// After this time without an answer, the client assumes that a request waits in a queue, if the request allows that.
/// The request then no longer counts for [`MAX_CALLS`].
const QUEUED_AFTER: Duration = Duration::from_millis(100);
/// The most that [`Transport::adapted_limit`] allows a slow cluster, so that a node that hangs is noticed in time.
const MAX_ADAPTED_LIMIT: Duration = Duration::from_secs(3);
/// The budget of retries grows with each second and each call. Unused retries expire after [`BUDGET_TTL`].
const RETRIES_PER_SECOND: u32 = 10;
const RETRIES_PER_CALL: f32 = 0.2;
const BUDGET_TTL: Duration = Duration::from_secs(3);
const BUDGET_INTERVAL: Duration = Duration::from_millis(100);
/// The pause between two checks of a node at which requests wait.
const LIVENESS_INTERVAL: Duration = Duration::from_secs(1);

/// A request of the HTTP API: a POST if it has a body, otherwise a GET.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct WireRequest {
    /// Path and query.
    pub path: String,
    /// A JSON body.
    pub body: Option<Bytes>,
    /// How long the server may work on it (`palisade-timeout-ms`).
    pub server_timeout: Option<Duration>,
    /// The trace that it belongs to (`traceparent`).
    pub trace_parent: Option<TraceParent>,
}

impl WireRequest {
    /// A GET whose query has the fields of `query`.
    pub(crate) fn get(path: impl Into<String>, query: &impl Serialize) -> Result<Self, Error> {
        let query =
            serde_urlencoded::to_string(query).map_err(|error| Error::SetUp(error.to_string()))?;
        let path = path.into();
        Ok(Self {
            path: if query.is_empty() {
                path
            } else {
                path + "?" + &query
            },
            body: None,
            server_timeout: None,
            trace_parent: None,
        })
    }

    pub(crate) fn post(path: &str, body: &impl Serialize) -> Result<Self, Error> {
        let body = serde_json::to_vec(body).map_err(|error| Error::SetUp(error.to_string()))?;
        Ok(Self {
            body: Some(body.into()),
            ..Self::get(path, &())?
        })
    }
}

/// An answer whose status and headers have arrived. The body follows.
pub struct WireReply {
    /// The HTTP status.
    pub status: u16,
    /// The body, in pieces.
    pub body: BoxStream<'static, Result<Bytes, NoReply>>,
}

impl fmt::Debug for WireReply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WireReply")
            .field("status", &self.status)
            .finish_non_exhaustive()
    }
}

impl WireReply {
    /// An answer that is already complete.
    pub fn complete(status: u16, body: impl Into<Bytes>) -> Self {
        let body = body.into();
        Self {
            status,
            body: stream::iter([Ok(body)]).boxed(),
        }
    }
}

/// Why there is no complete answer.
#[derive(Debug, Clone)]
pub struct NoReply {
    /// Whether the node may have received the request.
    pub may_have_arrived: bool,
    /// What happened, for people.
    pub reason: String,
}

/// What the client asks a node about itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Check {
    /// Whether the node's process runs.
    Lives,
    /// Whether the node can serve requests.
    Serves,
}

/// The network: sends one request to one endpoint. HTTP in production, a simulation in tests.
///
/// Dropping the future or the body ends the exchange. The request may still have its effect.
pub trait Exchange: Send + Sync + 'static {
    /// Returns whether a node passes the check. The caller sets the timeout. By default, every node passes.
    fn check<'a>(&'a self, _endpoint: &'a Endpoint, _check: Check) -> BoxFuture<'a, bool> {
        Box::pin(std::future::ready(true))
    }

    /// Sends no further request over a connection that is open now, because one of them has delivered the answer to
    /// another request. Exchanges that have begun go on. By default, does nothing.
    fn discard_connections(&self) {}

    /// The same for one endpoint, because an exchange with it has timed out. A balancer may have forgotten all its
    /// connections. By default, does nothing.
    fn discard_connections_to(&self, _endpoint: &Endpoint) {}

    /// Whether the last response of this endpoint, also to a check, came from the leader. `None` if it did not say, which
    /// is the default.
    fn is_leader(&self, _endpoint: &Endpoint) -> Option<bool> {
        None
    }

    /// Sends the request and returns once the answer's headers have arrived. The caller sets the timeout.
    fn send<'a>(
        &'a self,
        endpoint: &'a Endpoint,
        request: &'a WireRequest,
    ) -> BoxFuture<'a, Result<WireReply, NoReply>>;
}

#[derive(Debug)]
pub(crate) struct Reply {
    pub(crate) status: u16,
    pub(crate) body: Vec<u8>,
}

impl Reply {
    pub(crate) async fn read(mut reply: WireReply) -> Result<Self, NoReply> {
        let (status, mut body) = (reply.status, Vec::new());
        while let Some(piece) = reply.body.next().await {
            let piece = piece?;
            if body.len() + piece.len() > MAX_ANSWER_BYTES {
                return Err(NoReply {
                    may_have_arrived: true,
                    reason: format!("the response is longer than {MAX_ANSWER_BYTES} bytes"),
                });
            }
            body.extend_from_slice(&piece);
        }
        Ok(Self { status, body })
    }

    pub(crate) fn problem(&self) -> Option<Problem> {
        Problem::decode(&self.body).ok()
    }

    /// The first line of the body.
    pub(crate) fn text(&self) -> String {
        let text = String::from_utf8_lossy(&self.body);
        let line = text.lines().next().unwrap_or_default();
        line.chars().take(200).collect()
    }

    /// Describes an answer that did not come from Palisade, but for example from a proxy.
    pub(crate) fn not_palisade(&self) -> String {
        format!("HTTP {}, not from Palisade", self.status)
    }
}

#[derive(Default)]
struct Liveness {
    /// The request that checks the node holds this mutex.
    asking: AsyncMutex<()>,
    /// Tells the other waiting requests that the node has failed the check.
    stopped: Notify,
}

pub(crate) struct Transport {
    exchange: Box<dyn Exchange>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) endpoints: Vec<Endpoint>,
    pub(crate) nodes: Mutex<Nodes>,
    liveness: Vec<Liveness>,
    /// Limits the retries of all calls together, so that they do not multiply the load on a cluster in trouble.
    pub(crate) budget: TpsBudget,
    /// Is notified when a failed node works again.
    recovered: Notify,
    /// Limits the concurrent reads, acquires and operations of administrators.
    pub(crate) calls: Semaphore,
    /// Limits the concurrent releases, cancels and revocations, so that they never wait behind other calls.
    pub(crate) repeatable_calls: Semaphore,
    /// When one of these calls last got its turn after waiting for it.
    pub(crate) repeatable_queue_moved_at: Mutex<BootTime>,
    pub(crate) manual_renewals: Semaphore,
}

impl Transport {
    pub(crate) fn new(
        endpoints: Vec<Endpoint>,
        exchange: Box<dyn Exchange>,
        clock: Arc<dyn Clock>,
    ) -> Result<Self, Error> {
        if endpoints.is_empty() {
            return Err(Error::NoEndpoints);
        }
        // Until they know the leader, clients use different nodes.
        let first = rand::random_range(0..endpoints.len());
        Ok(Self {
            exchange,
            nodes: Mutex::new(Nodes::new(endpoints.len(), first, clock.now())),
            liveness: endpoints.iter().map(|_| Liveness::default()).collect(),
            budget: TpsBudget::new(BUDGET_TTL, RETRIES_PER_SECOND, RETRIES_PER_CALL),
            recovered: Notify::new(),
            calls: Semaphore::new(MAX_CALLS),
            repeatable_calls: Semaphore::new(MAX_CALLS),
            repeatable_queue_moved_at: Mutex::new(clock.now()),
            manual_renewals: Semaphore::new(MAX_CALLS),
            clock,
            endpoints,
        })
    }

    /// Waits for a permit of `places`. Gives up if it has waited for `limit`, all endpoints have failed, and no
    /// endpoint has served a request for `limit`. The error lists the failures of the endpoints.
    pub(crate) async fn wait_for_turn<'a>(
        &self,
        places: &'a Semaphore,
        limit: Duration,
    ) -> Result<SemaphorePermit<'a>, Vec<AttemptFailure>> {
        if let Ok(permit) = places.try_acquire() {
            return Ok(permit);
        }
        let mut turn = std::pin::pin!(places.acquire());
        loop {
            if let Ok(permit) = tokio::time::timeout(limit, &mut turn).await {
                return permit.map_err(|_| Vec::new());
            }
            let failures = self.failures();
            let served_at = self.nodes.lock().served_at;
            // Keep waiting if the earlier calls are only slow and still succeed.
            if self.clock.now() >= served_at + limit && failures.len() == self.endpoints.len() {
                return Err(failures);
            }
        }
    }

    /// Returns the number of the next endpoint to ask, or `None` if all were asked. Also starts the health check of a
    /// failed node in the background, if one is due.
    pub(crate) fn choose_endpoint(self: &Arc<Self>, asked: &[usize]) -> Option<usize> {
        let mut nodes = self.nodes.lock();
        if let Some(due) = nodes.take_due_check(self.clock.now()) {
            let transport = Arc::clone(self);
            tokio::spawn(async move {
                if transport
                    .passes_check(due, Check::Serves, MIN_PROBE_TIMEOUT)
                    .await
                {
                    transport.record_recovery(due);
                }
            });
        }
        nodes.choose(asked)
    }

    /// Call this after a reply of `endpoint`. Prefers the endpoint if it leads. Otherwise it may ask the other endpoints
    /// in the background, so that calls move only to a leader that this client can reach. Routine replies start no
    /// search, so that idle clients stay spread over the nodes.
    pub(crate) fn follow_leader(self: &Arc<Self>, endpoint: usize, is_routine: bool) {
        let Some(false) = self.prefer_if_leader(endpoint) else {
            return;
        };
        if is_routine || !self.nodes.lock().record_follower(self.clock.now()) {
            return;
        }
        for other in (0..self.endpoints.len()).filter(|other| *other != endpoint) {
            let transport = Arc::clone(self);
            tokio::spawn(async move {
                if transport
                    .passes_check(other, Check::Lives, MIN_PROBE_TIMEOUT)
                    .await
                {
                    transport.prefer_if_leader(other);
                }
            });
        }
    }

    pub(crate) fn preferred_endpoint(&self) -> usize {
        self.nodes.lock().choose(&[]).unwrap_or_default()
    }

    /// Opens a connection from this thread to the preferred endpoint. If that fails, the next request connects again.
    pub(crate) fn connect_in_background(self: &Arc<Self>) {
        let (transport, endpoint) = (Arc::clone(self), self.preferred_endpoint());
        tokio::spawn(async move {
            transport
                .passes_check(endpoint, Check::Lives, MIN_PROBE_TIMEOUT)
                .await
        });
    }

    fn prefer_if_leader(&self, endpoint: usize) -> Option<bool> {
        let is_leader = self.exchange.is_leader(&self.endpoints[endpoint])?;
        if is_leader {
            self.nodes.lock().first = endpoint;
        }
        Some(is_leader)
    }

    /// Records that the endpoint served a request. For `time`, see [`Nodes::record_answer`].
    pub(crate) fn record_answer(&self, endpoint: usize, time: Option<Duration>) {
        let now = self.clock.now();
        self.nodes.lock().record_answer(now, time);
        self.record_recovery(endpoint);
    }

    /// Returns how long to wait for an answer: four times the usual time, up to [`MAX_ADAPTED_LIMIT`], but at least
    /// `least`. With a fixed limit, an overloaded cluster would compute answers that nobody waits for any more.
    pub(crate) fn adapted_limit(&self, least: Duration) -> Duration {
        let usual = self.nodes.lock().usual_time;
        least.max((4 * usual).min(MAX_ADAPTED_LIMIT))
    }

    /// How much more time than usual the probes need. A client that only waits has no other measure of slowness.
    pub(crate) fn slack(&self) -> Duration {
        self.nodes.lock().slack(self.clock.now())
    }

    pub(crate) fn record_recovery(&self, endpoint: usize) {
        if self.nodes.lock().record_recovery(endpoint) {
            self.recovered.notify_waiters();
        }
    }

    /// Records that the endpoint did not serve a request. Other calls then ask this endpoint last.
    pub(crate) fn record_failure(&self, endpoint: usize, reason: &str) {
        let now = self.clock.now();
        self.nodes
            .lock()
            .record_failure(endpoint, reason.to_owned(), now);
    }

    pub(crate) fn discard_connections(&self) {
        self.exchange.discard_connections();
    }

    pub(crate) fn failures(&self) -> Vec<AttemptFailure> {
        let nodes = self.nodes.lock();
        let failures = nodes.failures().map(|(number, reason)| {
            AttemptFailure::new(self.endpoints[number].clone(), reason.to_owned())
        });
        failures.collect()
    }

    /// Waits until the budget allows a retry. Returns earlier if `limit` passes, or if a failed node works again.
    pub(crate) async fn wait_for_retry(&self, limit: Duration) {
        let withdraw = async {
            while !self.budget.withdraw() {
                tokio::time::sleep(BUDGET_INTERVAL).await;
            }
        };
        tokio::select! {
            _ = tokio::time::timeout(limit, withdraw) => {}
            () = self.recovered.notified() => {}
        }
    }

    async fn passes_check(&self, endpoint: usize, check: Check, timeout: Duration) -> bool {
        let checked = self.exchange.check(&self.endpoints[endpoint], check);
        let checked = self.with_time_limit(endpoint, timeout, checked.map(Ok));
        checked.await.unwrap_or(false)
    }

    /// Returns when the node fails a liveness check. Call this method while a request waits at the node. Only one of
    /// the callers checks the node, about once a second.
    pub(crate) async fn wait_until_silent(&self, endpoint: usize) {
        let liveness = &self.liveness[endpoint];
        let ask = async {
            let _asking = liveness.asking.lock().await;
            loop {
                tokio::time::sleep(LIVENESS_INTERVAL).await;
                let (began, timeout) = (self.clock.now(), MIN_PROBE_TIMEOUT + self.slack());
                let is_alive = self.passes_check(endpoint, Check::Lives, timeout).await;
                let took = self.clock.now().saturating_since(began);
                self.nodes.lock().record_probe(took, began + took);
                if !is_alive {
                    return;
                }
            }
        };
        tokio::select! {
            () = ask => liveness.stopped.notify_waiters(),
            () = liveness.stopped.notified() => {}
        }
    }

    /// Opens a stream, which is an answer whose body is read as it arrives. Tries each endpoint at most once. Returns
    /// the number of the endpoint that answered, and the body.
    pub(crate) async fn open(
        self: &Arc<Self>,
        request: &WireRequest,
        limit: Duration,
    ) -> Result<(usize, BoxStream<'static, Result<Bytes, NoReply>>), Error> {
        let (mut asked, mut failures) = (Vec::new(), Vec::new());
        while let Some(number) = self.choose_endpoint(&asked) {
            let endpoint = &self.endpoints[number];
            let opening = async {
                match self.exchange.send(endpoint, request).await? {
                    reply if reply.status == 200 => Ok(Ok(reply.body)),
                    reply => Reply::read(reply).await.map(Err),
                }
            };
            let reason = match self.with_time_limit(number, limit, opening).await {
                Ok(Ok(pieces)) => {
                    self.record_recovery(number);
                    return Ok((number, pieces));
                }
                Ok(Err(reply)) => match reply.problem() {
                    Some(problem) if !problem.retryable => {
                        let problem = Box::new(problem);
                        return Err(Error::Refused { problem });
                    }
                    Some(problem) => problem.to_string(),
                    None => reply.not_palisade(),
                },
                Err(no_reply) => no_reply.reason,
            };
            self.record_failure(number, &reason);
            asked.push(number);
            failures.push(AttemptFailure::new(endpoint.clone(), reason));
        }
        Err(Error::Unavailable { failures })
    }

    /// Sends the request to one endpoint and reads the whole answer, within `limit`. Asks the server to answer within
    /// `server_limit`. For a request that can wait in a queue, `waits` has the call's permit, which is released after
    /// [`QUEUED_AFTER`].
    pub(crate) async fn deliver(
        &self,
        endpoint: usize,
        request: &WireRequest,
        limit: Duration,
        server_limit: Duration,
        waits: Option<&mut Option<SemaphorePermit<'_>>>,
    ) -> Result<Reply, NoReply> {
        let request = WireRequest {
            server_timeout: Some(server_limit),
            ..request.clone()
        };
        let exchange = self.with_time_limit(endpoint, limit, async {
            let reply = self.exchange.send(&self.endpoints[endpoint], &request);
            Reply::read(reply.await?).await
        });
        let Some(turn) = waits else {
            return exchange.await;
        };
        let mut exchange = std::pin::pin!(exchange);
        if turn.is_some() {
            if let Ok(reply) = tokio::time::timeout(QUEUED_AFTER, &mut exchange).await {
                return reply;
            }
            *turn = None;
        }
        tokio::select! {
            reply = exchange => reply,
            () = self.wait_until_silent(endpoint) => Err(NoReply {
                may_have_arrived: true,
                reason: "the node is unresponsive".to_owned(),
            }),
        }
    }

    async fn with_time_limit<T>(
        &self,
        endpoint: usize,
        limit: Duration,
        exchange: impl Future<Output = Result<T, NoReply>>,
    ) -> Result<T, NoReply> {
        let in_time = tokio::time::timeout(limit, exchange).await;
        in_time.map_err(|_| {
            self.exchange
                .discard_connections_to(&self.endpoints[endpoint]);
            NoReply {
                may_have_arrived: true,
                reason: format!("no response within {} ms", limit.as_millis()),
            }
        })?
    }
}
