//! The HTTP clients of a script. They tell the oracle about their grants, renewals and releases.

use std::sync::Arc;
use std::time::Duration;

use lock_api::path;
use raft_core::testbed::clock::now;
use test_support::Writer;
use tokio::task::JoinHandle;
use tokio::time::sleep;

use super::{Acquire, Value, eventually, holder, json, millis, until};
use crate::http::{HttpClient, Response};
use crate::oracle::{Hold, Mode};
use crate::world::{ADMIN_TOKEN, World};

#[derive(Clone, Debug)]
pub struct Grant {
    pub request: Acquire,
    pub lock: &'static str,
    pub token: u64,
    pub lease: Value,
}

fn granted_lock(grant: &Value) -> &'static str {
    // Each script has a process of its own.
    grant["locks"][0]["lock"]
        .as_str()
        .unwrap()
        .to_owned()
        .leak()
}

/// Has the administrator's access token, unless it gets another one. Clones share their connections.
#[derive(Clone)]
pub struct Client {
    world: Arc<World>,
    http: HttpClient,
    nodes: Vec<usize>,
}

impl Writer for Client {
    type Grant = Grant;
    const PAUSE: Duration = millis(100);

    async fn write(&self, request: Acquire) -> Grant {
        self.granted(&request).await
    }
}

impl Client {
    pub(super) fn new(world: Arc<World>, nodes: Vec<usize>) -> Self {
        let mut http = HttpClient::new(world.clone(), "client".to_owned(), Some(ADMIN_TOKEN));
        http.node = nodes[0];
        Self { world, http, nodes }
    }

    pub fn with_token(mut self, token: &'static str) -> Self {
        self.http.token = Some(token);
        self
    }

    /// Limits the time that a node takes for each request.
    pub fn with_timeout(mut self, limit: Duration) -> Self {
        self.http.time_limit = Some(limit);
        self
    }

    /// Sends one request, as [`HttpClient::send`] does.
    pub async fn send(&self, path: &str, body: &Value) -> Option<Response> {
        self.http.send(path, body).await
    }

    /// Sends one request, which must get an answer.
    pub async fn post(&self, path: &str, body: &Value) -> Response {
        let response = self.send(path, body).await;
        response.unwrap_or_else(|| panic!("no answer to {path} {body}"))
    }

    pub async fn get(&self, path: &str) -> Response {
        self.post(path, &Value::Null).await
    }

    /// Repeats a request on one node after the other, until its answer is not retryable.
    pub async fn repeat(&self, path: &str, body: &Value) -> Response {
        let mut http = self.http.clone();
        for node in self.nodes.iter().cycle() {
            http.node = *node;
            match http.send(path, body).await {
                Some(response) if response.body["retryable"] != true => return response,
                _ => sleep(millis(20)).await,
            }
        }
        unreachable!("a client has a node");
    }

    /// Sends an acquire once.
    pub async fn acquire(&self, request: &Acquire) -> Response {
        let response = self.post(path::ACQUIRE, &request.body).await;
        self.report_grant(request, &response);
        response
    }

    /// Repeats an acquire until it is granted.
    pub async fn granted(&self, request: &Acquire) -> Grant {
        let response = self.repeat(path::ACQUIRE, &request.body).await;
        self.report_grant(request, &response);
        let mut grant = response.expect(200);
        Grant {
            request: request.clone(),
            lock: granted_lock(&grant),
            token: grant["token"].as_u64().unwrap(),
            lease: grant["lease"].take(),
        }
    }

    fn report_grant(&self, request: &Acquire, response: &Response) {
        let mut oracle = self.world.oracle();
        if response.status == 200
            && response.local_deadline() > now()
            && !oracle.has_hold(request.holder)
        {
            let lease_id = response.text("lease_id").to_owned();
            let hold = Hold {
                lock: granted_lock(&response.body),
                mode: Mode::of(&request.body),
                grant: Some((response.number("token"), lease_id)),
                until: response.local_deadline(),
            };
            oracle.begin_hold(request.holder, hold);
        }
    }

