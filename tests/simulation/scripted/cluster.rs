//! The nodes of a script, and what can happen to them.

use std::sync::Arc;
use std::time::Duration;

use itertools::Itertools;
use lock_api::path;
use lock_service::simulated::ServeArgs;
use raft_core::NodeProgress;
use raft_core::testbed::clock::TICK;
use raft_core::testbed::clock::note;
use raft_core::testbed::faults::{links_to_peers, reversed};
use raft_core::testbed::hosts::{Disk, MACHINES, Wanted, peer_address};
use raft_core::testbed::network::{Disturbance, DisturbedLink, Host, Link};
use tokio::time::sleep;

use super::client::Client;
use super::{Value, eventually, millis, until};
use crate::redis::RedisConnection;
use crate::world::{NODES, REDIS_PORT, World, initial_settings, settings};

/// The other nodes of a cluster of three.
pub fn others(node: usize) -> [usize; 2] {
    [(node + 1) % 3, (node + 2) % 3]
}

/// What takes so many milliseconds.
#[derive(Clone, Copy)]
pub enum Slow {
    Syncs(u64),
    RoundTrips(u64),
}

/// Nodes are numbered from 0. The name of node 0 is `n0`.
pub struct Cluster {
    pub(super) world: Arc<World>,
}

impl Cluster {
    pub(super) async fn begin(world: Arc<World>, nodes: usize) -> Self {
        Self::begin_with(world, nodes, |own| own.check_invariants = Some(true)).await
    }

    /// Three nodes for a very large table. To check its invariants after each command would take hours.
    pub async fn begin_large(world: Arc<World>, max_in_flight: Option<usize>) -> Self {
        Self::begin_with(world, NODES.len(), |own| {
            own.memory_limit = Some(16 << 30);
            own.max_in_flight_proposals = max_in_flight;
        })
        .await
    }

    async fn begin_with(world: Arc<World>, nodes: usize, change: impl Fn(&mut ServeArgs)) -> Self {
        let cluster = Self { world };
        for node in 0..nodes {
            cluster.configure(node, |own| {
                *own = match nodes {
                    1 => ServeArgs {
                        alone: true,
                        ..settings(node)
                    },
                    3 => initial_settings(node),
                    _ => panic!("a script begins with one node or with three"),
                };
                change(own);
            });
        }
        cluster.restart(0..nodes).await;
        // A new cluster creates its lock table, and then stores its administrator.
        until("the cluster has its administrator", async || {
            let tokens = cluster.at(0).get(path::TOKENS).await;
            tokens.body["tokens"][0]["name"] == "admin"
        })
        .await;
        cluster.until_ready(0..nodes).await;
        cluster
    }

    /// A client of one node.
    pub fn at(&self, node: usize) -> Client {
        self.among([node])
    }

    /// A client that asks the first of these nodes, and repeats requests on one after the other.
    pub fn among(&self, nodes: impl IntoIterator<Item = usize>) -> Client {
        Client::new(self.world.clone(), nodes.into_iter().collect())
    }

    /// A new connection to the Redis port of a node. The oracle is not told of its locks.
    pub async fn redis(&self, node: usize) -> RedisConnection {
        let connection = RedisConnection::open(&self.world, "client", node);
        connection.await.unwrap()
    }

    /// Whether the node accepts connections on its Redis port.
    pub async fn is_redis_open(&self, node: usize) -> bool {
        let network = &self.world.testbed.network;
        network
            .connect(Host::Clients, Host::Node(node), REDIS_PORT)
            .await
            .is_ok()
    }

    /// The nodes that have a process, which may be paused.
    pub fn running(&self) -> Vec<usize> {
        let runs = |node: &usize| self.world.host(*node).has_process;
        (0..MACHINES).filter(runs).collect()
    }

    /// Waits for a leader.
    pub async fn leader(&self) -> usize {
        eventually("a node leads", async || self.world.testbed.leader()).await
    }

    /// Waits for a leader other than `old`.
    pub async fn leader_after(&self, old: usize) -> usize {
        let new = async || self.world.testbed.leader().filter(|leader| *leader != old);
        eventually("another node leads", new).await
    }

