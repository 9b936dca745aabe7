//! A client of the HTTP API that acquires, holds and releases locks, as `docs/reference/write-a-client.md` says. Where
//! that page leaves a choice, the client chooses at random. It takes no safety margin from its local deadline.

use std::sync::Arc;
use std::time::Duration;

use lock_api::LeaseSecret;
use raft_core::testbed::clock::{note, now};
use raft_core::testbed::hosts::Wanted;
use raft_core::testbed::random::{self, chance};
use serde_json::{Value, json};
use test_support::new_secret;
use tokio::time::{sleep, timeout};

use super::habits::Habits;
use super::http::{ANSWER_TIMEOUT, HttpClient, PROXY_TIMEOUT, Response};
use super::oracle::{Hold, Mode};
use super::queue_order::Request;
use super::world::{NODES, RareState, World};

pub const LOCKS: [&str; 2] = ["a", "b"];
/// A client stops repeating a request after this time, plus the time that the request may wait.
const REPEAT_LIMIT: Duration = Duration::from_secs(15);
const HEALTH_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A silent node counts as lost after this time.
const LOST_AFTER: Duration = Duration::from_secs(2);

pub struct LockClient {
    world: Arc<World>,
    number: usize,
    http: HttpClient,
    habits: Habits,
}

/// One acquire, through all its repeats.
struct Acquire {
    lock: &'static str,
    is_shared: bool,
    body: Value,
    began: Duration,
    deliveries: usize,
    /// Whether a delivery has ended with an error other than `still_waiting`, or without an answer.
    was_interrupted: bool,
}

impl Acquire {
    fn random(habits: Habits) -> Self {
        let (lock, is_shared) = (random::one_of(&LOCKS), chance(0.15));
        let mut body = json!({
            "lock": lock,
            "mode": if is_shared { "shared" } else { "exclusive" },
            "ttl_ms": rand::random_range(2_000..8_000),
            "wait_ms": random::one_of(&[0, 1_000, 10_000, 10_000, 10_000]),
        });
        if chance(habits.chooses_ids) {
            body["lease"] = new_secret().into();
            if chance(0.9) {
                body["request_id"] = new_secret().into();
            }
        }
        Self {
            lock,
            is_shared,
            body,
            began: now(),
            deliveries: 0,
            was_interrupted: false,
        }
    }

    /// The lease and the request id, if the client knows both.
    fn ids(&self) -> Option<Value> {
        Some(json!({"lease": self.body.get("lease")?, "request_id": self.body.get("request_id")?}))
    }

    fn wait(&self) -> Duration {
        Duration::from_millis(self.body["wait_ms"].as_u64().unwrap())
    }
}

impl LockClient {
    pub fn new(world: Arc<World>, number: usize, habits: Habits) -> Self {
        Self {
            http: HttpClient::new(world.clone(), format!("c{number}"), None),
            world,
            number,
            habits,
        }
    }

    pub async fn run(mut self) {
        loop {
            sleep(self.habits.rest_time()).await;
            self.http.node = random::one_of(&NODES);
            let mut acquire = Acquire::random(self.habits);
            let patience = if chance(0.15) {
                random::millis_of_any_scale(2..2_000)
            } else {
                acquire.wait() + REPEAT_LIMIT
            };
            match timeout(patience, self.acquire(&mut acquire)).await {
                Ok(Some(grant)) => self.use_lock(&acquire, &grant).await,
                Ok(None) => {}
                Err(_) => self.cancel(&acquire).await,
            }
        }
    }

    /// Returns the grant. Returns `None` if the request is refused, or cannot be repeated.
    async fn acquire(&mut self, acquire: &mut Acquire) -> Option<Response> {
        loop {
            self.count_old_deliveries(acquire);
            acquire.deliveries += 1;
            let response = self.send_delivery(acquire).await;
            match &response {
                Some(grant) if grant.status == 200 => {
                    self.record_answer(acquire, grant);
                    return response;
                }
                Some(refusal) if refusal.is_final() => {
                    if refusal.text("code") == "wait_timeout" {
                        self.record_answer(acquire, refusal);
                    }
                    return None;
                }
                Some(problem) => self.read_problem(acquire, problem),
                None => {}
            }
            acquire.ids()?;
            if response.is_none_or(|problem| problem.text("code") != "still_waiting") {
                acquire.was_interrupted = true;
                self.http.choose_next_node();
            }
            if acquire.deliveries.is_multiple_of(NODES.len()) {
                sleep(random::millis(0..300)).await;
            }
        }
    }

    /// Sends the acquire to one node, and waits for as long as this node seems to be alive.
    async fn send_delivery(&self, acquire: &Acquire) -> Option<Response> {
        let (mut http, body) = (self.http.clone(), acquire.body.clone());
        http.time_limit = chance(0.2).then(|| random::millis(200..2_000));
        let mut delivery = Box::pin(async move { http.send("/v1/acquire", &body).await });
        let node_hangs = async {
            loop {
                sleep(HEALTH_CHECK_INTERVAL).await;
                let health = timeout(ANSWER_TIMEOUT, self.http.send("/healthz", &Value::Null));
                if acquire.wait().is_zero() || !matches!(health.await, Ok(Some(_))) {
                    return;
                }
            }
        };
        tokio::select! {
            response = &mut delivery => return response,
            () = node_hangs => {}
        }
        if chance(0.7) {
            // The client leaves, but the node does not notice.
            tokio::spawn(timeout(PROXY_TIMEOUT, delivery));
        }
        None
    }

