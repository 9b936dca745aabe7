//! The machines on which nodes run, and the loop that lets the clients, the nodes and the network take turns.
//!
//! A node starts as in production. Its sockets, its signals and the timing of its disk and of its state machine are
//! simulated. Its files are real.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::ops::Deref;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::future::{BoxFuture, LocalBoxFuture};
use parking_lot::{Mutex, MutexGuard};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::clock::{TICK, advance_clock, note};
use super::network::{Host, Network, PEER_PORT, Port, SocketListener};
use super::process::Process;
use super::random;
use crate::config::{Config, SyncPolicy};
use crate::failure::StartError;
use crate::machine::{Stamper, StateMachine};
use crate::node::{Node, RaftNode};
use crate::simulated_host::{SimulatedHost, Socket, run_on};

/// The nodes with which a cluster begins, unless a test chooses others.
pub const NODES: [usize; 3] = [0, 1, 2];
/// How many nodes a run can have, with those that join.
pub const MACHINES: usize = 8;

/// These addresses are reserved for documentation, and are only names here.
pub fn peer_address(node: usize) -> SocketAddr {
    SocketAddr::from(([192, 0, 2, node as u8 + 1], PEER_PORT))
}

/// What the process of a node shall do.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Wanted {
    Running,
    Paused,
    Stopped,
    /// The process loses the writes that wait for its disk, as in a power cut.
    #[default]
    Killed,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Disk {
    #[default]
    Fast,
    /// Each sync takes this long.
    Slow(Duration),
    Hangs,
}

#[derive(Default)]
pub struct HostState {
    pub wanted: Wanted,
    pub disk: Disk,
    /// How long the state machine needs for each entry, after the node has replayed its log.
    pub apply_time: Duration,
    /// Whether the disk has no room for more of the log than the node itself needs.
    pub is_short_of_space: bool,
    pub has_process: bool,
    /// Whether the address in its settings is routed to another machine, so that it only has outgoing connections.
    pub is_clone: bool,
    /// The peer address of the last process.
    address: Option<SocketAddr>,
    raft: Option<Weak<dyn Deref<Target = RaftNode> + Send + Sync>>,
}

/// What the nodes, the clients and the faults of one run share.
#[derive(Default)]
pub struct Testbed {
    pub network: Network,
    hosts: [Mutex<HostState>; MACHINES],
}

/// What a host runs.
pub struct Program {
    pub peer_address: SocketAddr,
    /// The process ends with it.
    pub main: LocalBoxFuture<'static, ()>,
    pub around_turn: AroundTurn,
}

/// Gets each turn of a process, and must call it. It can set what the process has for itself, such as a logger.
pub type AroundTurn = Box<dyn Fn(&mut dyn FnMut())>;

struct Running {
    process: Process,
    host: Arc<NodeHost>,
    around_turn: AroundTurn,
}

