//! A small HTTP/1.1 server for tests, on a free loopback port. The test decides how each request is answered. The
//! server can also send no answer, or close the connection. It records all requests. Shared by the tests of lock-client
//! and palisade-cli. Tests on a paused clock leave out the network, and call [`FakeServer::handle`].

#![allow(dead_code, reason = "not every test uses all of it")]

use std::future::pending;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use http_body_util::BodyExt;
use hyper::Response;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio::time::Instant;

pub enum Reaction {
    /// Answer with this status and body.
    Answer(u16, Value),
    /// Do this after a while.
    Later(Duration, Box<Reaction>),
    /// Close the connection without an answer.
    Drop,
    /// Keep the connection open and never answer.
    Hang,
}

#[derive(Debug, Clone)]
pub struct Request {
    pub path: String,
    pub body: Value,
    pub authorization: Option<String>,
    pub at: Instant,
    /// The client's end of the connection, if there is one.
    pub from: Option<SocketAddr>,
}

type Handler = dyn Fn(&Request) -> Reaction + Send + Sync;

#[derive(Default)]
struct Log {
    requests: Mutex<Vec<Request>>,
}

/// A running server. Its thread ends with the test process.
#[derive(Clone)]
pub struct FakeServer {
    pub endpoint: String,
    log: Arc<Log>,
    handler: Arc<Handler>,
}

impl FakeServer {
    pub fn start(handler: impl Fn(&Request) -> Reaction + Send + Sync + 'static) -> Self {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        listener.set_nonblocking(true).unwrap();
        let endpoint = format!("http://{}", listener.local_addr().unwrap());
        let server = Self {
            endpoint,
            log: Arc::default(),
            handler: Arc::new(handler),
        };
        let serving = serve(listener, server.clone());
        // The server needs its own thread, because some tests have no runtime and others block their runtime.
        std::thread::spawn(|| {
            let mut runtime = tokio::runtime::Builder::new_current_thread();
            runtime.enable_all().build().unwrap().block_on(serving);
        });
        server
    }

    /// Records a request, and returns the status and the body of its answer. `None` closes the connection.
    pub async fn handle(&self, request: Request) -> Option<(u16, Value)> {
        let mut reaction = match request.path.as_str() {
            // Clients also ask whether the node is healthy. These requests are not recorded.
            "/healthz" => Reaction::Answer(200, Value::Null),
            "/readyz" => Reaction::Answer(503, Value::Null),
            _ => {
                self.log.requests.lock().unwrap().push(request.clone());
                (self.handler)(&request)
            }
        };
        if let Reaction::Later(delay, then) = reaction {
            tokio::time::sleep(delay).await;
            reaction = *then;
        }
        match reaction {
            Reaction::Answer(status, mut body) => {
                fill_in(&mut body, &request, &self.log);
                Some((status, body))
            }
            Reaction::Drop | Reaction::Later(..) => None,
            Reaction::Hang => pending().await,
        }
    }

    /// Returns all requests for this path so far.
    pub fn requests(&self, path: &str) -> Vec<Request> {
        let requests = self.log.requests.lock().unwrap();
        requests
            .iter()
            .filter(|request| request.path == path)
            .cloned()
            .collect()
    }
}

/// Starts a fake cluster that answers acquires with `acquire` and renewals with `renew`. It answers releases and
/// cancels like a healthy cluster.
pub fn cluster_with_handlers(
    acquire: impl Fn(&Request) -> Reaction + Send + Sync + 'static,
    renew: impl Fn(&Request) -> Reaction + Send + Sync + 'static,
) -> FakeServer {
    FakeServer::start(move |request| match request.path.as_str() {
        "/v1/acquire" => acquire(request),
        "/v1/renew" => renew(request),
        "/v1/release" => released(),
        "/v1/cancel" => cancelled(),
        other => panic!("nobody should ask for {other}"),
    })
}

/// A cluster that grants at once, and whose renewals are scripted.
pub fn cluster(renew: impl Fn(&Request) -> Reaction + Send + Sync + 'static) -> FakeServer {
    cluster_with_handlers(|request| granted(request, true), renew)
}

/// A cluster that grants and renews every request.
pub fn healthy() -> FakeServer {
    cluster(|_| renewed(15_000))
}

async fn serve(listener: std::net::TcpListener, server: FakeServer) {
    let listener = TcpListener::from_std(listener).unwrap();
    loop {
        let (connection, from) = listener.accept().await.unwrap();
        let server = server.clone();
        let service = service_fn(move |request| react(request, from, server.clone()));
        tokio::spawn(http1::Builder::new().serve_connection(TokioIo::new(connection), service));
    }
}

