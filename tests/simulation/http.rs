//! Sends the HTTP requests of one simulated client. It shares no types with the server.

use std::collections::BTreeMap;
use std::error::Error;
use std::io::Cursor;
use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, to_bytes};
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper::{HeaderMap, Method, Request};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use raft_core::testbed::clock::{note, now};
use raft_core::testbed::network::{Host, SocketState};
use raft_core::testbed::random;
use serde_json::Value;
use tokio::time::{sleep, timeout};

use super::queue_order::Position;
use super::world::{HTTP_PORT, NODES, World};

/// How long a client waits for the answer to a request that does not wait for a lock.
pub const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a proxy keeps a connection to a node after its client has left.
pub const PROXY_TIMEOUT: Duration = Duration::from_secs(10);
/// A node takes a client that has closed its connection this soon for one that still reads.
const HALF_CLOSE_TIME: Duration = Duration::from_millis(100);
const TRACED_BYTES: usize = 2_000;

/// Whether a node can still take the unanswered request of this connection for that of a client that is there. This is
/// the case that the guarantee about delayed requests leaves out.
pub fn may_run_late(connection: &SocketState) -> bool {
    let looks_open = connection.is_open_at_peer() || connection.age() < HALF_CLOSE_TIME;
    looks_open && !connection.has_lost_data()
}

pub async fn until_none_may_run_late(connections: &[SocketState]) {
    while connections.iter().any(may_run_late) {
        sleep(Duration::from_millis(5)).await;
    }
}

/// The beginning of a body, for the trace.
fn shorten(body: &Value) -> String {
    let mut start = Cursor::new([0; TRACED_BYTES]);
    let is_whole = serde_json::to_writer(&mut start, body).is_ok();
    let text = String::from_utf8_lossy(&start.get_ref()[..start.position() as usize]);
    format!("{text}{}", if is_whole { "" } else { "..." })
}

#[derive(Debug)]
pub struct Response {
    pub status: u16,
    pub headers: HeaderMap,
    /// A body that is not JSON becomes a string.
    pub body: Value,
    /// When the client began to send the request.
    pub sent: Duration,
}

impl Response {
    pub fn text(&self, field: &str) -> &str {
        self.body[field].as_str().unwrap_or_default()
    }

    pub fn number(&self, field: &str) -> u64 {
        self.body[field].as_u64().unwrap()
    }

    pub fn position(&self, field: &str) -> Option<Position> {
        let (index, ordinal) = self.text(field).split_once('.')?;
        Some((index.parse().unwrap(), ordinal.parse().unwrap()))
    }

    /// The local deadline that follows from a grant or a renewal.
    pub fn local_deadline(&self) -> Duration {
        let ttl_ms = self.number("ttl_ms");
        let missing_ms = ttl_ms.saturating_sub(self.number("remaining_ms"));
        self.sent + Duration::from_millis((ttl_ms * 99 / 100).saturating_sub(missing_ms))
    }

    /// Returns the body. The answer must have this status.
    #[track_caller]
    pub fn expect(self, status: u16) -> Value {
        assert_eq!(self.status, status, "{}", self.body);
        self.body
    }

    /// Returns the problem. It must have this status and code.
    #[track_caller]
    pub fn expect_problem(self, status: u16, code: &str) -> Value {
        assert_eq!(self.text("code"), code, "{}", self.body);
        assert_eq!(self.headers["content-type"], "application/problem+json");
        self.expect(status)
    }

    /// Whether repeating the request cannot give another answer.
    pub fn is_final(&self) -> bool {
        self.status != 401 && self.text("outcome") != "unknown" && self.body["retryable"] != true
    }
}

type Connection = (SendRequest<Body>, SocketState);

/// What a client and its clones have sent.
#[derive(Clone, Copy, Debug, Default)]
pub struct Traffic {
    pub requests: usize,
    /// How many of the requests were `GET /healthz`.
    pub probes: usize,
    pub connections: usize,
}

/// Clones share their connections.
#[derive(Clone)]
pub struct HttpClient {
    world: Arc<World>,
    name: String,
    /// `None` for a client that reads the clients' access token before each request.
    pub token: Option<&'static str>,
    /// The node that gets the next request.
    pub node: usize,
    /// The value of `palisade-timeout-ms`.
    pub time_limit: Option<Duration>,
    /// Whether the body of a success stays a string, for a client that decodes it by itself.
    pub keeps_text: bool,
    pub traffic: Arc<Mutex<Traffic>>,
    idle_connections: Arc<Mutex<BTreeMap<usize, Vec<Connection>>>>,
}

impl HttpClient {
    pub fn new(world: Arc<World>, name: String, token: Option<&'static str>) -> Self {
        Self {
            world,
            name,
            token,
            node: random::one_of(&NODES),
            time_limit: None,
            keeps_text: false,
            traffic: Arc::default(),
            idle_connections: Arc::default(),
        }
    }

    pub fn close_idle_connections(&self, node: usize) {
        self.idle_connections.lock().remove(&node);
    }

