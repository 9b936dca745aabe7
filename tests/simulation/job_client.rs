//! A candidate for a job. It goes through the runs in order, and stays with each until that has succeeded. Its attempts
//! succeed, fail, finish too late, or die.

use std::sync::Arc;
use std::time::Duration;

use raft_core::testbed::clock::now;
use raft_core::testbed::random::{self, chance};
use serde_json::{Value, json};
use test_support::new_secret;
use tokio::time::sleep;

use super::habits::Habits;
use super::http::{HttpClient, Response};
use super::oracle::{Hold, Mode};
use super::runs::Fact;
use super::world::{NODES, RareState, World};

pub const LOCK: &str = "job";
const TTL: Duration = Duration::from_secs(3);

pub struct JobClient {
    world: Arc<World>,
    number: usize,
    habits: Habits,
    http: HttpClient,
}

impl JobClient {
    pub fn new(world: Arc<World>, number: usize, habits: Habits) -> Self {
        Self {
            http: HttpClient::new(world.clone(), format!("c{number}"), None),
            world,
            number,
            habits,
        }
    }

    pub async fn run(mut self) {
        for run in 0..u64::MAX {
            while !self.try_run(run).await {
                sleep(self.habits.rest_time()).await;
            }
            self.world
                .oracle()
                .record_success(format!("c{}", self.number));
            sleep(random::millis(0..1_000)).await;
        }
    }

    /// Returns whether the run has succeeded, by anybody's attempt.
    async fn try_run(&mut self, run: u64) -> bool {
        self.http.node = random::one_of(&NODES);
        let start = json!({
            "lock": LOCK, "once": run.to_string(), "max_attempts": u32::MAX, "retry_failed": true,
            "lease": new_secret(), "request_id": new_secret(), "ttl_ms": TTL.as_millis(), "wait_ms": 500,
        });
        let answer = self.http.send_until_answered("/v1/start", &start).await;
        match (answer.status, answer.text("code")) {
            (200, _) => return self.attempt(run, &start["lease"], &answer).await,
            (_, "run_done") => self.world.oracle().record_run(run, Fact::Done),
            (_, "run_failed") => self.world.oracle().fail(format!("run {run} is given up")),
            _ => {}
        }
        answer.text("code") == "run_done"
    }

    async fn attempt(&mut self, run: u64, lease: &Value, grant: &Response) -> bool {
        let token = grant.number("token");
        self.world.oracle().record_run(run, Fact::Granted(token));
        if grant.local_deadline() <= now() {
            return false;
        }
        if grant.text("previous_attempt") == "unfinished" {
            self.world.reach(RareState::WaiterTakesOverRun);
        }
        let hold = Hold {
            lock: LOCK,
            mode: Mode::Exclusive,
            grant: Some((token, grant.text("lease_id").to_owned())),
            until: grant.local_deadline(),
        };
        self.world.oracle().begin_hold(self.number, hold);
        let work = if chance(0.1) {
            // The result arrives as the lease ends.
            TTL + random::millis(0..200) - Duration::from_millis(100)
        } else {
            self.habits.rest_time()
        };
        sleep(work).await;
        self.world.oracle().end_hold(self.number);
        let has_died = chance(0.05);
        !has_died && self.finish(run, lease, token, chance(0.8)).await
    }

    /// Returns whether the cluster has recorded a success.
    async fn finish(&mut self, run: u64, lease: &Value, token: u64, is_success: bool) -> bool {
        let result = if is_success { "succeeded" } else { "failed" };
        let finish = json!({"lock": LOCK, "lease": lease, "token": token, "result": result});
        if is_success {
            self.world
                .oracle()
                .record_run(run, Fact::SuccessSent(token));
        }
        let answer = self.http.send_until_answered("/v1/finish", &finish).await;
        let fact = match (answer.status, answer.text("code")) {
            // The hold has left the history, so nobody knows.
            (_, "hold_not_found") => return false,
            (200, _) if is_success => Fact::Recorded(token),
            _ => Fact::NotRecorded(token),
        };
        self.world.oracle().record_run(run, fact);
        fact == Fact::Recorded(token)
    }
}
