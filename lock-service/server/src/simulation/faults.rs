//! The faults of the simulation. Several run at the same time, each at a random node and for a random time.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use lock_api::TokenHash;
use serde_json::{Value, json};
use strum::{EnumIter, EnumString};
use tokio::time::{sleep, timeout};

use super::http::{ANSWER_TIMEOUT, HttpClient};
use super::network::{Disturbance, Host, Link};
use super::random::{self, chance};
use super::settings::{Administrator, FIELDS};
use super::system_calls::now;
use super::world::{ADMIN_TOKEN, Disk, NODES, RareState, Wanted, World, note};

/// The longest wait for the election of a new leader.
const ELECTION_LIMIT: Duration = Duration::from_secs(3);
/// The longest wait for the moment at which a fault is aimed.
const AIM_LIMIT: Duration = Duration::from_secs(1);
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
    RemoveAccessToken,
    ReplaceAccessToken,
    ForceRelease,
    /// Several administrators change one field each, at the same time.
    ChangeSettings,
    TransferLeadership,
}

impl Fault {
    /// Whether this is an administrator's request, which leaves all nodes healthy.
    pub fn is_administrative(self) -> bool {
        matches!(
            self,
            Self::RemoveAccessToken
                | Self::ReplaceAccessToken
                | Self::ForceRelease
                | Self::ChangeSettings
                | Self::TransferLeadership
        )
    }
}

pub struct Nemesis {
    world: Arc<World>,
    /// The nodes that faults choose from.
    targets: Vec<usize>,
    administrator: HttpClient,
    /// The name of the clients' access token.
    user: String,
    owners_of_fields: [Administrator; FIELDS.len()],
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

/// Returns these links, their opposite directions, or both.
fn in_any_direction(links: Vec<Link>) -> Vec<Link> {
    let back = reversed(&links);
    let both = [links.clone(), back.clone()].concat();
    random::one_of(&[links, back, both.clone(), both])
}

impl Nemesis {
    pub fn new(world: Arc<World>, targets: Vec<usize>) -> Self {
        Self {
            administrator: HttpClient::new(world.clone(), "admin".to_owned(), Some(ADMIN_TOKEN)),
            owners_of_fields: FIELDS.map(|field| Administrator::new(world.clone(), field)),
            world,
            targets,
            user: String::new(),
        }
    }

    /// Injects a fault, and returns when it is over.
    pub async fn inject(&mut self, fault: Fault) {
        let node = self.choose_node(fault).await;
        let duration = if chance(0.5) {
            random::millis(300..2_000)
        } else {
            random::millis(2_000..7_000)
        };
        let troubled = match fault {
            _ if fault.is_administrative() => vec![],
            // The leader may lose any node that is at the other end of a disturbed link.
            Fault::HoldPeerLinks
            | Fault::SlowLinks
            | Fault::SlowDisks
            | Fault::SmallMessagesOnly
            | Fault::StopBehindSlowLinks
            | Fault::PauseMajority
            | Fault::PowerCutOfAll => NODES.to_vec(),
            _ => vec![node],
        };
        note(format_args!(
            "fault begins: {fault:?} {troubled:?} {duration:?}"
        ));
        troubled
            .iter()
            .for_each(|node| self.world.judge().queue_order.begin_trouble(*node));
        self.cause(fault, node, duration).await;
        troubled
            .iter()
            .for_each(|node| self.world.judge().queue_order.end_trouble(*node));
        note(format_args!("fault ends: {fault:?} {troubled:?}"));
    }

    async fn choose_node(&self, fault: Fault) -> usize {
        // A pause at a random moment rarely holds up a release.
        if matches!(fault, Fault::Pause | Fault::PauseMajority) && chance(0.5) {
            let mut releases = self.world.redis_releases.subscribe();
            let is_coming = timeout(AIM_LIMIT, releases.changed()).await.is_ok();
            let node = *releases.borrow();
            if is_coming && self.targets.contains(&node) {
                return node;
            }
        }
        let leader = self.world.leader().filter(|leader| {
            fault == Fault::HoldRepliesToLeader || (self.targets.contains(leader) && chance(0.3))
        });
        leader.unwrap_or_else(|| random::one_of(&self.targets))
    }

    async fn cause(&mut self, fault: Fault, node: usize, duration: Duration) {
        let to_clients = vec![(Host::Node(node), Host::Clients)];
        let to_peers = links_to_peers(node);
        match fault {
            Fault::HoldPeerLinks => {
                self.disturb(in_any_direction(to_peers), Disturbance::HoldsBack, duration)
                    .await
            }
            Fault::Isolate => self.isolate(node, duration).await,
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
            Fault::SmallMessagesOnly => {
                self.disturb(
                    in_any_direction(to_peers),
                    Disturbance::PassesOnly(SMALL_MESSAGE_BYTES),
                    duration,
                )
                .await;
            }
            Fault::ResetConnections => self.world.network.reset(Host::Node(node)),
            Fault::Pause => self.signal(node, Wanted::Paused, duration).await,
            Fault::PauseMajority => {
                let second = (node + rand::random_range(1..NODES.len())) % NODES.len();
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
                self.world.node(node).disk = Disk::Hangs;
                sleep(duration).await;
                self.world.node(node).disk = Disk::Fast;
            }
            Fault::SlowDisks => {
                for node in NODES {
                    let sync = random::millis_of_any_scale(10..1_000);
                    self.world.node(node).disk = Disk::Slow(sync);
                }
                sleep(duration).await;
                for node in NODES {
                    self.world.node(node).disk = Disk::Fast;
                }
            }
            Fault::RemoveAccessToken => self.remove_access_token(duration / 10).await,
            Fault::ReplaceAccessToken => self.replace_access_token().await,
            Fault::ForceRelease => self.force_release().await,
            Fault::ChangeSettings => {
                self.check_settings().await;
                join_all(self.owners_of_fields.iter_mut().map(Administrator::change)).await;
            }
            Fault::TransferLeadership => {
                let body = json!({});
                // Any outcome will do.
                let _ = timeout(
                    ANSWER_TIMEOUT,
                    self.administrator.send("/v1/cluster/transfer", &body),
                )
                .await;
            }
        }
    }