    /// Acquires the locks `name-0`, `name-1`, and so on.
    pub async fn take(&self, name: &str, count: usize) -> Vec<Grant> {
        let mut grants = Vec::new();
        for number in 0..count {
            let request = Acquire::new(&format!("{name}-{number}"));
            grants.push(self.granted(&request).await);
        }
        grants
    }

    /// Sends an acquire once, in the background. Returns when this node shows it in the queue. Aborting the task closes
    /// the connection.
    pub async fn queue_once(&self, request: &Acquire) -> JoinHandle<Option<Response>> {
        self.queue(request, |client, request| async move {
            let response = client.send(path::ACQUIRE, &request.body).await?;
            client.report_grant(&request, &response);
            Some(response)
        })
        .await
    }

    /// Like [`Self::queue_once`], but repeats the acquire until it is granted.
    pub async fn queue_up(&self, request: &Acquire) -> JoinHandle<Grant> {
        let wait = |client: Self, request| async move { client.granted(&request).await };
        self.queue(request, wait).await
    }

    async fn queue<F>(
        &self,
        request: &Acquire,
        wait: impl FnOnce(Self, Acquire) -> F,
    ) -> JoinHandle<F::Output>
    where
        F: Future<Output: Send> + Send + 'static,
    {
        let before = self.waiters(request.lock()).await.len();
        let waiting = tokio::spawn(wait(self.clone(), request.clone()));
        let is_queued = async || self.waiters(request.lock()).await.len() > before;
        until("the request is queued", is_queued).await;
        waiting
    }

    /// Repeats the renewal of a grant until it is answered.
    pub async fn renew(&self, grant: &Grant) -> Response {
        let body = json!({"lease": grant.lease});
        let response = self.repeat(path::RENEW, &body).await;
        let (mut oracle, holder) = (self.world.oracle(), grant.request.holder);
        let mut holds = response.body["holds"].as_array().into_iter().flatten();
        if holds.any(|hold| hold["token"] == grant.token) {
            oracle.extend_hold(holder, response.local_deadline());
        } else {
            oracle.lose_hold(holder);
        }
        response
    }

    /// Repeats the release of a grant until it is answered.
    pub async fn release(&self, grant: &Grant) -> Value {
        self.give_up(grant);
        let body = json!({"lease": grant.lease, "token": grant.token});
        self.repeat(path::RELEASE, &body).await.expect(200)
    }

    /// Tells the oracle, but not the cluster, that the holder no longer uses its lock.
    pub fn give_up(&self, grant: &Grant) {
        self.world.oracle().end_hold(grant.request.holder);
    }

    /// A linearizable read of a lock.
    pub async fn lock(&self, name: &str) -> Value {
        let path = format!("{}?name={name}", path::LOCKS);
        self.repeat(&path, &Value::Null).await.expect(200)
    }

    pub async fn waiters(&self, lock: &str) -> Vec<Value> {
        self.lock(lock).await["queue"].as_array().unwrap().clone()
    }

    pub async fn is_free(&self, lock: &str) -> bool {
        self.lock(lock).await["holders"] == json!([])
    }

    /// Asserts that the cluster shows this grant as the only holder of its lock.
    pub async fn assert_holds(&self, grant: &Grant) {
        let lock = self.lock(grant.lock).await;
        assert_eq!(holder(&lock)["token"], grant.token, "{lock}");
    }

    /// What the node says of the cluster.
    pub async fn view(&self) -> Value {
        self.get(path::CLUSTER).await.expect(200)
    }

    /// Waits until the node's verdict has a finding with this topic and these words. Returns the verdict.
    pub async fn until_finding(&self, topic: &str, words: &str) -> Value {
        let is_it =
            |it: &Value| it["topic"] == topic && it["text"].as_str().unwrap().contains(words);
        eventually(words, async || {
            let verdict = self.view().await["verdict"].take();
            let is_found = verdict["findings"].as_array().unwrap().iter().any(is_it);
            is_found.then_some(verdict)
        })
        .await
    }

    pub async fn members(&self) -> Vec<Value> {
        self.view().await["members"].as_array().unwrap().clone()
    }

    /// The value of a metric without labels.
    pub async fn metric(&self, name: &str) -> Option<f64> {
        let text = self.get(path::METRICS).await.expect(200);
        let mut lines = text.as_str()?.lines();
        lines.find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok())
    }
}
