//! One run of the random search for slow links: a follower has missed some writes, and gets them over a thin or lossy link.
//!
//! It must catch up in twice the time that a plain connection needs for these bytes. Meanwhile, no node may lose the
//! leader, or blame the MTU.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use raft_core::metrics::{APPLIED_INDEX, HAS_QUORUM, TERM};
use raft_core::testbed::clock::note;
use raft_core::testbed::network::{DisturbedLink, Host, Port};
use raft_core::testbed::random::{self, chance};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::scripted::*;
use super::world::World;

/// The largest value of a hold.
const VALUE_BYTES: usize = 4_000;
const PLAIN_PORT: Port = 9;
/// For the follower's start, the leader's next attempt to connect, and the search for the end of the follower's log.
const START_TIME: Duration = seconds(4);

#[derive(Debug)]
pub struct Plan {
    pub kbit_per_second: u64,
    pub trip_ms: u64,
    /// Of a thousand packets.
    pub lost: u32,
    /// What the follower has missed.
    pub kilobytes: usize,
    /// The writes that are sent together share a few large entries.
    pub writers: usize,
    /// Whether the follower needs a snapshot.
    pub is_purged: bool,
    /// Whether the leader has to find out where the follower's log ends.
    pub has_new_leader: bool,
    /// Whether the other follower is down, so that nothing commits until this one has caught up.
    pub is_needed: bool,
}

impl Plan {
    pub fn random() -> Self {
        Self {
            kbit_per_second: random::one_of(&[256, 256, 500, 2_000, 20_000]),
            trip_ms: random::one_of(&[0, 0, 40, 140, 300]),
            lost: random::one_of(&[0, 0, 5, 20]),
            kilobytes: random::one_of(&[300, 1_000, 2_500]),
            writers: random::one_of(&[4, 250]),
            is_purged: chance(0.3),
            has_new_leader: chance(0.3),
            is_needed: chance(0.5),
        }
    }

    fn disturb(&self, cluster: &Cluster, node: usize) -> Vec<DisturbedLink> {
        let disturbances = [
            Some(Disturbance::Carries(self.kbit_per_second)),
            Some(Disturbance::Delays(millis(self.trip_ms / 2))),
            (self.lost > 0).then_some(Disturbance::Loses(self.lost)),
        ];
        let both_ways = |it| [cluster.disturb_to(node, it), cluster.disturb_from(node, it)];
        let links = disturbances.into_iter().flatten().flat_map(both_ways);
        links.flatten().collect()
    }
}

pub async fn check_catch_up(world: Arc<World>, plan: Plan) {
    note(format_args!("{plan:?}"));
    let cluster = Cluster::begin_large(world.clone(), None).await;
    let [slow, _] = others(cluster.leader().await);
    cluster.kill([slow]).await;
    write_without(&cluster, slow, &plan).await;
    let leader = cluster.leader().await;
    let metric = async |node, name| cluster.at(node).metric(name).await;
    let (term, last) = (
        metric(leader, TERM).await,
        metric(leader, APPLIED_INDEX).await,
    );

    let _slow = plan.disturb(&cluster, slow);
    let needed = time_of_plain_transfer(&world, [leader, slow], plan.kilobytes * 1_000).await;
    let began = now();
    cluster.run([slow]).await;
    sleep(seconds(1)).await;
    let has_quorum = async |node| metric(node, HAS_QUORUM).await == Some(1.0);
    until("the follower knows its leader", async || {
        has_quorum(slow).await
    })
    .await;
    let mut write = None;
    if plan.is_needed {
        cluster
            .kill(others(slow).into_iter().filter(|it| *it != leader))
            .await;
        let client = cluster.at(leader);
        write = Some(tokio::spawn(async move { client.take("next", 1).await }));
    }

    within(START_TIME + 2 * needed, "the follower catches up", async {
        while metric(slow, APPLIED_INDEX).await < last {
            for node in [leader, slow] {
                assert!(has_quorum(node).await, "n{node} has lost the leader");
            }
            sleep(millis(250)).await;
        }
    })
    .await;
    note(format_args!(
        "caught up in {:?}; the link needs {needed:?}",
        now() - began
    ));
    if let Some(write) = write {
        within(seconds(5), "a grant", write).await.unwrap();
    }
    assert_eq!(metric(leader, TERM).await, term);
    for node in [leader, slow] {
        let log = cluster.log(node);
        for words in ["MTU", "steps down"] {
            assert!(!log.contains(words), "n{node} logs `{words}`");
        }
    }
}

async fn write_without(cluster: &Cluster, absent: usize, plan: &Plan) {
    let (up, count) = (others(absent), plan.kilobytes * 1_000 / VALUE_BYTES);
    if plan.is_purged {
        cluster.kill(up).await;
        for node in up {
            cluster.configure(node, |own| {
                (own.snapshot_after_bytes, own.keep_entries) = (Some(100_000), Some(0));
            });
        }
        cluster.restart(up).await;
    }
    let client = cluster.among(up);
    let write = async |first: usize| {
        for number in (first..count).step_by(plan.writers) {
            let request = Acquire::new(&format!("lock-{number}")).ttl_ms(3_600_000);
            client
                .granted(&request.with("value", "v".repeat(VALUE_BYTES)))
                .await;
        }
    };
    join_all((0..plan.writers).map(write)).await;
    if plan.has_new_leader {
        let old = cluster.leader().await;
        cluster.kill([old]).await;
        cluster.restart([old]).await;
    }
    sleep(seconds(2)).await;
}

async fn time_of_plain_transfer(world: &World, [from, to]: [usize; 2], bytes: usize) -> Duration {
    let (network, began) = (&world.testbed.network, now());
    let listener = network.listen(Host::Node(to), PLAIN_PORT);
    let sender = network.connect(Host::Node(from), Host::Node(to), PLAIN_PORT);
    let (mut sender, mut data) = (sender.await.unwrap(), vec![0; bytes]);
    sender.write_all(&data).await.unwrap();
    listener.accept().await.read_exact(&mut data).await.unwrap();
    now() - began
}
