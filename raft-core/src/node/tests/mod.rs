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
use tokio::net::TcpSocket;
use tokio::time::timeout;

use super::*;
use crate::config::Start;
use crate::simulation::register::Register;
use crate::types::Member;

/// After this time, a test gives up. It promises no speed.
pub(crate) const LONG: Duration = Duration::from_secs(120);

/// So long that a busy machine causes no election. A node that stops or ends is still replaced at once.
const ELECTION_TIMEOUT: (Duration, Duration) = (Duration::from_secs(4), Duration::from_secs(8));

pub(crate) struct Group {
    folder: TempDir,
    listen: Vec<SocketAddr>,
    /// They keep other tests from the ports of stopped nodes. They do not listen, so connections are refused.
    _reservations: Vec<TcpSocket>,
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

fn reserve_port() -> TcpSocket {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    // Only now, because otherwise the kernel might choose a port that is reserved already.
    socket.set_reuseport(true).unwrap();
    socket
}

fn listen_at(reserved: SocketAddr) -> TcpListener {
    let socket = TcpSocket::new_v4().unwrap();
    socket.set_reuseport(true).unwrap();
    socket.bind(reserved).unwrap();
    socket.listen(1_024).unwrap()
}

impl Group {
    pub async fn start(size: usize) -> Self {
        Self::start_with(size, |_| {}).await
    }

    pub async fn start_with(size: usize, adjust: fn(&mut Config)) -> Self {
        let (mut group, listeners) = Self::prepare(size, adjust);
        group.start_all(listeners).await;
        group
    }

    fn prepare(size: usize, adjust: fn(&mut Config)) -> (Self, Vec<TcpListener>) {
        let reservations: Vec<_> = (0..size).map(|_| reserve_port()).collect();
        let listen: Vec<SocketAddr> = reservations
            .iter()
            .map(|socket| socket.local_addr().unwrap())
            .collect();
        let listeners = listen.iter().copied().map(listen_at).collect();
        let group = Self {
            folder: tempfile::tempdir().unwrap(),
            advertised: listen.iter().map(ToString::to_string).collect(),
            listen,
            _reservations: reservations,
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
        if self.advertised.len() > 1 {
            config.election_timeout = ELECTION_TIMEOUT;
        }
        (self.adjust)(&mut config);
        let machine = Register {
            padding_bytes: self.padding_bytes,
            restore_hangs: self.restore_hangs.clone(),
            ..Register::default()
        };
        Node::open(config, listener, machine, ()).await
    }

    pub async fn restart(&self, number: usize) -> Result<Node<Register>, StartError> {
        let listener = listen_at(self.listen[number]);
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
        let mut leader = None;
        wait_for("a node leads", || {
            leader = self.nodes.iter().position(leads);
            leader.is_some()
        })
        .await;
        leader.unwrap()
    }

    async fn read_commands(&self, number: usize) -> Vec<u64> {
        self.node(number).read_barrier(deadline()).await.unwrap();
        self.node(number).read(Register::commands)
    }
}

pub(crate) async fn wait_for(what: &str, mut holds: impl FnMut() -> bool) {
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
    let by = deadline();
    loop {
        match work().await {
            Err(StartError::InUse(_)) if Instant::now() < by => {
                tokio::time::sleep(Duration::from_millis(5)).await
            }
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
async fn leader_that_is_gone_is_replaced_without_delay() {
    // If the followers only noticed the missing heartbeats, this test would give up before the election.
    let mut group = Group::start_with(3, |config| {
        config.election_timeout = (2 * LONG, 3 * LONG);
    })
    .await;
    let leader = group.leader().await;
    group.node(leader).propose(&1, deadline()).await.unwrap();
    for number in 0..3 {
        group.read_commands(number).await;
    }
    // Drop the node instead of calling `stop`, which would transfer the leadership.
    drop(group.nodes[leader].take());
    let next = group.leader().await;
    group.node(next).propose(&2, deadline()).await.unwrap();
    assert_eq!(group.read_commands(next).await, vec![1, 2]);
}