    /// What a node would report, even if it cannot serve. `None` unless it has started.
    pub fn progress(&self, node: usize) -> Option<NodeProgress> {
        Some(self.world.raft(node)?.status().progress)
    }

    pub async fn node_id(&self, node: usize) -> Value {
        self.at(node).view().await["answered_by"].take()
    }

    /// Changes the settings for the next start of a node.
    pub fn configure(&self, node: usize, change: impl FnOnce(&mut ServeArgs)) {
        change(&mut self.world.node(node).settings);
    }

    /// Restarts the three nodes with this election timeout.
    pub async fn set_election_timeout_ms(&self, timeout_ms: u64) {
        self.kill(NODES).await;
        for node in NODES {
            self.configure(node, |own| own.election_timeout_ms = Some(timeout_ms));
        }
        self.restart(NODES).await;
    }

    /// Adds a machine whose node will join through all others, and returns its number. The node does not run yet.
    pub fn add_machine(&self) -> usize {
        let addresses: Vec<_> = (0..MACHINES)
            .filter_map(|node| self.world.node(node).settings.listen_peer)
            .collect();
        let node = addresses.len();
        self.configure(node, |own| {
            *own = ServeArgs {
                join: Some(addresses.iter().map(ToString::to_string).collect()),
                check_invariants: Some(true),
                ..settings(node)
            };
        });
        node
    }

    /// Starts a new node as a learner, and waits until it serves.
    pub async fn add_learner(&self) -> usize {
        let node = self.add_machine();
        self.configure(node, |own| own.learner = Some(true));
        self.restart([node]).await;
        node
    }

    /// Adds a node whose settings name only the member `through`.
    pub async fn add_voter(&self, through: usize) -> usize {
        let new = self.add_machine();
        let join = vec![self.peer_address(through).to_string()];
        self.configure(new, |own| own.join = Some(join));
        self.restart([new]).await;
        self.until_voter_count(new, self.running().len()).await;
        new
    }

    /// Waits until the node `asked` shows this many voters, and no change in progress.
    pub async fn until_voter_count(&self, asked: usize, count: usize) {
        self.until_ready([asked]).await;
        until(&format!("n{asked} sees {count} voters"), async || {
            let view = self.at(asked).view().await;
            let members = view["members"].as_array().unwrap().iter();
            members.filter(|it| it["voter"] == true).count() == count && view["joint"] == false
        })
        .await;
    }

    /// The peer address that a node has unless a script changes it.
    pub fn peer_address(&self, node: usize) -> std::net::SocketAddr {
        peer_address(node)
    }

    async fn signal(&self, nodes: impl IntoIterator<Item = usize>, wanted: Wanted) {
        for node in nodes {
            note(format_args!("script: n{node} {wanted:?}"));
            self.world.host(node).wanted = wanted;
        }
        sleep(TICK).await;
    }

    /// Like SIGKILL.
    pub async fn kill(&self, nodes: impl IntoIterator<Item = usize>) {
        self.signal(nodes, Wanted::Killed).await;
    }

    /// Like SIGSTOP.
    pub async fn pause(&self, nodes: impl IntoIterator<Item = usize>) {
        self.signal(nodes, Wanted::Paused).await;
    }

    /// Lets paused nodes continue, and starts those that are down. Does not wait for them.
    pub async fn run(&self, nodes: impl IntoIterator<Item = usize>) {
        self.signal(nodes, Wanted::Running).await;
    }

    /// Like [`Self::run`], and waits until the nodes serve.
    pub async fn restart(&self, nodes: impl IntoIterator<Item = usize> + Clone) {
        self.run(nodes.clone()).await;
        self.until_ready(nodes).await;
    }

    /// Sends SIGTERM, and waits until the node has ended.
    pub async fn stop(&self, node: usize) {
        self.signal([node], Wanted::Stopped).await;
        until("the node ends", async || !self.world.host(node).has_process).await;
    }

    /// Waits until these nodes serve linearizable reads.
    pub async fn until_ready(&self, nodes: impl IntoIterator<Item = usize>) {
        for node in nodes {
            until(&format!("n{node} is ready"), async || {
                let response = self.at(node).send(path::READYZ, &Value::Null).await;
                response.is_some_and(|response| response.status == 200)
            })
            .await;
        }
    }

