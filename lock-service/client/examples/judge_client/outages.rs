//! Runs the workloads of `tests/clients/test-clients outages`: many concurrent calls through one client, while nodes fail. An
//! error does not end a workload. The answer reports the number of errors and the duration of the longest call.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::join_all;
use lock_client::{BootTime, Client, Error, LockGuard, LockRequest};
use parking_lot::Mutex;
use serde::Deserialize;
use serde_json::{Value, json};

/// No test runs this long, so this wait is like a wait without a timeout.
const NO_TIMEOUT: Duration = Duration::from_secs(3_600);
/// After an error, a worker does not try again at once.
const PAUSE: Duration = Duration::from_millis(10);
const MAX_MESSAGES: usize = 5;

/// `{"f":"tasks"}`: workers that take and release locks.
#[derive(Deserialize)]
pub struct Tasks {
    workers: usize,
    locks: usize,
    prefix: String,
    ms: u64,
}

/// `{"f":"take"}`: locks to take and keep.
#[derive(Deserialize)]
pub struct Take {
    count: usize,
    prefix: String,
    #[serde(default)]
    and: Vec<String>,
    ttl_ms: u64,
    timeout_ms: Option<u64>,
}

#[derive(Default)]
struct Calls {
    count: u64,
    errors: u64,
    longest: Duration,
    messages: BTreeSet<String>,
}

impl Calls {
    fn count<T>(&mut self, result: Result<T, Error>, time: Duration) -> Option<T> {
        self.count += 1;
        self.longest = self.longest.max(time);
        result
            .inspect_err(|error| {
                self.errors += 1;
                if self.messages.len() < MAX_MESSAGES {
                    self.messages.insert(error.to_string());
                }
            })
            .ok()
    }

    fn answer(&self) -> Value {
        json!({
            "calls": self.count,
            "errors": self.errors,
            "longest_ms": milliseconds(self.longest),
            "messages": self.messages,
        })
    }
}

fn milliseconds(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

async fn timed<T>(call: impl Future<Output = T>) -> (T, Duration) {
    let begin = BootTime::now();
    let result = call.await;
    (result, BootTime::now().saturating_since(begin))
}

/// Runs workers that acquire and release locks until the time is over. If there are more workers than locks, they wait
/// for each other. Then this function measures the time between two grants of a lock, not the time of an acquire.
pub async fn run_tasks(client: Client, tasks: Tasks) -> Value {
    let begin = BootTime::now();
    let until = begin + Duration::from_millis(tasks.ms);
    let calls = Mutex::new(Calls::default());
    let last_grants = Mutex::new(vec![begin; tasks.locks]);
    let longest_gap = Mutex::new(Duration::ZERO);
    let compete = tasks.locks < tasks.workers;
    let workers = (0..tasks.workers).map(async |worker| {
        let number = worker % tasks.locks;
        let name = format!("{}{number}", tasks.prefix);
        while !until.is_reached() {
            let acquire = client.lock(&name).wait(NO_TIMEOUT).acquire();
            let (taken, time) = timed(acquire).await;
            let time = if compete { Duration::ZERO } else { time };
            let Some(guard) = calls.lock().count(taken, time) else {
                tokio::time::sleep(PAUSE).await;
                continue;
            };
            let now = BootTime::now();
            let last = std::mem::replace(&mut last_grants.lock()[number], now);
            {
                let mut longest = longest_gap.lock();
                *longest = longest.max(now.saturating_since(last));
            }
            let (released, time) = timed(guard.release()).await;
            calls.lock().count(released, time);
        }
    });
    join_all(workers).await;
    let mut answer = calls.lock().answer();
    if compete {
        answer["longest_gap_ms"] = json!(milliseconds(*longest_gap.lock()));
    }
    answer
}

/// Acquires locks concurrently. Returns the guards, and the answer for the test.
pub async fn take(client: &Client, take: &Take) -> (Vec<LockGuard>, Value) {
    let requests = (0..take.count).map(|number| {
        let request = client
            .lock(format!("{}{number}", take.prefix))
            .ttl(Duration::from_millis(take.ttl_ms));
        let request = take.and.iter().fold(request, LockRequest::and);
        let wait = take.timeout_ms.map_or(NO_TIMEOUT, Duration::from_millis);
        timed(request.wait(wait).acquire())
    });
    let mut calls = Calls::default();
    let mut taken = Vec::new();
    for (guard, time) in join_all(requests).await {
        taken.extend(calls.count(guard, time));
    }
    (taken, calls.answer())
}

pub async fn give_back(taken: Vec<LockGuard>) -> Value {
    let releases = taken.into_iter().map(|guard| timed(guard.release()));
    let mut calls = Calls::default();
    for (released, time) in join_all(releases).await {
        calls.count(released, time);
    }
    calls.answer()
}
