//! Sends one request to one endpoint, and chooses the endpoint. It never retries.
//!
//! All calls of a client share what they learn about the nodes, and a small number of connections. Only requests that
//! wait in a queue have a connection each. While they do, one of them asks the node for signs of life on behalf of all.
//!
//! The network is behind the trait [`Exchange`], so the whole client also runs against a simulated
//! cluster.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::{self, BoxStream, StreamExt};
use lock_api::{Problem, ResponseBody, TraceParent};
use parking_lot::Mutex;
use serde::Serialize;
use tokio::sync::{Mutex as AsyncMutex, Notify, Semaphore, SemaphorePermit};
use tower::retry::budget::{Budget, TpsBudget};

use crate::nodes::Nodes;
use crate::{AttemptFailure, Clock, Endpoint, Error};

/// The longest answer that is read, in bytes. A full page of locks with the largest values fits.
const MAX_ANSWER_BYTES: usize = 16 * 1024 * 1024;
/// How many calls of each kind are under way at the same time, and so how many connections they need. Others wait
/// inside the client.
const MAX_CALLS: usize = 64;
/// A request that can wait in a queue is taken to wait there after this time. Then it no longer counts for
/// [`MAX_CALLS`].
const QUEUED_AFTER: Duration = Duration::from_millis(100);
/// How much time a slow cluster gets for an answer at first, so that a node that hangs costs no more.
const MAX_PATIENCE: Duration = Duration::from_secs(3);
/// A client may send this many retries. What it does not use lasts for [`BUDGET_TTL`].
const RETRIES_PER_SECOND: u32 = 10;
const RETRIES_PER_CALL: f32 = 0.2;
const BUDGET_TTL: Duration = Duration::from_secs(3);
const BUDGET_INTERVAL: Duration = Duration::from_millis(100);
/// How often a node at which requests wait must give a sign of life, and how long that may take.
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
        let query = serde_urlencoded::to_string(query);
        let query = query.map_err(|error| Error::SetUp(error.to_string()))?;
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

/// An answer whose head has arrived. The body follows.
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
    /// Does its process run?
    Lives,
    /// Can it serve requests?
    Serves,
}

/// The network: sends one request to one endpoint. HTTP in production, a simulation in tests.
///
/// Dropping the future or the body ends the exchange. The request may still have its effect.
pub trait Exchange: Send + Sync + 'static {
    /// Checks a node. The caller sets the timeout. By default, every node is well.
    fn check<'a>(&'a self, _endpoint: &'a Endpoint, _check: Check) -> BoxFuture<'a, bool> {
        Box::pin(std::future::ready(true))
    }

    /// Sends the request and returns once the answer's head has arrived. The caller sets the timeout.
    fn send<'a>(
        &'a self,
        endpoint: &'a Endpoint,
        request: &'a WireRequest,
    ) -> BoxFuture<'a, Result<WireReply, NoReply>>;
}

/// A complete answer.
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
                    reason: format!("the answer is longer than {MAX_ANSWER_BYTES} bytes"),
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

    /// Says that something else than Palisade answered, such as a proxy.
    pub(crate) fn not_palisade(&self) -> String {
        format!("HTTP {}, not from Palisade", self.status)
    }
}

#[derive(Default)]
struct Liveness {
    /// Held by the request that asks the node.
    asking: AsyncMutex<()>,
    /// Tells the other requests at this node that it gives no sign of life.
    stopped: Notify,
}