impl Testbed {
    pub fn host(&self, node: usize) -> MutexGuard<'_, HostState> {
        self.hosts[node].lock()
    }

    /// Runs until `clients` ends, or `is_over` says so. `start` is called whenever a host shall run, and has no process.
    pub fn run(
        self: &Arc<Self>,
        clients: impl Future<Output = ()> + 'static,
        start: impl Fn(Arc<NodeHost>) -> Program,
        is_over: impl Fn() -> bool,
    ) {
        let mut processes: [Option<Running>; MACHINES] = Default::default();
        let mut clients = Process::start(Box::pin(clients));
        while !is_over() && clients.run_tick() {
            for (node, running) in processes.iter_mut().enumerate() {
                self.supervise(node, running, &start);
                self.host(node).has_process = running.is_some();
            }
            advance_clock(TICK);
            self.network.deliver();
        }
    }

    /// Starts, pauses or ends the process of a node, as the faults want it. Then gives it its turn.
    fn supervise(
        self: &Arc<Self>,
        node: usize,
        slot: &mut Option<Running>,
        start: &dyn Fn(Arc<NodeHost>) -> Program,
    ) {
        let wanted = self.host(node).wanted;
        match (wanted, &slot) {
            (Wanted::Running, None) => *slot = Some(self.start(node, start)),
            (Wanted::Stopped, Some(running)) => running.host.sigterm.cancel(),
            (Wanted::Killed, Some(_)) => {
                note(format_args!("n{node} is killed"));
                *slot = None;
            }
            (Wanted::Paused, _) => return,
            _ => {}
        }
        if let Some(running) = slot {
            let (process, mut goes_on) = (&mut running.process, true);
            let mut turn = || goes_on = run_on(running.host.clone(), || process.run_tick());
            (running.around_turn)(&mut turn);
            slot.take_if(|_| !goes_on);
        }
    }

    fn start(self: &Arc<Self>, node: usize, start: &dyn Fn(Arc<NodeHost>) -> Program) -> Running {
        note(format_args!("n{node} starts"));
        let host = Arc::new(NodeHost {
            node,
            sigterm: CancellationToken::new(),
            testbed: self.clone(),
            peers: self.network.listen(Host::Node(node), PEER_PORT),
        });
        let program = start(host.clone());
        self.host(node).address = Some(program.peer_address);
        Running {
            process: Process::start(program.main),
            host,
            around_turn: program.around_turn,
        }
    }

    /// The node that has this peer address. A node that has a process comes before one that is down.
    fn node_at(&self, address: &str) -> Option<usize> {
        let address = address.parse().ok()?;
        (0..MACHINES)
            .filter(|node| self.host(*node).address == Some(address))
            .filter(|node| !self.host(*node).is_clone)
            .max_by_key(|node| self.host(*node).has_process)
    }

    /// The term in which the node believes that it leads.
    pub fn leading_term(&self, node: usize) -> Option<u64> {
        let raft = self.host(node).raft.as_ref()?.upgrade()?;
        Some(raft.raft.as_leader().ok()?.term())
    }

    /// The node that leads in the highest term.
    pub fn leader(&self) -> Option<usize> {
        let term_and_node = |node| Some((self.leading_term(node)?, node));
        let (_, leader) = (0..MACHINES).filter_map(term_and_node).max()?;
        Some(leader)
    }
}

/// A host, as one process sees it.
pub struct NodeHost {
    pub node: usize,
    pub sigterm: CancellationToken,
    testbed: Arc<Testbed>,
    peers: SocketListener,
}

impl NodeHost {
    pub fn listen(&self, port: Port) -> SocketListener {
        self.testbed.network.listen(Host::Node(self.node), port)
    }

    /// Like [`Node::open`].
    pub async fn open<M: StateMachine>(
        self: &Arc<Self>,
        mut config: Config,
        machine: M,
        stamper: impl Stamper,
    ) -> Result<Arc<Node<M>>, StartError> {
        // Both would depend on the real disk.
        (config.sync, config.free_space_floor_bytes) = (SyncPolicy::Never, 0);
        let node = Arc::new(Node::start_simulated(config, self.clone(), machine, stamper).await?);
        self.testbed.host(self.node).raft = Some(Arc::<Node<M>>::downgrade(&node));
        Ok(node)
    }
}

impl SimulatedHost for NodeHost {
    fn connect(&self, address: &str) -> BoxFuture<'_, io::Result<Box<dyn Socket>>> {
        let to = self.testbed.node_at(address);
        Box::pin(async move {
            let to = Host::Node(to.ok_or(ErrorKind::ConnectionRefused)?);
            let network = &self.testbed.network;
            let socket = network.connect(Host::Node(self.node), to, PEER_PORT);
            Ok(Box::new(socket.await?) as Box<dyn Socket>)
        })
    }

    fn accept(&self) -> BoxFuture<'_, Box<dyn Socket>> {
        Box::pin(async { Box::new(self.peers.accept().await) as Box<dyn Socket> })
    }

    fn wait_for_disk(&self) -> BoxFuture<'_, ()> {
        let disk = || self.testbed.host(self.node).disk;
        Box::pin(async move {
            let sync = match disk() {
                Disk::Slow(sync) => sync,
                Disk::Fast | Disk::Hangs => random::millis(1..4),
            };
            sleep(sync).await;
            while disk() == Disk::Hangs {
                sleep(TICK).await;
            }
        })
    }

    fn wait_for_apply(&self) -> BoxFuture<'_, ()> {
        let host = self.testbed.host(self.node);
        let has_started = host.raft.as_ref().is_some_and(|it| it.strong_count() > 0);
        let apply_time = host.apply_time;
        Box::pin(async move {
            if has_started && !apply_time.is_zero() {
                sleep(apply_time).await;
            }
        })
    }

    fn free_bytes(&self) -> u64 {
        let is_short = self.testbed.host(self.node).is_short_of_space;
        if is_short { 0 } else { u64::MAX }
    }

    fn seed(&self) -> u64 {
        random::number(0..u64::MAX)
    }
}
