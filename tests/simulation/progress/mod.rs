//! One run of the random search for progress: many and large leases, on slow machines.
//!
//! While a majority commits within the times of `docs/start/ttl.md`, a holder that renews in time keeps its lease, and a
//! connected waiter keeps its place. Each client here fails the run when it sees its promise broken.

mod holders;
mod plan;
mod waiters;

use std::sync::Arc;
use std::time::Duration;

use lock_api::path;
use raft_core::testbed::clock::note;
use raft_core::testbed::random;

pub use self::plan::{Plan, Size};
use super::scripted::*;
use super::world::World;

/// The lock that a Redis client holds, and that all waiters want.
const KEY: &str = "key";
/// How long the machines are slow. This is twice as long as a lease or a place lasts without a renewal.
const SLOW_TIME: Duration = seconds(60);
/// A node whose round trips suddenly grow can look lost at first.
const SETTLE_TIME: Duration = seconds(15);
/// No correct run needs this long to get its locks and places.
const SET_UP_LIMIT: Duration = seconds(120);

pub async fn check_progress(world: Arc<World>, plan: Plan) {
    note(format_args!("{plan:?}"));
    let cluster = Cluster::begin_large(world.clone(), plan.max_in_flight()).await;
    let leader = cluster.leader().await;
    // All clients share one access token here, but each kind may use a whole quota.
    let quota = json!({"leases_max": 250_000, "queue_places_max": 250_000, "locks_max": 1_000_000});
    let administrator = cluster.at(leader);
    administrator.post(path::QUOTA, &quota).await.expect(200);

    within(SET_UP_LIMIT, "all clients hold or wait", async {
        holders::hold_key(&world, &cluster, &plan).await;
        waiters::queue_up(&world, &cluster, &plan).await;
        holders::hold_leases(&world, &cluster, &plan).await;
    })
    .await;

    let _slow = [Slow::Syncs(plan.sync_ms), Slow::RoundTrips(plan.trip_ms)]
        .map(|slow| cluster.slow_down(&plan.slow_nodes, slow));
    let meanwhile = async {
        // The waiters at a lost node may be overtaken.
        if plan.has_crash {
            sleep(random::millis(6_000..20_000)).await;
            cluster.kill([leader]).await;
        } else {
            sleep(SETTLE_TIME).await;
            waiters::start_latecomer(&world, &plan);
        }
    };
    tokio::join!(meanwhile, sleep(SLOW_TIME));
    waiters::check_queue(&world, &cluster, &plan).await;
}