    /// Disturbs each link for about `duration`. No two links fail or recover at exactly the same moment.
    async fn disturb(&self, links: Vec<Link>, disturbance: Disturbance, duration: Duration) {
        let spread_ms = random::one_of(&[10, 100, 1_000]);
        let disturb = async |link| {
            sleep(random::millis(0..spread_ms / 5)).await;
            note(format_args!("{link:?} {disturbance:?}"));
            let _disturbed = self.world.network.disturb(link, disturbance);
            sleep(duration + random::millis(0..spread_ms)).await;
            note(format_args!("{link:?} recovers"));
        };
        join_all(links.into_iter().map(disturb)).await;
    }

    async fn isolate(&self, node: usize, duration: Duration) {
        let outwards = links_to_peers(node);
        let _held = self.world.network.disturb_all(
            &[reversed(&outwards), outwards].concat(),
            Disturbance::HoldsBack,
        );
        sleep(duration).await;
        self.excuse_peers_of_leader(node);
    }

    async fn hold_replies(&self, node: usize) {
        let outwards = links_to_peers(node);
        let inwards = reversed(&outwards);
        let replies = self
            .world
            .network
            .disturb_all(&inwards, Disturbance::HoldsBack);
        let _requests = chance(0.7).then(|| {
            self.world
                .network
                .disturb_all(&inwards, Disturbance::HoldsBackRequests)
        });
        sleep(random::millis(0..400)).await;
        let _outwards = self
            .world
            .network
            .disturb_all(&outwards, Disturbance::HoldsBack);
        let end = now() + ELECTION_LIMIT;
        while self.world.leader() == Some(node) && now() < end {
            sleep(Duration::from_millis(10)).await;
        }
        sleep(random::millis(0..500)).await;
        drop(replies);
        sleep(random::millis(0..1_000)).await;
        self.excuse_peers_of_leader(node);
    }

    /// Call this when the links of `node` recover. If it still leads, it may lose a peer that reconnects late.
    fn excuse_peers_of_leader(&self, node: usize) {
        if self.world.leader() == Some(node) {
            for peer in NODES {
                self.world.judge().queue_order.begin_trouble(peer);
                self.world.judge().queue_order.end_trouble(peer);
            }
        }
    }

    /// Does nothing if another fault controls the process.
    async fn signal(&self, node: usize, wanted: Wanted, duration: Duration) {
        if self.world.node(node).wanted == Wanted::Running {
            self.world.node(node).wanted = wanted;
            sleep(duration).await;
            self.world.node(node).wanted = Wanted::Running;
        }
    }

    async fn cut_power(&self, node: usize, duration: Duration) {
        let outwards = [
            links_to_peers(node),
            vec![(Host::Node(node), Host::Clients)],
        ]
        .concat();
        let _silent = self.world.network.disturb_all(
            &[reversed(&outwards), outwards].concat(),
            Disturbance::HoldsBack,
        );
        self.signal(node, Wanted::Killed, duration).await;
        self.world.network.reset(Host::Node(node));
    }

    pub async fn check_settings(&mut self) {
        join_all(self.owners_of_fields.iter_mut().map(Administrator::check)).await;
    }

    /// Gives the clients an access token with a new name.
    pub async fn add_access_token(&mut self) {
        let token = random::hex();
        self.user = random::hex();
        let add = json!({"name": self.user, "sha256": TokenHash::of(&token), "role": "lock"});
        if !self.administer("/v1/tokens", add).await {
            self.world
                .judge()
                .fail("a new access token is refused".to_owned());
        }
        *self.world.token_file.lock() = token;
    }

    async fn remove_access_token(&mut self, duration: Duration) {
        self.administer("/v1/tokens/remove", json!({"name": self.user}))
            .await;
        sleep(duration).await;
        self.add_access_token().await;
    }

    async fn replace_access_token(&mut self) {
        let token = random::hex();
        let overlap_ms = random::one_of(&[0, 1_000]);
        let rotate =
            json!({"name": self.user, "sha256": TokenHash::of(&token), "overlap_ms": overlap_ms});
        self.administer("/v1/tokens/rotate", rotate).await;
        *self.world.token_file.lock() = token;
    }

    async fn force_release(&mut self) {
        let holds = self.world.judge().named_holds();
        if holds.is_empty() {
            return;
        }
        let ((lock, token, lease_id), is_now) = (random::one_of(&holds), chance(0.3));
        self.world.judge().force_release(&lease_id, is_now);
        let body = json!({"lock": lock, "token": token, "lease_id": lease_id, "now": is_now});
        if self.administer("/v1/locks/force-release", body).await {
            self.world.reach(RareState::AdministratorEndsHold);
        }
    }

    /// Returns whether the request has succeeded.
    pub async fn administer(&mut self, path: &str, body: Value) -> bool {
        self.administrator.node = random::one_of(&NODES);
        self.administrator.send_in_order(path, &body).await.status == 200
    }
}
