//! A cloned machine: it has the data and the settings of a node, but the member's address is not routed to it. It is either
//! a new copy, or the old machine of a node that was moved by copying its disk.

use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use itertools::iproduct;
use raft_core::testbed::clock::note;
use raft_core::testbed::faults::both_ways;
use raft_core::testbed::hosts::{Wanted, peer_address};
use raft_core::testbed::network::{Disturbance, DisturbedLink, Host};
use raft_core::testbed::random::{self, chance};
use tokio::time::sleep;

use super::world::{NODES, World};

/// The machine of the clone.
pub const CLONE: usize = NODES.len();
/// Peers can only detect a clone that they see concurrently with its original, so no other fault occurs for this long.
pub const DETECTION_TIME: Duration = Duration::from_secs(8);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub fn copy_folder(from: &Path, to: &Path) {
    fs::create_dir(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let (from, to) = (entry.path(), to.join(entry.file_name()));
        if from.is_dir() {
            copy_folder(&from, &to);
        } else {
            fs::copy(from, to).unwrap();
        }
    }
}

async fn shut_down(world: &World, node: usize) {
    world.host(node).wanted = Wanted::Stopped;
    while world.host(node).has_process {
        sleep(POLL_INTERVAL).await;
    }
}

pub struct ClonedMachine {
    world: Arc<World>,
    original: usize,
}

impl ClonedMachine {
    pub fn of(world: Arc<World>, original: usize) -> Self {
        note(format_args!("n{original} is cloned to n{CLONE}"));
        let mut settings = world.node(original).settings.clone();
        let data = settings.data_dir.replace("clone".into()).unwrap();
        copy_folder(&data, Path::new("clone"));
        world.node(CLONE).settings = settings;
        world.host(CLONE).is_clone = true;
        Self { world, original }
    }

    /// Moves a node to a new address by copying its disk. The result is its old machine, which is still down.
    pub async fn left_behind_by(world: Arc<World>, moved: usize) -> Self {
        let old = Self::old_machine_of(world, moved).await;
        old.move_original().await;
        old
    }

    /// Like [`Self::left_behind_by`], but the old machine runs without a network, and returns just after the move. Its
    /// peers are still dialling it, and their connections take `connect_delay` longer than its own. Returns when it has
    /// been rejected.
    pub async fn returning_after_move(
        world: Arc<World>,
        moved: usize,
        connect_delay: Duration,
    ) -> Self {
        let old = Self::old_machine_of(world.clone(), moved).await;
        let links = NODES.map(|node| (Host::Node(node), Host::Node(CLONE)));
        let network = &world.testbed.network;
        let slow = network.disturb_all(&links, Disturbance::HoldsBackRequests);
        let outage = old.disconnect();
        world.host(CLONE).wanted = Wanted::Running;
        sleep(DETECTION_TIME + random::millis(0..3_000)).await;
        old.move_original().await;
        drop(outage);
        let connect = async move {
            sleep(connect_delay).await;
            drop(slow);
        };
        tokio::join!(connect, old.until_marked());
        old
    }

    async fn old_machine_of(world: Arc<World>, moved: usize) -> Self {
        shut_down(&world, moved).await;
        let old = Self::of(world.clone(), moved);
        // The old machine keeps its address, and exits if it reaches the new one at start-up.
        world.host(CLONE).is_clone = false;
        world.node(CLONE).may_fail = true;
        old
    }

    async fn move_original(&self) {
        let (world, moved) = (&self.world, self.original);
        let mut settings = world.node(moved).settings.clone();
        (settings.listen_peer, settings.initial_peers) = (Some(peer_address(10 + moved)), None);
        world.node(moved).log.clear();
        world.start(moved, settings);
        while !world.node(moved).log.contains("this node's new addresses") {
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn until_marked(&self) {
        while !Path::new("clone/cloned").exists() {
            sleep(POLL_INTERVAL).await;
        }
    }

    fn disconnect(&self) -> Vec<DisturbedLink> {
        let links = NODES.map(|node| (Host::Node(CLONE), Host::Node(node)));
        self.world.testbed.hold_back(&both_ways(links.into()))
    }

    /// Boots the clone without a network, so that it finds nobody at start-up. Then its network returns.
    pub async fn boot_offline(&self) {
        let _outage = self.disconnect();
        self.world.host(CLONE).wanted = Wanted::Running;
        sleep(DETECTION_TIME).await;
    }

    /// Either moves a random node and lets its old machine return, or clones the node while it runs or after a shutdown.
    /// After a shutdown, either machine boots first.
    pub async fn boot_randomly(world: Arc<World>) -> Self {
        let original = random::one_of(&NODES);
        if chance(0.25) {
            let old = Self::returning_after_move(world, original, random::millis(0..3_000)).await;
            sleep(random::millis(0..1_000)).await;
            return old;
        }
        if chance(0.4) {
            let old = Self::left_behind_by(world, original).await;
            if chance(0.5) {
                old.boot_offline().await;
            }
            old.world.host(CLONE).wanted = Wanted::Running;
            sleep(DETECTION_TIME).await;
            return old;
        }
        let mut machines = [original, CLONE];
        if chance(0.7) {
            shut_down(&world, original).await;
            machines.rotate_left(random::one_of(&[0, 1]));
        }
        let clone = Self::of(world, original);
        for machine in machines {
            sleep(random::millis_of_any_scale(1..4_000)).await;
            clone.world.host(machine).wanted = Wanted::Running;
        }
        sleep(DETECTION_TIME).await;
        clone
    }

    /// Partitions `partner` and the clone from the original and the third node, until the result is dropped.
    #[must_use]
    pub fn partition_with(&self, partner: usize) -> Vec<DisturbedLink> {
        let others = NODES.into_iter().filter(|node| *node != partner);
        let links = iproduct!([partner, CLONE].map(Host::Node), others.map(Host::Node));
        self.world.testbed.hold_back(&both_ways(links.collect()))
    }

    /// Puts each copy into a majority of its own for a while. The clone may restart meanwhile.
    pub async fn partition_randomly(&self) {
        let partner = (self.original + random::one_of(&[1, 2])) % NODES.len();
        let _partition = self.partition_with(partner);
        if chance(0.5) {
            self.world.host(CLONE).wanted = Wanted::Killed;
            sleep(random::millis(10..3_000)).await;
        }
        self.world.host(CLONE).wanted = Wanted::Running;
        sleep(random::millis(3_000..10_000)).await;
    }

    /// Routes the node's address to the clone instead of the original.
    pub fn take_address(&self) {
        self.world.host(CLONE).is_clone = false;
        self.world.host(self.original).is_clone = true;
    }
}
