//! Tests groups of real nodes in one process, with real sockets and RocksDB.

mod divergence;
mod failures;
mod json;
mod snapshots;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::atomic::AtomicBool;
use std::time::Instant;

use futures::future::join_all;
use tempfile::TempDir;
use tokio::time::timeout;

use super::*;
use crate::config::Start;
use crate::simulation::register::Register;
use crate::types::Member;

const LONG: Duration = Duration::from_secs(60);

pub(crate) struct Group {
    folder: TempDir,
    listen: Vec<SocketAddr>,
    /// The addresses that the nodes know of each other.
    advertised: Vec<String>,
    adjust: fn(&mut Config),
    padding_bytes: usize,
    restore_hangs: Arc<AtomicBool>,
    nodes: Vec<Option<Node<Register>>>,
}

pub(crate) fn deadline() -> Instant {
    Instant::now() + LONG
}

impl Group {
    pub async fn start(size: usize) -> Self {
        Self::start_with(size, |_| {}).await
    }

    pub async fn start_with(size: usize, adjust: fn(&mut Config)) -> Self {
        let (mut group, listeners) = Self::prepare(size, adjust).await;
        group.start_all(listeners).await;
        group
    }

    async fn prepare(size: usize, adjust: fn(&mut Config)) -> (Self, Vec<TcpListener>) {
        let mut listeners = Vec::new();
        for _ in 0..size {
            listeners.push(TcpListener::bind("127.0.0.1:0").await.unwrap());
        }
        let listen: Vec<SocketAddr> = listeners
            .iter()
            .map(|listener| listener.local_addr().unwrap())
            .collect();
        let group = Self {
            folder: tempfile::tempdir().unwrap(),
            advertised: listen.iter().map(ToString::to_string).collect(),
            listen,
            adjust,
            padding_bytes: 0,
            restore_hangs: Arc::default(),
            nodes: Vec::new(),
        };
        (group, listeners)
    }

    async fn start_all(&mut self, listeners: Vec<TcpListener>) {
        let starting = listeners.into_iter().enumerate();
        let starting =
            join_all(starting.map(|(number, listener)| self.start_node(number, listener)));
        let started = timeout(LONG, starting)
            .await
            .expect("the group is bootstrapped in time");
        self.nodes = started
            .into_iter()
            .map(|node| Some(node.unwrap()))
            .collect();
    }

    async fn start_node(
        &self,
        number: usize,
        listener: TcpListener,
    ) -> Result<Node<Register>, StartError> {
        let member = Member::new(format!("n{number}"), &self.advertised[number]);
        let start = match self.advertised.len() {
            1 => Start::Alone,
            _ => Start::InitialPeers(self.advertised.clone()),
        };
        let mut config = Config::new(self.folder(number), member, start);
        (self.adjust)(&mut config);
        let machine = Register {
            padding_bytes: self.padding_bytes,
            restore_hangs: self.restore_hangs.clone(),
            ..Register::default()
        };
        Node::open(config, listener, machine, ()).await
    }

    pub async fn restart(&self, number: usize) -> Result<Node<Register>, StartError> {
        let listener = TcpListener::bind(self.listen[number]).await.unwrap();
        let starting = self.start_node(number, listener);
        timeout(LONG, starting)
            .await
            .expect("the node starts in time")
    }

    pub fn folder(&self, number: usize) -> PathBuf {
        self.folder.path().join(format!("n{number}"))
    }

    pub fn node(&self, number: usize) -> &Node<Register> {
        self.nodes[number].as_ref().unwrap()
    }

    pub async fn stop(&mut self, number: usize) {
        self.nodes[number].take().unwrap().stop().await.unwrap();
    }

    async fn leader(&self) -> usize {
        let leads = |node: &Option<Node<_>>| node.as_ref().is_some_and(|node| node.is_leader());
        let by = deadline();
        loop {
            if let Some(leader) = self.nodes.iter().position(leads) {
                return leader;
            }
            assert!(Instant::now() < by, "no leader in time");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    async fn read_commands(&self, number: usize) -> Vec<u64> {
        self.node(number).read_barrier(deadline()).await.unwrap();
        self.node(number).read(Register::commands)
    }
}

async fn wait_for(what: &str, mut holds: impl FnMut() -> bool) {
    let by = deadline();
    while !holds() {
        assert!(Instant::now() < by, "not in time: {what}");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

/// Repeats `work` until the tasks of a stopped node have released its directory.
pub(crate) async fn retry_while_in_use<T>(
    mut work: impl AsyncFnMut() -> Result<T, StartError>,
) -> Result<T, StartError> {
    loop {
        match work().await {
            Err(StartError::InUse(_)) => tokio::time::sleep(Duration::from_millis(5)).await,
            other => return other,
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn propose_fails_if_the_leader_is_full() {
    let mut group = Group::start_with(3, |config| config.max_in_flight_proposals = 4).await;
    let leader = group.leader().await;
    let follower = (leader + 1) % 3;
    group.node(follower).propose(&1, deadline()).await.unwrap();
    let taken = group.node(leader).router.admission.clone();
    let mut held = Vec::new();
    wait_for("the first proposal's share is free too", || {
        held.extend(std::iter::from_fn(|| taken.admit(Priority::Critical, 8)));
        held.len() == 4
    })
    .await;
    let refused = group.node(follower).propose(&2, deadline()).await;
    assert_eq!(refused, Err(ProposeError::Overloaded));
    drop(held);
    group.node(follower).propose(&3, deadline()).await.unwrap();
    group.stop(leader).await;
    assert_eq!(group.read_commands(follower).await, vec![1, 3]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replace_if_gone_elects_a_leader_without_delay() {
    let mut group = Group::start_with(3, |config| {
        config.election_timeout = (Duration::from_secs(3), Duration::from_secs(6));
    })
    .await;
    let leader = group.leader().await;
    group.node(leader).propose(&1, deadline()).await.unwrap();
    for number in 0..3 {
        group.read_commands(number).await;
    }
    // Drop the node instead of calling `stop`, which would transfer the leadership.
    drop(group.nodes[leader].take());
    let ended = Instant::now();
    let next = group.leader().await;
    // If the followers only noticed the missing heartbeats, the election would take the sum of both timeouts.
    assert!(ended.elapsed() < Duration::from_secs(8));
    group.node(next).propose(&2, deadline()).await.unwrap();
    assert_eq!(group.read_commands(next).await, vec![1, 2]);
}