pub(crate) struct Transport {
    exchange: Box<dyn Exchange>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) endpoints: Vec<Endpoint>,
    pub(crate) nodes: Mutex<Nodes>,
    liveness: Vec<Liveness>,
    /// The retries of all calls, so that they do not multiply the load on a cluster in trouble.
    pub(crate) budget: TpsBudget,
    /// A node that had failed has served a request.
    recovered: Notify,
    /// The places of calls that take something or read.
    pub(crate) calls: Semaphore,
    /// The places of calls that keep something or give it back. They never wait behind the others.
    pub(crate) keeping_calls: Semaphore,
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
        // Clients start with different nodes, which spreads the load.
        let first = rand::random_range(0..endpoints.len());
        Ok(Self {
            exchange,
            nodes: Mutex::new(Nodes::new(endpoints.len(), first, clock.now())),
            liveness: endpoints.iter().map(|_| Liveness::default()).collect(),
            budget: TpsBudget::new(BUDGET_TTL, RETRIES_PER_SECOND, RETRIES_PER_CALL),
            recovered: Notify::new(),
            calls: Semaphore::new(MAX_CALLS),
            keeping_calls: Semaphore::new(MAX_CALLS),
            clock,
            endpoints,
        })
    }

    /// Waits until a call may begin, in one of these places. If that takes longer than `limit`, and
    /// no endpoint has served a request for that long, returns why the endpoints have failed.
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
            // Otherwise, the calls before this one are slow, and succeed.
            if self.clock.now() >= served_at + limit && failures.len() == self.endpoints.len() {
                return Err(failures);
            }
        }
    }

    /// The number of the endpoint to ask next, if there is one that was not asked. Has failed nodes checked in the
    /// background when it is time.
    pub(crate) fn choose_endpoint(self: &Arc<Self>, asked: &[usize]) -> Option<usize> {
        let mut nodes = self.nodes.lock();
        if let Some(due) = nodes.take_due_check(self.clock.now()) {
            let transport = Arc::clone(self);
            tokio::spawn(async move {
                if transport.is_well(due, Check::Serves).await {
                    transport.record_recovery(due);
                }
            });
        }
        nodes.choose(asked)
    }

    /// The endpoint served a request, which took this long if it did not wait in a queue.
    pub(crate) fn record_answer(&self, endpoint: usize, time: Option<Duration>) {
        let now = self.clock.now();
        self.nodes.lock().record_answer(now, time);
        self.record_recovery(endpoint);
    }

    /// How long to wait for an answer: longer than usual, if that is more than `least`. Otherwise an overloaded cluster
    /// would work for answers that nobody waits for.
    pub(crate) fn patience(&self, least: Duration) -> Duration {
        let usual = self.nodes.lock().usual_time;
        least.max((4 * usual).min(MAX_PATIENCE))
    }

    /// The endpoint works.
    pub(crate) fn record_recovery(&self, endpoint: usize) {
        if self.nodes.lock().record_recovery(endpoint) {
            self.recovered.notify_waiters();
        }
    }

    /// The endpoint did not serve a request: other calls ask it last.
    pub(crate) fn record_failure(&self, endpoint: usize, reason: &str) {
        let now = self.clock.now();
        self.nodes
            .lock()
            .record_failure(endpoint, reason.to_owned(), now);
    }

    pub(crate) fn failures(&self) -> Vec<AttemptFailure> {
        let nodes = self.nodes.lock();
        let failures = nodes.failures().map(|(number, reason)| AttemptFailure {
            endpoint: self.endpoints[number].clone(),
            reason: reason.to_owned(),
        });
        failures.collect()
    }

    /// Waits for a retry from the budget, but not for longer than `limit`, and not if a node works again.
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

    async fn is_well(&self, endpoint: usize, check: Check) -> bool {
        let checked = self.exchange.check(&self.endpoints[endpoint], check);
        tokio::time::timeout(LIVENESS_INTERVAL, checked).await == Ok(true)
    }

    /// Returns when a node gives no sign of life. Call it while a request waits there. One of the callers asks the
    /// node, about once a second.
    pub(crate) async fn wait_until_silent(&self, endpoint: usize) {
        let liveness = &self.liveness[endpoint];
        let ask = async {
            let _asking = liveness.asking.lock().await;
            loop {
                tokio::time::sleep(LIVENESS_INTERVAL).await;
                if !self.is_well(endpoint, Check::Lives).await {
                    return;
                }
            }
        };
        tokio::select! {
            () = ask => liveness.stopped.notify_waiters(),
            () = liveness.stopped.notified() => {}
        }
    }

    /// Opens a stream, which is an answer whose body is read as it arrives. Asks each endpoint once, and returns the number
    /// of the one that answers.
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
            let reason = match with_time_limit(limit, opening).await {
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
            let endpoint = endpoint.clone();
            failures.push(AttemptFailure { endpoint, reason });
        }
        Err(Error::Unavailable { failures })
    }

    /// Sends the request to one endpoint and reads the whole answer, within `limit`. The server is
    /// asked to answer within `server_limit`. If the request can wait in a queue there, `turn` ends when it does.
    pub(crate) async fn attempt(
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
        let exchange = with_time_limit(limit, async {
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
                reason: format!("no sign of life for {} ms", LIVENESS_INTERVAL.as_millis()),
            }),
        }
    }
}

async fn with_time_limit<T>(
    limit: Duration,
    exchange: impl Future<Output = Result<T, NoReply>>,
) -> Result<T, NoReply> {
    let in_time = tokio::time::timeout(limit, exchange).await;
    in_time.map_err(|_| NoReply {
        may_have_arrived: true,
        reason: format!("no answer within {} ms", limit.as_millis()),
    })?
}
