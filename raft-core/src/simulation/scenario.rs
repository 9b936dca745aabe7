//! The scenarios for state machines. Each causes load and faults, lets the nodes recover, and checks their states.

use std::cell::Cell;

use futures::future::join_all;
use strum::IntoEnumIterator;
use tokio::time::sleep;

use super::cluster::{Cluster, PROPOSE_LIMIT};
use crate::testbed::faults::{Fault, links_to_peers, reversed};
use crate::testbed::hosts::NODES;
use crate::testbed::random;

const CLIENTS: usize = 4;
/// The maximum number of new leaders while messages are lost in one direction.
const MAX_LEADER_CHANGES: usize = 3;

/// The faults of a run. In every scenario, four clients propose commands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Scenario {
    /// Partitions, slow links, pauses, power cuts, disks that hang and snapshots, on any node.
    RandomFaults,
    /// All nodes lose power, again and again. They start from their snapshots and logs.
    AllNodesCrash,
    /// Messages to or from the leader are lost in one direction.
    OneWayCuts,
    /// One follower at a time has many faults, so that it needs snapshots to catch up.
    TroubledFollowers,
    /// The leader commits the command of [`before_handover`](crate::StateMachine::before_handover), and transfers its
    /// leadership.
    Handovers,
}

/// Short runs find the mistakes of a machine, and are quick without optimisation. Long runs reach rare states of Raft.
#[derive(Clone, Copy)]
pub(super) enum Length {
    Short,
    Long,
}

impl Scenario {
    /// Every scenario.
    pub const ALL: &[Self] = &[
        Self::RandomFaults,
        Self::AllNodesCrash,
        Self::OneWayCuts,
        Self::TroubledFollowers,
        Self::Handovers,
    ];

    pub(super) async fn play(self, cluster: &Cluster, length: Length) {
        let rounds = |short, long| match length {
            Length::Short => short,
            Length::Long => long,
        };
        let is_over = Cell::new(false);
        let faults = async {
            if cluster.has_old_build() {
                upgrade(cluster).await;
            }
            match self {
                Self::RandomFaults => inject_random_faults(cluster, rounds(5, 15)).await,
                Self::AllNodesCrash => crash_all(cluster, rounds(4, 20)).await,
                Self::OneWayCuts => cut_one_way(cluster, rounds(1, 10)).await,
                Self::TroubledFollowers => trouble_followers(cluster, rounds(1, 4)).await,
                Self::Handovers => hand_over(cluster, rounds(4, 20)).await,
            }
            is_over.set(true);
        };
        let clients = join_all((0..CLIENTS).map(|_| run_client(cluster, &is_over)));
        tokio::join!(faults, clients);
        cluster.check().await;
    }
}

/// Proposes commands one after the other, each at a random node. After a failure, uses the next node instead.
async fn run_client(cluster: &Cluster, is_over: &Cell<bool>) {
    let mut next = None;
    while !is_over.get() {
        sleep(random::millis(1..30)).await;
        let node = next.unwrap_or_else(|| random::one_of(&NODES));
        let result = cluster.propose(node, PROPOSE_LIMIT).await;
        next = result.is_err().then_some((node + 1) % NODES.len());
    }
}

/// Upgrades one node at a time, with faults in between. The first node also goes back once.
async fn upgrade(cluster: &Cluster) {
    let mut order = NODES;
    order.rotate_left(random::one_of(&NODES));
    let [first, second, last] = order;
    for (step, node) in [first, first, first, second, last].into_iter().enumerate() {
        inject_any_fault(cluster, random::one_of(&NODES)).await;
        cluster.wait_for_acknowledged(10).await;
        // Each build reads a snapshot of the other at least once.
        if step < 2 || random::chance(0.5) {
            cluster.take_snapshot(node).await;
        }
        cluster.wait_for_acknowledged(10).await;
        cluster.change_build(node).await;
    }
    cluster.raise_version();
}

async fn inject_any_fault(cluster: &Cluster, node: usize) {
    // These clients have no connections.
    let faults: Vec<Fault> = Fault::iter()
        .filter(|fault| *fault != Fault::HoldClientLinks)
        .collect();
    let (fault, duration) = (random::one_of(&faults), random::millis(50..1_500));
    cluster.testbed.inject(fault, node, duration).await;
}

async fn inject_random_faults(cluster: &Cluster, rounds: usize) {
    for _ in 0..rounds {
        cluster.wait_for_acknowledged(30).await;
        if random::chance(0.3) {
            cluster.take_snapshot(random::one_of(&NODES)).await;
        }
        let inject = async || {
            sleep(random::millis(0..300)).await;
            inject_any_fault(cluster, random::one_of(&NODES)).await;
        };
        tokio::join!(inject(), inject());
    }
}

/// After each restart, the nodes must soon serve clients again.
async fn crash_all(cluster: &Cluster, rounds: usize) {
    for _ in 0..rounds {
        sleep(random::millis(0..1_000)).await;
        let cut_power = |node| {
            let down = random::millis(2..300);
            cluster.testbed.inject(Fault::PowerCut, node, down)
        };
        join_all(NODES.map(cut_power)).await;
        cluster.check_service().await;
    }
}

/// Clients must still be served soon, and the leader must not keep changing.
async fn cut_one_way(cluster: &Cluster, rounds: usize) {
    for _ in 0..rounds {
        cluster.wait_for_acknowledged(20).await;
        let mut links = links_to_peers(cluster.leader().await);
        links.truncate(random::one_of(&[1, 2]));
        let links = random::one_of(&[reversed(&links), links]);
        let _cut = cluster.testbed.hold_back(&links);
        let terms_before = cluster.world.state().leaders.len();
        for _ in 0..10 {
            cluster.check_service().await;
            sleep(random::millis(0..500)).await;
        }
        let changes = cluster.world.state().leaders.len() - terms_before;
        if changes > MAX_LEADER_CHANGES {
            let unsettled = format!("{changes} changes of leadership in one cut");
            return cluster.world.violation(unsettled);
        }
    }
}

/// Each further round is long, because a leader purges nothing for ten seconds after it has sent a snapshot.
async fn trouble_followers(cluster: &Cluster, rounds: usize) {
    for _ in 0..rounds {
        cluster.wait_for_acknowledged(20).await;
        let leader = cluster.leader().await;
        let follower = (leader + random::one_of(&[1, 2])) % NODES.len();
        cluster.kill(follower).await;
        cluster.purge_what_is_missed(leader).await;
        cluster.start_all().await;
        for _ in 0..3 {
            sleep(random::millis(0..500)).await;
            inject_any_fault(cluster, follower).await;
        }
    }
}

async fn hand_over(cluster: &Cluster, rounds: usize) {
    for _ in 0..rounds {
        cluster.wait_for_acknowledged(20).await;
        cluster.hand_over().await;
        sleep(random::millis(0..500)).await;
    }
}
