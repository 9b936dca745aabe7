//! Holders that renew in time: Rust clients with many leases, and a Redis client with one key.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt, stream};
use raft_core::testbed::random;

use super::KEY;
use super::plan::Plan;
use crate::scripted::*;
use crate::world::World;

const ACQUIRES_AT_ONCE: usize = 32;

/// Returns when all leases are held.
pub async fn hold_leases(world: &Arc<World>, cluster: &Cluster, plan: &Plan) {
    let clients = Vec::from_iter((0..plan.clients).map(|_| cluster.real_client()));
    let hold = async |number: u64| {
        let client = &clients[(number % plan.clients) as usize];
        let name = |lock| format!("held/{number}/{lock}");
        let first = client.lock(name(0)).ttl(plan.ttl);
        let request = (1..plan.leases.locks).fold(first, |request, lock| request.and(name(lock)));
        let (guard, world) = (request.acquire().await.unwrap(), world.clone());
        tokio::spawn(async move {
            let loss = guard.lost().await;
            let why = format!("lease is lost: {}: {loss}", guard.name());
            world.oracle().fail(why);
        });
    };
    let numbers = stream::iter(0..plan.leases.count);
    numbers.for_each_concurrent(ACQUIRES_AT_ONCE, hold).await;
}

/// Returns when the key is held.
pub async fn hold_key(world: &Arc<World>, cluster: &Cluster, plan: &Plan) {
    let (world, ttl) = (world.clone(), plan.ttl);
    let first = random::one_of(&NODES);
    let set = ["SET", KEY, "mine", "NX", "PX", &ttl.as_millis().to_string()];
    assert_eq!(cluster.redis(first).await.call(&set).await.unwrap(), "+OK");
    tokio::spawn(async move {
        for node in NODES.into_iter().cycle().skip(first) {
            if let Ok(reply) = extend_key(&world, node, ttl).await {
                let why = format!("key is lost: PEXPIRE replies {reply}");
                return world.oracle().fail(why);
            }
        }
    });
}

/// Extends the key until the connection or a command fails. Returns the reply if the key is gone.
async fn extend_key(world: &World, node: usize, ttl: Duration) -> io::Result<String> {
    let mut redis = RedisConnection::open(world, "holder", node).await?;
    let extend = ["PEXPIRE", KEY, &ttl.as_millis().to_string()];
    loop {
        let next = sleep(ttl / 3);
        match redis.call(&extend).await? {
            reply if reply == ":1" => next.await,
            reply => return Ok(reply),
        }
    }
}