    /// Runs `cause`, and waits until the node has failed. Its error must have all these words.
    pub async fn assert_fails<T>(
        &self,
        node: usize,
        words: &[&str],
        cause: impl Future<Output = T>,
    ) {
        self.world.node(node).may_fail = true;
        cause.await;
        let failure = async || self.world.node(node).failure.take();
        let why = eventually(&format!("n{node} fails"), failure).await;
        self.world.node(node).may_fail = false;
        assert!(words.iter().all(|words| why.contains(words)), "{why}");
    }

    pub fn set_disk(&self, node: usize, disk: Disk) {
        note(format_args!("script: disk of n{node} {disk:?}"));
        self.world.host(node).disk = disk;
    }

    /// The node still accepts writes, but has no room to keep its log for a follower.
    pub fn set_short_of_space(&self, node: usize, is_short: bool) {
        note(format_args!(
            "script: n{node} is short of space: {is_short}"
        ));
        self.world.host(node).is_short_of_space = is_short;
    }

    /// Lets the node need this long to apply each entry.
    pub fn set_apply_time(&self, node: usize, time: Duration) {
        note(format_args!("script: n{node} applies an entry in {time:?}"));
        self.world.host(node).apply_time = time;
    }

    /// Disturbs what a node sends to its two peers, until the result is dropped.
    #[must_use]
    pub fn disturb_from(&self, node: usize, disturbance: Disturbance) -> Vec<DisturbedLink> {
        self.disturb(&links_to_peers(node), disturbance)
    }

    /// Loses the packets that clients send to a node, until the result is dropped.
    #[must_use]
    pub fn lose_requests_to(&self, node: usize) -> Vec<DisturbedLink> {
        self.disturb(&[(Host::Clients, Host::Node(node))], Disturbance::HoldsBack)
    }

    /// Delays all responses to clients, as saturated nodes do, until the result is dropped.
    #[must_use]
    pub fn delay_responses(&self, delay: Duration) -> Vec<DisturbedLink> {
        let links = NODES.map(|node| (Host::Node(node), Host::Clients));
        self.disturb(&links, Disturbance::Delays(delay))
    }

    /// Disturbs what the two peers of a node send to it, until the result is dropped.
    #[must_use]
    pub fn disturb_to(&self, node: usize, disturbance: Disturbance) -> Vec<DisturbedLink> {
        self.disturb(&reversed(&links_to_peers(node)), disturbance)
    }

    /// Disturbs both directions between two nodes, until the result is dropped.
    #[must_use]
    pub fn disturb_between(
        &self,
        [a, b]: [usize; 2],
        disturbance: Disturbance,
    ) -> Vec<DisturbedLink> {
        let (a, b) = (Host::Node(a), Host::Node(b));
        self.disturb(&[(a, b), (b, a)], disturbance)
    }

    /// Resets all connections of a node. Data in flight is lost.
    pub fn reset_connections(&self, node: usize) {
        self.world.testbed.network.reset(Host::Node(node));
    }

    /// Links stay slow until the result is dropped, and disks until they are set again.
    #[must_use]
    pub fn slow_down(&self, nodes: &[usize], slow: Slow) -> Vec<DisturbedLink> {
        match slow {
            Slow::Syncs(ms) => {
                nodes
                    .iter()
                    .for_each(|node| self.set_disk(*node, Disk::Slow(millis(ms))));
                Vec::new()
            }
            Slow::RoundTrips(ms) => {
                let pairs = self.running().into_iter().array_combinations();
                let pairs = pairs.filter(|pair| pair.iter().any(|node| nodes.contains(node)));
                let delay = Disturbance::Delays(millis(ms / 2));
                pairs
                    .flat_map(|pair| self.disturb_between(pair, delay))
                    .collect()
            }
        }
    }

    fn disturb(&self, links: &[Link], disturbance: Disturbance) -> Vec<DisturbedLink> {
        self.world.testbed.network.disturb_all(links, disturbance)
    }

    /// What the node has logged since its last start.
    pub fn log(&self, node: usize) -> String {
        self.world.node(node).log.clone()
    }

    pub async fn until_logged(&self, node: usize, words: &str) {
        let is_logged = async || self.log(node).contains(words);
        until(&format!("n{node} logs `{words}`"), is_logged).await;
    }
}