    pub fn choose_next_node(&mut self) {
        self.node = (self.node + 1) % NODES.len();
    }

    /// Sends one request: a GET if `body` is null, otherwise a POST. Returns `None` if the connection fails. Dropping
    /// the future resets the connection.
    pub async fn send(&self, path: &str, body: &Value) -> Option<Response> {
        self.send_on(&mut None, path, body).await
    }

    /// Stores the connection of the request in `unanswered`, until the request is answered.
    async fn send_on(
        &self,
        unanswered: &mut Option<SocketState>,
        path: &str,
        body: &Value,
    ) -> Option<Response> {
        let (name, node) = (&self.name, self.node);
        note(format_args!("{name} -> n{node}: {path} {}", shorten(body)));
        match self.exchange(unanswered, path, body).await {
            Ok(response) => {
                note(format_args!(
                    "{name} <- n{node}: {} {}",
                    response.status,
                    shorten(&response.body)
                ));
                if let Some(position) = response.position("position") {
                    self.world.oracle().record_position(position);
                }
                if matches!(response.status, 400 | 500) {
                    self.world
                        .oracle()
                        .fail(format!("{path} {body} is answered with {response:?}"));
                }
                Some(response)
            }
            Err(error) => {
                note(format_args!("{name} <- n{node}: {error}"));
                None
            }
        }
    }

    /// Repeats a request on one node after the other, until it gets a final answer. Has no time limit of its own.
    pub async fn send_until_answered(&mut self, path: &str, body: &Value) -> Response {
        loop {
            if let Some(response) = self.try_node(&mut None, path, body).await {
                return response;
            }
        }
    }

    /// Like [`Self::send_until_answered`], but no duplicate request can take effect after the answer. After packet
    /// loss, it goes on at once, and relies on the reset.
    pub async fn send_in_order(&mut self, path: &str, body: &Value) -> Response {
        loop {
            let mut unanswered = None;
            if let Some(response) = self.try_node(&mut unanswered, path, body).await {
                return response;
            }
            until_none_may_run_late(unanswered.as_slice()).await;
        }
    }

    /// Returns a final answer, or goes on to the next node.
    async fn try_node(
        &mut self,
        unanswered: &mut Option<SocketState>,
        path: &str,
        body: &Value,
    ) -> Option<Response> {
        match timeout(ANSWER_TIMEOUT, self.send_on(unanswered, path, body)).await {
            Ok(Some(response)) if response.is_final() => return Some(response),
            _ => self.choose_next_node(),
        }
        sleep(random::millis(0..100)).await;
        None
    }

    async fn exchange(
        &self,
        unanswered: &mut Option<SocketState>,
        path: &str,
        body: &Value,
    ) -> Result<Response, Box<dyn Error + Send + Sync>> {
        let sent = now();
        self.traffic.lock().requests += 1;
        self.traffic.lock().probes += usize::from(path == lock_api::path::HEALTHZ);
        let token = self
            .token
            .map_or_else(|| self.world.token_file.lock().clone(), str::to_owned);
        let mut request = Request::builder()
            .uri(path)
            .header("authorization", format!("Bearer {token}"));
        if let Some(limit) = self.time_limit {
            request = request.header("palisade-timeout-ms", limit.as_millis().to_string());
        }
        let request = match body {
            Value::Null => request.body(Body::empty()),
            body => request
                .method(Method::POST)
                .header("content-type", "application/json")
                .body(Body::from(body.to_string())),
        };
        let (mut connection, socket) = self.connection().await?;
        *unanswered = Some(socket.clone());
        let response = connection.send_request(request?).await?;
        let (status, headers) = (response.status().as_u16(), response.headers().clone());
        let body = to_bytes(Body::new(response.into_body()), usize::MAX).await?;
        *unanswered = None;
        self.idle_connections
            .lock()
            .entry(self.node)
            .or_default()
            .push((connection, socket));
        let text = || String::from_utf8_lossy(&body).into();
        let body = if self.keeps_text && status == 200 {
            text()
        } else {
            serde_json::from_slice(&body).unwrap_or_else(|_| text())
        };
        Ok(Response {
            status,
            headers,
            body,
            sent,
        })
    }

    async fn connection(&self) -> Result<Connection, Box<dyn Error + Send + Sync>> {
        let idle = self
            .idle_connections
            .lock()
            .get_mut(&self.node)
            .and_then(Vec::pop);
        if let Some(mut connection) = idle
            && connection.0.ready().await.is_ok()
        {
            return Ok(connection);
        }
        self.traffic.lock().connections += 1;
        let network = &self.world.testbed.network;
        let socket = network
            .connect(Host::Clients, Host::Node(self.node), HTTP_PORT)
            .await?;
        socket.reset_on_drop();
        let state = socket.state();
        let (connection, driver) = handshake(TokioIo::new(socket)).await?;
        tokio::spawn(driver);
        Ok((connection, state))
    }
}
