//! Requests that wait for the Redis client's key, and for further locks that are free.

use std::sync::Arc;
use std::time::Duration;

use lock_api::{MAX_BATCH, path};
use raft_core::testbed::random;
use test_support::new_secret;

use super::KEY;
use super::plan::{Plan, Size};
use crate::http::HttpClient;
use crate::scripted::*;
use crate::world::{ADMIN_TOKEN, World};

/// Longer than any run.
const LONG_WAIT: Duration = seconds(3_600);

/// Returns when the leavers, and behind them the waiters, are in the queue.
pub async fn queue_up(world: &Arc<World>, cluster: &Cluster, plan: &Plan) {
    let short_wait = random::millis(20_000..40_000);
    let mut expected = 0;
    for (name, size, wait) in [
        ("leaver", plan.leavers, short_wait),
        ("waiter", plan.waiters, LONG_WAIT),
    ] {
        for number in 0..size.count {
            let name = format!("{name}/{number}");
            let body = json!({"locks": list_locks(&name, size)});
            start_waiter(world, plan, name, body, wait);
        }
        expected += size.count;
        while queue_length(cluster).await < expected {
            sleep(millis(500)).await;
        }
    }
}

/// This request gets one of the free locks as soon as its waiter is skipped.
pub fn start_latecomer(world: &Arc<World>, plan: &Plan) {
    if plan.waiters.locks > 1 {
        let numbers = (0..plan.waiters.count).rev().take(MAX_BATCH);
        let free = Value::from_iter(numbers.map(|number| format!("waiter/{number}/1")));
        let body = json!({"one_of": free});
        start_waiter(world, plan, "latecomer".to_owned(), body, LONG_WAIT);
    }
}

/// A place can be over long before an entry ends it and its waiter is told.
pub async fn check_queue(world: &World, cluster: &Cluster, plan: &Plan) {
    let (left, all) = (queue_length(cluster).await, plan.waiters.count);
    if left < all {
        let why = format!("place is lost: {left} of {all} waiters are left");
        world.oracle().fail(why);
    }
}

fn list_locks(name: &str, size: Size) -> Value {
    let free = (1..size.locks).map(|lock| format!("{name}/{lock}"));
    let names = free.chain([KEY.to_owned()]);
    names.map(|name| json!({"name": name})).collect()
}

async fn queue_length(cluster: &Cluster) -> u64 {
    let client = cluster.among(NODES);
    let lock = within(seconds(30), "a read of the queue", client.lock(KEY)).await;
    lock["queue_length"].as_u64().unwrap()
}

/// Repeats a request in the background. The only right end is the timeout of a short wait.
fn start_waiter(world: &Arc<World>, plan: &Plan, name: String, mut body: Value, wait: Duration) {
    let mut http = HttpClient::new(world.clone(), name.clone(), Some(ADMIN_TOKEN));
    http.node = random::one_of(&plan.nodes_of_waiters);
    http.time_limit = Some(plan.repeat_after);
    body["lease"] = new_secret().into();
    body["request_id"] = "r".into();
    body["wait_ms"] = json!(wait.as_millis());
    let (world, ends_at) = (world.clone(), now() + wait);
    tokio::spawn(async move {
        let answer = loop {
            match http.send(path::ACQUIRE, &body).await {
                Some(answer) if answer.is_final() => break answer,
                Some(answer) if answer.text("code") == "still_waiting" => {}
                _ => {
                    http.choose_next_node();
                    sleep(random::millis(0..100)).await;
                }
            }
        };
        if answer.status == 200 {
            let lock = &answer.body["locks"][0]["lock"];
            let what = if lock == KEY { "key" } else { "place" };
            let why = format!("{what} is lost: {name} gets {lock}");
            world.oracle().fail(why);
        } else if now() < ends_at {
            let why = format!("place is lost: {name} gets {}", answer.text("code"));
            world.oracle().fail(why);
        }
    });
}
