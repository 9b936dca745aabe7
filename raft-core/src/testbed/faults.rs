//! The faults that the testbed can inject into a cluster of three nodes. Several can run at the same time.

use std::time::Duration;

use futures::future::join_all;
use strum::{EnumIter, EnumString};
use tokio::time::sleep;

use super::clock::{note, now};
use super::hosts::{Disk, NODES, Testbed, Wanted};
use super::network::{Disturbance, DisturbedLink, Host, Link};
use super::random::{self, chance};

/// The longest wait for the election of a new leader.
const ELECTION_LIMIT: Duration = Duration::from_secs(3);
/// The largest write that passes [`Fault::SmallMessagesOnly`]. Heartbeats are smaller.
const SMALL_MESSAGE_BYTES: usize = 150;

#[derive(Clone, Copy, Debug, EnumIter, EnumString, PartialEq, Eq)]
#[strum(serialize_all = "kebab-case")]
pub enum Fault {
    /// Holds back what a node exchanges with its peers. Each direction of each link begins and ends by itself.
    HoldPeerLinks,
    /// Holds back all that a node exchanges with its peers.
    Isolate,
    /// Holds back what the leader receives, and then what it sends, until another node leads. Then the old replies
    /// arrive, connection by connection.
    HoldRepliesToLeader,
    /// Holds back what a node exchanges with clients, so requests arrive after their clients have given up.
    HoldClientLinks,
    SlowLinks,
    /// The links between a node and its peers carry 256 kbit/s to 8 Mbit/s.
    ThinLinks,
    /// The links between a node and its peers lose up to 5% of the packets.
    LossyLinks,
    SmallMessagesOnly,
    ResetConnections,
    Pause,
    /// Pauses a node, and for a part of that time a second one.
    PauseMajority,
    Kill,
    /// Like `Kill`, but nobody learns of it until the machine is back.
    PowerCut,
    PowerCutOfAll,
    Stop,
    StopBehindSlowLinks,
    HangingDisk,
    /// The syncs of each node take up to a second.
    SlowDisks,
    /// A node stores entries as fast as ever, but needs up to half a second to apply each.
    SlowApplying,
}

/// The links from `node` to its peers.
pub fn links_to_peers(node: usize) -> Vec<Link> {
    NODES
        .into_iter()
        .filter(|peer| *peer != node)
        .map(|peer| (Host::Node(node), Host::Node(peer)))
        .collect()
}

pub fn reversed(links: &[Link]) -> Vec<Link> {
    links.iter().map(|(from, to)| (*to, *from)).collect()
}

pub fn both_ways(links: Vec<Link>) -> Vec<Link> {
    [reversed(&links), links].concat()
}

/// Returns these links, their opposite directions, or both.
fn in_any_direction(links: Vec<Link>) -> Vec<Link> {
    let (back, both) = (reversed(&links), both_ways(links.clone()));
    random::one_of(&[links, back, both.clone(), both])
}

impl Testbed {
    /// Injects a fault for about `duration`, and returns when it is over.
    pub async fn inject(&self, fault: Fault, node: usize, duration: Duration) {
        note(format_args!(
            "fault begins: {fault:?} at n{node}, {duration:?}"
        ));
        self.cause(fault, node, duration).await;
        note(format_args!("fault ends: {fault:?} at n{node}"));
    }

    /// Holds back what is sent on these links, until the result is dropped.
    #[must_use]
    pub fn hold_back(&self, links: &[Link]) -> Vec<DisturbedLink> {
        self.network.disturb_all(links, Disturbance::HoldsBack)
    }