/// Answers one request. Returning an error closes the connection.
async fn react(
    request: hyper::Request<Incoming>,
    from: SocketAddr,
    server: FakeServer,
) -> Result<Response<String>, &'static str> {
    let (head, body) = request.into_parts();
    let body = body
        .collect()
        .await
        .map_err(|_| "the client has gone")?
        .to_bytes();
    let header = |name: &str| Some(head.headers.get(name)?.to_str().unwrap().to_owned());
    let request = Request {
        path: head.uri.to_string(),
        body: match &*body {
            [] => Value::Null,
            body => serde_json::from_slice(body).unwrap(),
        },
        authorization: header("authorization"),
        at: Instant::now(),
        from: Some(from),
    };
    let (status, body) = server.handle(request).await.ok_or("closed by the test")?;
    Ok(Response::builder()
        .status(status)
        .body(body.to_string())
        .unwrap())
}

/// Fills in what a scripted answer leaves open: a `lease_id` of zeros becomes that of the request's lease, and a first
/// hold without a name gets the name of the lock that this lease asked for last. The position `9.0` grows with each
/// request.
fn fill_in(answer: &mut Value, request: &Request, log: &Log) {
    if answer["position"] == "9.0" && request.body.is_object() {
        answer["position"] = json!(format!("9.{}", log.requests.lock().unwrap().len()));
    }
    let Some(lease) = request.body["lease"].as_str() else {
        return;
    };
    if answer["lease_id"] == "0".repeat(32) {
        answer["lease_id"] = json!(lease.parse::<lock_api::LeaseSecret>().unwrap().id());
    }
    if let Some(name @ Value::Null) = answer.pointer_mut("/holds/0/lock") {
        let requests = log.requests.lock().unwrap();
        let acquire = requests
            .iter()
            .rfind(|earlier| earlier.body["lease"] == lease && earlier.body["lock"].is_string());
        *name = acquire.map_or(json!("a"), |acquire| acquire.body["lock"].clone());
    }
}

/// The fencing token of every grant.
pub const TOKEN: u64 = 42;

pub fn answer(body: Value) -> Reaction {
    Reaction::Answer(200, body)
}

/// 200: the lock is granted, either `at_once` or after a wait in the queue. This answer and `renewed` ask the client to
/// renew after a tenth of the TTL, which leaves a busy machine more time. A real cluster asks for a third.
pub fn granted(request: &Request, at_once: bool) -> Reaction {
    let ttl_ms = request.body["ttl_ms"].as_u64().unwrap_or(15_000);
    let mode = request.body["mode"].as_str().unwrap_or("exclusive");
    let queued_position = if at_once { "7.0" } else { "5.0" };
    answer(json!({
        "granted": true, "lock": request.body["lock"], "token": TOKEN,
        "locks": [{"lock": request.body["lock"], "mode": mode, "token": TOKEN}],
        "lease": request.body["lease"], "lease_id": "0".repeat(32),
        "request_id": request.body["request_id"], "ttl_ms": ttl_ms,
        "renew_after_ms": ttl_ms / 10, "remaining_ms": ttl_ms,
        "position": "7.0", "queued_position": queued_position,
    }))
}

/// 409: still waiting.
pub fn queued(_: &Request) -> Reaction {
    problem("still_waiting")
}

/// 200: the lease is renewed and holds the lock.
pub fn renewed(ttl_ms: u64) -> Reaction {
    answer(json!({
        "lease_id": "0".repeat(32), "ttl_ms": ttl_ms, "renew_after_ms": ttl_ms / 10,
        "remaining_ms": ttl_ms, "position": "9.0", "an_unknown_field": true,
        "holds": [{"lock": null, "mode": "exclusive", "token": TOKEN}],
    }))
}

pub fn released() -> Reaction {
    let tokens = json!([{"token": TOKEN, "was_held": true}]);
    answer(json!({"was_held": true, "tokens": tokens, "position": "10.0"}))
}

pub fn cancelled() -> Reaction {
    answer(json!({"result": "cancelled", "position": "11.0"}))
}

pub fn problem(code: &str) -> Reaction {
    problem_with(code, json!({}))
}

pub fn problem_with(code: &str, fields: Value) -> Reaction {
    let problem = lock_api::Problem::new(code.into(), "scripted by the test");
    let status = problem.status;
    let mut body = serde_json::to_value(problem).unwrap();
    let fields = fields.as_object().unwrap().clone();
    body.as_object_mut().unwrap().extend(fields);
    Reaction::Answer(status, body)
}
