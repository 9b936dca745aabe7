//! A client that asks one node again and again whether fencing tokens are current.

use std::sync::Arc;

use raft_core::testbed::random;
use serde_json::Value;
use tokio::time::{sleep, timeout};

use super::http::HttpClient;
use super::lock_client::LOCKS;
use super::world::{ADMIN_TOKEN, RareState, World};

pub async fn read_fences(world: Arc<World>, node: usize) {
    let mut http = HttpClient::new(world.clone(), format!("reader{node}"), Some(ADMIN_TOKEN));
    http.node = node;
    let mut asked = LOCKS.map(|_| None);
    loop {
        sleep(random::millis(1..100)).await;
        let which = rand::random_range(0..LOCKS.len());
        let (lock, before) = (LOCKS[which], world.oracle().knowledge());
        // Ask for the newest fencing token, or for the one of last time, which may be superseded now.
        if asked[which].is_none() || random::chance(0.5) {
            asked[which] = before.newest_token(lock);
        }
        let Some(token) = asked[which] else {
            continue;
        };
        if world.is_deposed_leader(node) {
            world.reach(RareState::ReadWaitsAtDeposedLeader);
        } else if random::chance(0.85) {
            // Reads at other nodes are far less likely to be wrong, and would take much of the time of a run.
            continue;
        }
        let path = format!("/v1/fence?lock={lock}&token={token}");
        let read = timeout(random::millis(100..1_000), http.send(&path, &Value::Null));
        if let Ok(Some(response)) = read.await
            && response.body["verdict"].is_string()
        {
            world.oracle().record_success(format!("n{node}"));
            let (verdict, position) = (
                response.text("verdict"),
                response.position("position").unwrap(),
            );
            world
                .oracle()
                .check_fence(&before, lock, token, verdict, position);
        }
    }
}