    /// Takes the ids for a repeat from an error, if it has them.
    fn read_problem(&self, acquire: &mut Acquire, problem: &Response) {
        let is_stopping = self.world.host(self.http.node).wanted == Wanted::Stopped;
        if acquire.ids().is_none() && !problem.text("lease").is_empty() {
            acquire.body["lease"] = problem.body["lease"].clone();
            acquire.body["request_id"] = problem.body["request_id"].clone();
            self.world.reach(RareState::RepeatUsesIdsOfUnknownOutcome);
            if is_stopping && problem.text("code") == "deadline_exceeded" {
                self.world.reach(RareState::StoppingNodeCannotWithdraw);
            }
        }
        if problem.status == 401 && now() > problem.sent + ANSWER_TIMEOUT {
            self.world.reach(RareState::WaiterLosesAccessToken);
        }
    }

    fn count_old_deliveries(&self, acquire: &Acquire) {
        let Ok(secret) = serde_json::from_value::<LeaseSecret>(acquire.body["lease"].clone())
        else {
            return;
        };
        let raft = self.world.raft(self.http.node);
        if raft.is_some_and(|raft| {
            raft.read(|it| it.table.open_deliveries(secret.id()).next().is_some())
        }) {
            self.world.reach(RareState::RepeatMeetsOldAttempt);
        }
    }

    /// Records a grant, or the timeout of a wait.
    fn record_answer(&self, acquire: &Acquire, answer: &Response) {
        let mut oracle = self.world.oracle();
        let is_granted = answer.status == 200;
        let is_own = |field: &&str| {
            acquire
                .body
                .get(field)
                .is_none_or(|sent| *sent == answer.body[field])
        };
        if is_granted && !["lock", "lease", "request_id"].iter().all(is_own) {
            oracle.fail(format!("{} is answered with {answer:?}", acquire.body));
        }
        let request = Request {
            client: self.number,
            lock: acquire.lock,
            is_shared: acquire.is_shared,
            began: acquire.began,
            only_node: (acquire.deliveries == 1).then_some(self.http.node),
            grant: is_granted.then(|| {
                (
                    answer.number("token"),
                    answer.position("queued_position").unwrap(),
                )
            }),
            answered_at: answer.position("position").unwrap(),
        };
        let is_down = |node: &usize| self.world.raft(*node).is_none();
        if oracle.queue_order.was_connected(&request)
            && now() > acquire.began + LOST_AFTER
            && NODES.iter().any(is_down)
        {
            self.world.reach(RareState::WaiterOutlastsLostNode);
        }
        oracle.record_answer(request);
    }

    async fn cancel(&mut self, acquire: &Acquire) {
        if let Some(ids) = acquire.ids()
            && let Ok(response) = timeout(
                REPEAT_LIMIT,
                self.http.send_until_answered("/v1/cancel", &ids),
            )
            .await
            && response.text("result") == "released"
        {
            self.world.reach(RareState::CancelArrivesAfterGrant);
        }
    }

    async fn use_lock(&mut self, acquire: &Acquire, grant: &Response) {
        let ttl = Duration::from_millis(grant.number("ttl_ms"));
        let mut deadline = grant.local_deadline();
        // After a long wait, the lock may be used only after a renewal.
        if deadline <= now() {
            let renewed = timeout(ttl, self.renew(grant)).await;
            deadline = renewed.ok().flatten().unwrap_or_default();
        }
        if deadline > now() {
            let hold = Hold {
                lock: acquire.lock,
                mode: Mode::of(&acquire.body),
                grant: Some((grant.number("token"), grant.text("lease_id").to_owned())),
                until: deadline,
            };
            note(format_args!("c{} holds {hold:?}", self.number));
            self.world.oracle().begin_hold(self.number, hold);
            let hold_time = self.habits.hold_time(acquire.was_interrupted);
            self.keep_lock(grant, hold_time, deadline).await;
            self.world.oracle().end_hold(self.number);
        }
        let release = json!({"lease": grant.body["lease"], "token": grant.body["token"]});
        // If this times out, the lease has ended anyway.
        let _ = timeout(ttl, self.http.send_until_answered("/v1/release", &release)).await;
    }

    /// Returns when the client's work is done, or its local deadline has passed.
    async fn keep_lock(&mut self, grant: &Response, hold_time: Duration, mut deadline: Duration) {
        let ttl = Duration::from_millis(grant.number("ttl_ms"));
        let done_at = now() + hold_time;
        // Now and then, a client hangs.
        let mut renews = chance(0.99);
        while renews && now() < done_at {
            let due = deadline.saturating_sub(ttl * 2 / 3).min(done_at);
            sleep(due.saturating_sub(now())).await;
            // A last renewal at the end of the work shows whether the lock was held all the time.
            match timeout(deadline.saturating_sub(now()), self.renew(grant)).await {
                Ok(Some(later)) if now() < deadline => {
                    deadline = deadline.max(later);
                    self.world.oracle().extend_hold(self.number, deadline);
                }
                Ok(None) => {
                    self.world.oracle().lose_hold(self.number);
                    renews = false;
                }
                _ => renews = false,
            }
        }
        if !renews {
            sleep(deadline.saturating_sub(now())).await;
            self.world.reach(RareState::HolderPassesItsDeadline);
        }
    }

    /// Returns the new local deadline, or `None` if the lease no longer has the lock.
    async fn renew(&mut self, grant: &Response) -> Option<Duration> {
        let body = json!({"lease": grant.body["lease"]});
        let renewal = self.http.send_until_answered("/v1/renew", &body).await;
        let is_the_lock = |hold: &Value| {
            hold["lock"] == grant.body["lock"] && hold["token"] == grant.body["token"]
        };
        let holds = renewal.body["holds"].as_array()?;
        holds
            .iter()
            .any(is_the_lock)
            .then(|| renewal.local_deadline())
    }
}