    async fn cause(&self, fault: Fault, node: usize, duration: Duration) {
        let to_clients = vec![(Host::Node(node), Host::Clients)];
        let to_peers = links_to_peers(node);
        match fault {
            Fault::HoldPeerLinks => {
                self.disturb(in_any_direction(to_peers), Disturbance::HoldsBack, duration)
                    .await
            }
            Fault::Isolate => {
                let _held = self.hold_back(&both_ways(to_peers));
                sleep(duration).await;
            }
            Fault::HoldRepliesToLeader => self.hold_replies(node).await,
            Fault::HoldClientLinks => {
                self.disturb(
                    in_any_direction(to_clients),
                    Disturbance::HoldsBack,
                    duration,
                )
                .await
            }
            Fault::SlowLinks => {
                let links = in_any_direction(random::one_of(&[to_clients, to_peers]));
                let delay = Disturbance::Delays(random::millis_of_any_scale(10..800));
                self.disturb(links, delay, duration).await;
            }
            Fault::ThinLinks => {
                let thin = Disturbance::Carries(random::one_of(&[256, 1_000, 8_000]));
                self.disturb(in_any_direction(to_peers), thin, duration)
                    .await;
            }
            Fault::LossyLinks => {
                let lossy = Disturbance::Loses(random::one_of(&[5, 20, 50]));
                self.disturb(in_any_direction(to_peers), lossy, duration)
                    .await;
            }
            Fault::SmallMessagesOnly => {
                self.disturb(
                    in_any_direction(to_peers),
                    Disturbance::PassesOnly(SMALL_MESSAGE_BYTES),
                    duration,
                )
                .await;
            }
            Fault::ResetConnections => self.network.reset(Host::Node(node)),
            Fault::Pause => self.signal(node, Wanted::Paused, duration).await,
            Fault::PauseMajority => {
                let second = (node + random::one_of(&[1, 2])) % NODES.len();
                tokio::join!(
                    self.signal(node, Wanted::Paused, duration),
                    self.signal(second, Wanted::Paused, duration / 2)
                );
            }
            Fault::Kill => self.signal(node, Wanted::Killed, duration).await,
            Fault::PowerCut => self.cut_power(node, duration).await,
            Fault::PowerCutOfAll => {
                drop(join_all(NODES.map(|node| self.cut_power(node, duration / 4))).await)
            }
            Fault::Stop => self.signal(node, Wanted::Stopped, duration).await,
            Fault::StopBehindSlowLinks => {
                let delay = Disturbance::Delays(random::millis(300..5_000));
                let stop = async {
                    sleep(random::millis(0..300)).await;
                    self.signal(node, Wanted::Stopped, duration).await;
                };
                tokio::join!(self.disturb(to_peers, delay, duration), stop);
            }
            Fault::HangingDisk => {
                self.host(node).disk = Disk::Hangs;
                sleep(duration).await;
                self.host(node).disk = Disk::Fast;
            }
            Fault::SlowApplying => {
                self.host(node).apply_time = random::millis_of_any_scale(20..500);
                sleep(duration).await;
                self.host(node).apply_time = Duration::ZERO;
            }
            Fault::SlowDisks => {
                for node in NODES {
                    let sync = random::millis_of_any_scale(10..1_000);
                    self.host(node).disk = Disk::Slow(sync);
                }
                sleep(duration).await;
                for node in NODES {
                    self.host(node).disk = Disk::Fast;
                }
            }
        }
    }

    /// Disturbs each link for about `duration`. No two links fail or recover at exactly the same moment.
    async fn disturb(&self, links: Vec<Link>, disturbance: Disturbance, duration: Duration) {
        let spread_ms = random::one_of(&[10, 100, 1_000]);
        let disturb = async |link| {
            sleep(random::millis(0..spread_ms / 5)).await;
            note(format_args!("{link:?} {disturbance:?}"));
            let _disturbed = self.network.disturb(link, disturbance);
            sleep(duration + random::millis(0..spread_ms)).await;
            note(format_args!("{link:?} recovers"));
        };
        join_all(links.into_iter().map(disturb)).await;
    }

    async fn hold_replies(&self, node: usize) {
        let outwards = links_to_peers(node);
        let inwards = reversed(&outwards);
        let replies = self.hold_back(&inwards);
        let _requests = chance(0.7).then(|| {
            self.network
                .disturb_all(&inwards, Disturbance::HoldsBackRequests)
        });
        sleep(random::millis(0..400)).await;
        let _outwards = self.hold_back(&outwards);
        let end = now() + ELECTION_LIMIT;
        while self.leader() == Some(node) && now() < end {
            sleep(Duration::from_millis(10)).await;
        }
        sleep(random::millis(0..500)).await;
        drop(replies);
        sleep(random::millis(0..1_000)).await;
    }

    /// Does nothing if another fault controls the process.
    async fn signal(&self, node: usize, wanted: Wanted, duration: Duration) {
        if self.host(node).wanted == Wanted::Running {
            self.host(node).wanted = wanted;
            sleep(duration).await;
            self.host(node).wanted = Wanted::Running;
        }
    }

    async fn cut_power(&self, node: usize, duration: Duration) {
        let mut outwards = links_to_peers(node);
        outwards.push((Host::Node(node), Host::Clients));
        let _silent = self.hold_back(&both_ways(outwards));
        self.signal(node, Wanted::Killed, duration).await;
        self.network.reset(Host::Node(node));
    }
}
