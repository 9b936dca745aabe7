//! Builds acquire requests, and reads their grants. Each request has a lease and a request id, so it can be repeated.

use std::time::{Duration, Instant};

use lock_api::Position;
use serde_json::{Value, json};
use tokio::task::JoinHandle;

use crate::http::{Http, Reply};
use crate::identity::{new_secret, secret_id};
use test_support::{PATIENCE, until};

/// The body of a request to `POST /v1/acquire`.
#[derive(Clone, Debug)]
pub struct Acquire(Value);

#[derive(Clone, Debug)]
pub struct Granted {
    pub request: Acquire,
    pub token: u64,
    pub position: Position,
    /// Where the request joined the queue.
    pub queued_position: Position,
    /// When the request that was granted was sent.
    pub sent: Instant,
}

impl Acquire {
    /// Creates a request that does not wait in the queue. It uses a new lease, which lasts longer than any test.
    pub fn new(lock: &str) -> Self {
        let request_id = format!("r-{:08x}", rand::random::<u32>());
        Self(json!({
            "lock": lock, "lease": new_secret(), "request_id": request_id, "ttl_ms": 600_000,
        }))
    }

    /// Changes one field of the body; `null` is as if it were missing.
    pub fn with(mut self, field: &str, value: impl Into<Value>) -> Self {
        self.0[field] = value.into();
        self
    }

    pub fn ttl_ms(self, ttl_ms: u64) -> Self {
        self.with("ttl_ms", ttl_ms)
    }

    pub fn wait_ms(self, wait_ms: u64) -> Self {
        self.with("wait_ms", wait_ms)
    }

    pub fn on_lease(self, secret: &str) -> Self {
        self.with("lease", secret).with("ttl_ms", Value::Null)
    }

    fn field(&self, name: &str) -> &str {
        self.0[name].as_str().expect("the field has a text")
    }

    pub fn lock(&self) -> &str {
        self.field("lock")
    }

    pub fn lease(&self) -> &str {
        self.field("lease")
    }

    pub fn lease_id(&self) -> String {
        secret_id(self.lease())
    }

    pub fn request_id(&self) -> &str {
        self.field("request_id")
    }

    pub fn body(&self) -> &Value {
        &self.0
    }

    pub async fn send(&self, http: &Http) -> Reply {
        http.post(lock_api::path::ACQUIRE, &self.0).await
    }

    /// Repeats the request until it is granted.
    pub async fn granted(&self, http: &Http) -> Granted {
        let deadline = Instant::now() + PATIENCE;
        loop {
            let sent = Instant::now();
            let reply = self.send(http).await;
            // A node without a leader does not keep the request open, so send it again.
            if !matches!(reply.code(), "still_waiting" | "no_leader") {
                return Granted::new(self, sent, &reply.expect(200));
            }
            assert!(Instant::now() < deadline, "not granted: {}", reply.body);
        }
    }

    /// Sends the request to one node after the other until it is granted, as a client does when nodes fail.
    pub async fn granted_by_any(&self, nodes: &[Http]) -> Granted {
        // A plain loop: async closures in `eventually` would tie this future to one task.
        let deadline = Instant::now() + PATIENCE;
        for http in nodes.iter().cycle() {
            let sent = Instant::now();
            let reply = http.try_post(lock_api::path::ACQUIRE, &self.0).await;
            match reply {
                Ok(reply) if reply.body["retryable"] != true => {
                    return Granted::new(self, sent, &reply.expect(200));
                }
                Ok(reply) => assert!(Instant::now() < deadline, "never granted: {}", reply.body),
                Err(error) => assert!(Instant::now() < deadline, "never granted: {error:?}"),
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        panic!("there is no node to ask");
    }

    /// Sends the request with a short timeout, and returns the problem `still_waiting`. Doubles the timeout as long as
    /// the node cannot put the request into the queue in that time.
    pub async fn still_waiting(&self, http: &Http) -> Value {
        for timeout_ms in (0..9).map(|doublings| 200 << doublings) {
            let reply = self.send(&http.with_timeout_ms(timeout_ms)).await;
            if ![503, 504].contains(&reply.status) {
                return reply.expect_problem(409, "still_waiting");
            }
        }
        panic!("the request is never queued");
    }

    pub fn spawn(&self, http: &Http) -> JoinHandle<Reply> {
        let (request, http) = (self.clone(), http.clone());
        tokio::spawn(async move { request.send(&http).await })
    }

    /// Waits for the grant in the background. Returns once the request is in the queue.
    pub async fn queue_up(&self, http: &Http) -> JoinHandle<Granted> {
        let (request, asked) = (self.clone(), http.clone());
        let waiting = tokio::spawn(async move { request.granted(&asked).await });
        self.seen_queued(http).await;
        waiting
    }

    /// Waits until the lock's queue shows this request's lease.
    pub async fn seen_queued(&self, http: &Http) {
        until("the request is queued", async || {
            queue(&http.lock(self.lock()).await).contains(&self.lease_id())
        })
        .await;
    }

    pub async fn cancel(&self, http: &Http) -> Reply {
        let body = json!({"lease": self.lease(), "request_id": self.request_id()});
        http.post(lock_api::path::CANCEL, &body).await
    }
}

impl Granted {
    fn new(request: &Acquire, sent: Instant, body: &Value) -> Self {
        assert_eq!(body["granted"], true, "{body}");
        assert_eq!(body["lock"], request.lock(), "{body}");
        assert_eq!(body["lease"], request.lease(), "{body}");
        assert_eq!(body["lease_id"], request.lease_id(), "{body}");
        Self {
            request: request.clone(),
            token: body["token"].as_u64().expect("a token"),
            position: position(&body["position"]),
            queued_position: position(&body["queued_position"]),
            sent,
        }
    }

    pub async fn release(&self, http: &Http) -> Reply {
        self.release_token(http, self.token).await
    }

    pub async fn release_token(&self, http: &Http, token: u64) -> Reply {
        let body = json!({"lease": self.request.lease(), "token": token});
        http.post(lock_api::path::RELEASE, &body).await
    }

    pub async fn renew(&self, http: &Http) -> Reply {
        let body = json!({"lease": self.request.lease()});
        http.post(lock_api::path::RENEW, &body).await
    }

    /// Checks that the node shows this grant as the only holder of the lock.
    pub async fn assert_held(&self, http: &Http) {
        let lock = http.lock(self.request.lock()).await;
        assert_eq!(holder(&lock)["token"], self.token, "{lock}");
    }
}

pub fn position(value: &Value) -> Position {
    let text = value.as_str().expect("a position is text");
    text.parse().expect("a position is index.ordinal")
}

/// The lease ids in the queue of a lock's view, in order.
pub fn queue(lock: &Value) -> Vec<String> {
    let queue = lock["queue"].as_array().expect("a lock has a queue");
    let id = |waiter: &Value| waiter["lease_id"].as_str().expect("a lease id").to_owned();
    queue.iter().map(id).collect()
}

/// Returns the holder in a lock's view. Panics unless there is exactly one holder.
pub fn holder(lock: &Value) -> &Value {
    match lock["holders"].as_array().map(Vec::as_slice) {
        Some([holder]) => holder,
        _ => panic!("expected one holder: {lock}"),
    }
}
