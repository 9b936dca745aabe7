//! What scripts are written with. A script is a test that tells the story of one fault:
//!
//! ```text
//! #[test]
//! fn lock_survives_its_leader() {
//!     script(3, async |cluster| {
//!         let leader = cluster.leader().await;
//!         let held = cluster.at(leader).granted(&Acquire::new("job")).await;
//!         cluster.kill([leader]).await;
//!         sleep(seconds(5)).await;
//!         cluster.among(others(leader)).assert_holds(&held).await;
//!     });
//! }
//! ```
//!
//! All times are virtual, so a script can assert how long something takes. It fails, too, if the oracle objects to what
//! its clients were told, or if a node fails that was not expected to.

mod client;
mod cluster;
pub mod delays;
mod disks;
mod real_client;

use std::time::Duration;

use test_support::properties::seeds;
use tokio::time::timeout;

pub use raft_core::testbed::clock::now;
pub use raft_core::testbed::hosts::{Disk, NODES};
pub use raft_core::testbed::network::Disturbance;
pub use serde_json::{Value, json};
pub use test_support::{Acquire, Load, holder};
pub use tokio::time::sleep;

pub use self::client::{Client, Grant};
pub use self::cluster::{Cluster, Slow, others};
use super::campaign::test_seeds;
pub use super::http::Response;
pub use super::redis::{OBTAIN, RELEASE, RedisConnection};
pub use super::system_calls::set_date_back;

/// With how many seeds each script runs. They vary latencies, elections and ids.
const CASES: u32 = 1;
/// How long [`until`] waits.
const PATIENCE: Duration = seconds(30);
/// No script needs this much time.
const TIME_LIMIT: Duration = seconds(600);

pub const fn seconds(count: u64) -> Duration {
    Duration::from_secs(count)
}

pub const fn millis(count: u64) -> Duration {
    Duration::from_millis(count)
}

/// Runs `story` on a new cluster of one or three nodes, which are ready and have the default settings.
pub fn script(nodes: usize, story: impl AsyncFnOnce(&Cluster) + Send + 'static) {
    script_with_seeds(seeds(CASES), nodes, story);
}

pub fn script_with_seeds(
    seeds: impl Iterator<Item = u64>,
    nodes: usize,
    story: impl AsyncFnOnce(&Cluster) + Send + 'static,
) {
    test_seeds(seeds, async move |world| {
        let cluster = Cluster::begin(world, nodes).await;
        within(TIME_LIMIT, "the script ends", story(&cluster)).await;
    });
}

/// Asserts that `work` ends in time.
pub async fn within<T>(limit: Duration, what: &str, work: impl Future<Output = T>) -> T {
    let result = timeout(limit, work).await;
    result.unwrap_or_else(|_| panic!("not within {limit:?}: {what}"))
}

/// Calls `probe` until it returns `Some`.
pub async fn eventually<T>(what: &str, mut probe: impl AsyncFnMut() -> Option<T>) -> T {
    let asking = async {
        loop {
            if let Some(answer) = probe().await {
                return answer;
            }
            sleep(millis(20)).await;
        }
    };
    within(PATIENCE, what, asking).await
}

/// Calls `holds` until it returns true.
pub async fn until(what: &str, mut holds: impl AsyncFnMut() -> bool) {
    eventually(what, async || holds().await.then_some(())).await;
}
