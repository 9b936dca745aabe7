//! The scenarios for state machines. Each causes load and faults, lets the nodes recover, and checks their states.

use openraft::type_config::TypeConfigExt;

use super::cluster::Cluster;
use super::virtual_time::C;
use super::world::nodes;
use crate::types::NodeId;

/// The maximum number of new leaders while messages are lost in one direction.
const MAX_LEADER_CHANGES: usize = 3;

/// The faults of a run. In every scenario, four clients propose commands, and some messages are slow or lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Scenario {
    /// Partitions, power cuts, disks that hang and snapshots, on any node.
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

    pub(super) async fn play(self, cluster: &mut Cluster, length: Length) {
        let rounds = |short, long| match length {
            Length::Short => short,
            Length::Long => long,
        };
        let clients = cluster.clients.start().await;
        if cluster.has_old_build() {
            upgrade(cluster).await;
        }
        match self {
            Self::RandomFaults => inject_random_faults(cluster, rounds(12, 20)).await,
            Self::AllNodesCrash => crash_all(cluster, rounds(6, 20)).await,
            Self::OneWayCuts => cut_one_way(cluster, rounds(1, 10)).await,
            Self::TroubledFollowers => trouble_followers(cluster, rounds(3, 30)).await,
            Self::Handovers => hand_over(cluster, rounds(4, 20)).await,
        }
        cluster.finish(clients).await;
    }
}

/// Upgrades one node at a time, with faults in between. The first node also goes back once.
async fn upgrade(cluster: &mut Cluster) {
    let mut order = nodes();
    order.rotate_left(cluster.world.number(0..3) as usize);
    let [first, second, last] = order;
    for (step, node) in [first, first, first, second, last].into_iter().enumerate() {
        inject_random_faults(cluster, 2).await;
        cluster.heal().await;
        cluster.wait_for_acknowledged(10).await;
        // Each build reads a snapshot of the other at least once.
        if step < 2 || cluster.world.chance(0.5) {
            cluster.take_snapshot(node).await;
        }
        cluster.wait_for_acknowledged(10).await;
        cluster.change_build(node).await;
    }
    cluster.raise_version();
}

async fn inject_random_faults(cluster: &mut Cluster, rounds: usize) {
    for _ in 0..rounds {
        C::sleep(cluster.world.millis(50..1_200)).await;
        let node = NodeId(cluster.world.number(1..4));
        cluster.random_fault(node).await;
    }
}

/// After each restart, the nodes must soon serve clients again.
async fn crash_all(cluster: &mut Cluster, rounds: usize) {
    for _ in 0..rounds {
        C::sleep(cluster.world.millis(0..1_000)).await;
        for node in nodes() {
            cluster.crash(node).await;
        }
        for node in nodes() {
            C::sleep(cluster.world.millis(0..300)).await;
            cluster.restart(node).await;
        }
        cluster.check_service().await;
    }
}

/// Clients must still be served soon, and the leader must not keep changing.
async fn cut_one_way(cluster: &mut Cluster, rounds: usize) {
    for _ in 0..rounds {
        cluster.wait_for_acknowledged(20).await;
        cluster.cut_one_way().await;
        let terms_before = cluster.world.state().leaders.len();
        for _ in 0..20 {
            cluster.check_service().await;
            C::sleep(cluster.world.millis(0..500)).await;
        }
        let changes = cluster.world.state().leaders.len() - terms_before;
        if changes > MAX_LEADER_CHANGES {
            let unsettled = format!("{changes} changes of leadership in one cut");
            return cluster.world.violation(unsettled);
        }
        cluster.heal().await;
    }
}

async fn trouble_followers(cluster: &mut Cluster, rounds: usize) {
    for _ in 0..rounds {
        let leader = cluster.leader().await;
        let follower = NodeId(1 + (leader.0 + cluster.world.number(0..2)) % 3);
        for _ in 0..10 {
            C::sleep(cluster.world.millis(1..400)).await;
            cluster.random_fault(follower).await;
        }
        cluster.heal().await;
    }
}

async fn hand_over(cluster: &mut Cluster, rounds: usize) {
    for _ in 0..rounds {
        cluster.wait_for_acknowledged(20).await;
        cluster.hand_over().await;
        C::sleep(cluster.world.millis(0..500)).await;
    }
}
