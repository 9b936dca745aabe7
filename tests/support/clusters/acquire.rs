//! Sends acquire requests to real nodes, and reads their grants.

use std::time::{Duration, Instant};

use lock_api::Position;
use serde_json::{Value, json};
use tokio::task::JoinHandle;

use crate::http::{Http, Reply};
use crate::identity::secret_id;
use test_support::{Acquire, PATIENCE, holder, until};

#[derive(Clone, Debug)]
pub struct Granted {
    pub request: Acquire,
    pub token: u64,
    pub position: Position,
    /// Where the request joined the queue.
    pub queued_position: Position,
}

#[allow(
    async_fn_in_trait,
    reason = "no caller is generic, so each sees that the futures are `Send`"
)]
pub trait SendAcquire {
    fn lease_id(&self) -> String;
    async fn send(&self, http: &Http) -> Reply;
    /// Repeats the request until it is granted.
    async fn granted(&self, http: &Http) -> Granted;
    /// Sends the request to one node after the other until it is granted, as a client does when nodes fail.
    async fn granted_by_any(&self, nodes: &[Http]) -> Granted;
    /// Sends the request with a short timeout, and returns the problem `still_waiting`. Doubles the timeout as long as
    /// the node cannot put the request into the queue in that time.
    async fn still_waiting(&self, http: &Http) -> Value;
    fn spawn(&self, http: &Http) -> JoinHandle<Reply>;
    /// Waits for the grant in the background. Returns once the request is in the queue.
    async fn queue_up(&self, http: &Http) -> JoinHandle<Granted>;
    /// Waits until the lock's queue shows this request's lease.
    async fn seen_queued(&self, http: &Http);
    async fn cancel(&self, http: &Http) -> Reply;
}

impl SendAcquire for Acquire {
    fn lease_id(&self) -> String {
        secret_id(self.lease())
    }

    async fn send(&self, http: &Http) -> Reply {
        http.post(lock_api::path::ACQUIRE, &self.body).await
    }

    async fn granted(&self, http: &Http) -> Granted {
        let deadline = Instant::now() + PATIENCE;
        loop {
            let reply = self.send(http).await;
            // A node without a leader does not keep the request open, so send it again.
            if !matches!(reply.code(), "still_waiting" | "no_leader") {
                return Granted::new(self, &reply.expect(200));
            }
            assert!(Instant::now() < deadline, "not granted: {}", reply.body);
        }
    }

    async fn granted_by_any(&self, nodes: &[Http]) -> Granted {
        // A plain loop: async closures in `eventually` would tie this future to one task.
        let deadline = Instant::now() + PATIENCE;
        for http in nodes.iter().cycle() {
            let reply = http.try_post(lock_api::path::ACQUIRE, &self.body).await;
            match reply {
                Ok(reply) if reply.body["retryable"] != true => {
                    return Granted::new(self, &reply.expect(200));
                }
                Ok(reply) => assert!(Instant::now() < deadline, "never granted: {}", reply.body),
                Err(error) => assert!(Instant::now() < deadline, "never granted: {error:?}"),
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        panic!("there is no node to ask");
    }

    async fn still_waiting(&self, http: &Http) -> Value {
        for timeout_ms in (0..9).map(|doublings| 200 << doublings) {
            let reply = self.send(&http.with_timeout_ms(timeout_ms)).await;
            if ![503, 504].contains(&reply.status) {
                return reply.expect_problem(409, "still_waiting");
            }
        }
        panic!("the request is never queued");
    }

    fn spawn(&self, http: &Http) -> JoinHandle<Reply> {
        let (request, http) = (self.clone(), http.clone());
        tokio::spawn(async move { request.send(&http).await })
    }

    async fn queue_up(&self, http: &Http) -> JoinHandle<Granted> {
        let (request, asked) = (self.clone(), http.clone());
        let waiting = tokio::spawn(async move { request.granted(&asked).await });
        self.seen_queued(http).await;
        waiting
    }

    async fn seen_queued(&self, http: &Http) {
        until("the request is queued", async || {
            queue(&http.lock(self.lock()).await).contains(&self.lease_id())
        })
        .await;
    }

    async fn cancel(&self, http: &Http) -> Reply {
        let body = json!({"lease": self.lease(), "request_id": self.body["request_id"]});
        http.post(lock_api::path::CANCEL, &body).await
    }
}

impl Granted {
    fn new(request: &Acquire, body: &Value) -> Self {
        assert_eq!(body["granted"], true, "{body}");
        assert_eq!(body["lock"], request.lock(), "{body}");
        assert_eq!(body["lease"], request.lease(), "{body}");
        assert_eq!(body["lease_id"], request.lease_id(), "{body}");
        Self {
            request: request.clone(),
            token: body["token"].as_u64().expect("a token"),
            position: position(&body["position"]),
            queued_position: position(&body["queued_position"]),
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
