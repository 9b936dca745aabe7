//! A client that keeps one lease for many requests, as a `Session` of the Rust client does. It asks for exclusive and
//! shared locks, permits, several locks and one of several, and publishes values.

use std::sync::Arc;
use std::time::Duration;

use raft_core::testbed::clock::{note, now};
use raft_core::testbed::random::{self, chance};
use serde_json::{Value, json};
use test_support::new_secret;
use tokio::time::{sleep, timeout};

use super::habits::Habits;
use super::http::{ANSWER_TIMEOUT, HttpClient, PROXY_TIMEOUT, Response};
use super::oracle::{Hold, Mode};
use super::world::{ADMIN_TOKEN, NODES, RareState, World};

const POOL: &str = "pool";
pub const LOCKS: [&str; 3] = ["s", "t", POOL];
const TTL_MS: u64 = 20_000;
const RENEWAL_INTERVAL: Duration = Duration::from_secs(1);
/// The oracle knows each hold by a number. Those of one client are this far apart.
const HOLD_NUMBERS_APART: usize = 100;

pub struct SessionClient {
    world: Arc<World>,
    number: usize,
    habits: Habits,
    http: HttpClient,
    reader: HttpClient,
    lease: String,
    /// Whether a request of this hold was sent to more than one node.
    has_repeated: bool,
}

fn random_locks() -> Value {
    let lock = random::one_of(&LOCKS[..2]);
    match rand::random_range(0..5) {
        0 => json!({"lock": lock}),
        1 => json!({"lock": lock, "mode": "shared"}),
        2 => {
            json!({"lock": POOL, "mode": "permits", "permits": rand::random_range(1..3), "limit": 3})
        }
        3 => json!({"locks": [{"name": LOCKS[0]}, {"name": LOCKS[1]}]}),
        _ => json!({"one_of": &LOCKS[..2]}),
    }
}

impl SessionClient {
    pub fn new(world: Arc<World>, number: usize, habits: Habits) -> Self {
        let name = format!("c{number}");
        Self {
            http: HttpClient::new(world.clone(), name.clone(), None),
            reader: HttpClient::new(world.clone(), name, Some(ADMIN_TOKEN)),
            world,
            number,
            habits,
            lease: String::new(),
            has_repeated: false,
        }
    }

    pub async fn run(mut self) {
        loop {
            self.lease = new_secret();
            let open = json!({"lease": self.lease, "ttl_ms": TTL_MS});
            self.http.send_until_answered("/v1/leases", &open).await;
            while self.renew().await {
                let due = now() + RENEWAL_INTERVAL;
                while now() < due {
                    self.use_some_locks().await;
                    sleep(self.habits.rest_time() * 4).await;
                }
            }
        }
    }

    /// Returns whether the lease is still valid. Call this when all requests are over.
    async fn renew(&mut self) -> bool {
        let body = json!({"lease": self.lease});
        let renewal = self.http.send_until_answered("/v1/renew", &body).await;
        for list in ["holds", "waits"] {
            let shown = &renewal.body[list];
            if shown.as_array().is_some_and(|all| !all.is_empty()) {
                self.world.oracle().find_released_lock(self.number, shown);
            }
        }
        renewal.status == 200
    }

    async fn use_some_locks(&mut self) {
        (self.http.node, self.has_repeated) = (random::one_of(&NODES), false);
        let mut request = random_locks();
        request["lease"] = self.lease.clone().into();
        request["request_id"] = new_secret().into();
        request["wait_ms"] = random::one_of(&[0, 500]).into();
        let ids = json!({"lease": self.lease, "request_id": request["request_id"]});
        let grant = match self.acquire(&request).await {
            Some(grant) if grant.status == 200 => grant,
            Some(_) => return,
            None => return drop(self.http.send_until_answered("/v1/cancel", &ids).await),
        };
        let locks = grant.body["locks"].as_array().unwrap();
        self.keep_locks(&request, &grant, locks).await;
        if chance(0.2) {
            self.http.send_until_answered("/v1/cancel", &ids).await;
        } else {
            let tokens: Vec<&Value> = locks.iter().map(|lock| &lock["token"]).collect();
            let release = json!({"lease": self.lease, "tokens": tokens});
            self.http.send_in_order("/v1/release", &release).await;
        }
    }

    /// Returns the final answer, or `None` if the client gives up.
    async fn acquire(&mut self, request: &Value) -> Option<Response> {
        for _ in 0..rand::random_range(1..8) {
            let (http, body) = (self.http.clone(), request.clone());
            let mut delivery = Box::pin(async move { http.send("/v1/acquire", &body).await });
            match timeout(ANSWER_TIMEOUT, &mut delivery).await {
                Ok(Some(response)) if response.is_final() => return Some(response),
                // The client leaves, but the node does not notice.
                Err(_) if chance(0.5) => drop(tokio::spawn(timeout(PROXY_TIMEOUT, delivery))),
                _ => drop(delivery),
            }
            self.has_repeated = true;
            self.http.choose_next_node();
            sleep(random::millis(0..100)).await;
        }
        None
    }

    async fn keep_locks(&mut self, request: &Value, grant: &Response, locks: &[Value]) {
        let numbers = (self.number..).step_by(HOLD_NUMBERS_APART);
        if grant.local_deadline() <= now() {
            return;
        }
        for (number, granted) in numbers.clone().zip(locks) {
            let token = granted["token"].as_u64().unwrap();
            let hold = Hold {
                lock: LOCKS.into_iter().find(|it| granted["lock"] == *it).unwrap(),
                mode: Mode::of(request),
                grant: Some((token, grant.text("lease_id").to_owned())),
                until: grant.local_deadline(),
            };
            note(format_args!("c{number} holds {hold:?}"));
            self.world.oracle().begin_hold(number, hold);
        }
        if self.has_repeated {
            self.world.reach(RareState::BusyLeaseRepeatsRequest);
        }
        if chance(0.3) {
            self.publish(grant, &locks[0]).await;
        } else {
            sleep(self.habits.hold_time(false)).await;
        }
        for number in numbers.take(locks.len()) {
            self.world.oracle().end_hold(number);
        }
    }

    /// Publishes two values, and checks a little later that the lock has the second.
    async fn publish(&mut self, grant: &Response, granted: &Value) {
        let first_node = self.http.node;
        let mut value = Value::Null;
        for _ in 0..2 {
            value = new_secret().into();
            let update = json!({"lease": self.lease, "token": granted["token"], "value": value});
            self.http.send_in_order("/v1/update", &update).await;
        }
        sleep(self.habits.hold_time(self.http.node != first_node)).await;
        let path = format!("/v1/locks?name={}", granted["lock"].as_str().unwrap());
        let lock = self.reader.send_until_answered(&path, &Value::Null).await;
        let mut holders = lock.body["holders"].as_array().unwrap().iter();
        let mut oracle = self.world.oracle();
        match holders.find(|holder| holder["lease_id"] == grant.body["lease_id"]) {
            Some(holder) => oracle.check_value(&path, &value, &holder["value"]),
            None => oracle.lose_hold(self.number),
        }
    }
}
