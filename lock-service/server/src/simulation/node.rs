//! Runs `palisaded` on a simulated machine. Sockets, signals and the timing of the disk are simulated. The log is a real
//! RocksDB in the current folder.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use futures::future::BoxFuture;
use lock_api::TokenHash;
use raft_core::simulated_host::{SimulatedHost, Socket, run_on};
use raft_core::{Config, Member, Node, Start, SyncPolicy};
use tokio::task::JoinSet;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tracing::Span;

use super::network::{Host, Port, SocketListener};
use super::process::Process;
use super::random;
use super::world::{ADMIN_TOKEN, NODES, Wanted, World, note};
use crate::auth::Auth;
use crate::cluster_clock::ClusterClock;
use crate::connections::client_connections::{Accepted, Activity, Listener};
use crate::http::http_server;
use crate::planted_bugs::{ServiceBug, is_planted};
use crate::redis::{self, TtlPolicy};
use crate::replica::advice::explain_failure;
use crate::replica::machine::LockMachine;
use crate::replica::node_context::NodeContext;
use crate::routes::{Shared, router};
use crate::start::server::{ServeError, Serving};
use crate::status::node_details::NodeDetails;
use crate::telemetry::metrics::Exposition;

/// Starts, pauses and ends the process of one node, as the faults want it.
pub struct Supervisor {
    world: Arc<World>,
    node: usize,
    running: Option<Running>,
    /// Names the node in its log.
    span: Span,
}

struct Running {
    process: Process<Result<(), ServeError>>,
    machine: Arc<Machine>,
    sigterm: CancellationToken,
}

impl Supervisor {
    pub fn new(world: Arc<World>, node: usize) -> Self {
        Self {
            world,
            node,
            running: None,
            span: tracing::error_span!("node", n = node),
        }
    }

    pub fn run_tick(&mut self) {
        let _span = self.span.enter();
        let wanted = self.world.node(self.node).wanted;
        match (wanted, &self.running) {
            (Wanted::Running, None) => self.running = Some(self.start()),
            (Wanted::Stopped, Some(running)) => running.sigterm.cancel(),
            (Wanted::Killed, _) => self.running = None,
            (Wanted::Paused, _) => return,
            _ => {}
        }
        let Some(Running {
            process, machine, ..
        }) = &mut self.running
        else {
            return;
        };
        if let Some(result) = run_on(machine.clone(), || process.run_tick()) {
            note(format_args!("n{} exits", self.node));
            if let Err(error) = result {
                self.world.judge().fail(format!("n{}: {error}", self.node));
            }
            self.running = None;
        }
    }

    fn start(&self) -> Running {
        note(format_args!("n{} starts", self.node));
        let machine = Arc::new(Machine {
            world: self.world.clone(),
            node: self.node,
            peers: self.world.network.listen(Host::Node(self.node), Port::Peer),
        });
        let sigterm = CancellationToken::new();
        Running {
            process: Process::start(serve(machine.clone(), sigterm.clone())),
            machine,
            sigterm,
        }
    }
}

/// These addresses are reserved for documentation, and are only names here.
fn peer_address(node: usize) -> SocketAddr {
    SocketAddr::from(([192, 0, 2, node as u8], 7201))
}

fn config(node: usize) -> Config {
    let name = format!("n{node}");
    let member = Member::new(&name, peer_address(node).to_string());
    let peers = NODES.map(|node| peer_address(node).to_string());
    Config {
        // Often, so that nodes also catch up by snapshots.
        snapshot_after_entries: 300,
        keep_entries: 50,
        // These two would depend on the real disk.
        free_space_floor_bytes: 0,
        sync: SyncPolicy::Never,
        ..Config::new(name, member, Start::InitialPeers(peers.into()))
    }
}

/// Does what `server::run` does.
async fn serve(machine: Arc<Machine>, sigterm: CancellationToken) -> Result<(), ServeError> {
    let (world, number) = (machine.world.clone(), machine.node);
    let listen = |port| world.network.listen(Host::Node(number), port);
    let auth = Arc::new(Auth::open(None, Some(TokenHash::of(ADMIN_TOKEN))).unwrap());
    let exposition = Exposition::unused();
    let app = Arc::new(Shared::new(
        exposition.clone(),
        auth.clone(),
        NodeDetails::default(),
    ));
    let (mut background, mut clients) = (JoinSet::new(), JoinSet::new());
    let stopping = CancellationToken::new();
    let routes = router(app.clone(), None);
    clients.spawn(http_server::run(
        listen(Port::Http),
        routes,
        stopping.clone(),
    ));

    let context = NodeContext {
        auth: auth.clone(),
        ..NodeContext::default()
    };
    let locks = LockMachine::new(context.clone());
    let clock = ClusterClock::new(context.clock.clone());
    let started = Node::start_simulated(config(number), machine, locks, clock);
    let Some(started) = sigterm.run_until_cancelled(started).await else {
        return Ok(());
    };
    let node = Arc::new(started?);
    let serving = Serving::start(
        node.clone(),
        context,
        &app,
        exposition,
        &mut background,
        &stopping,
    )
    .await;
    let service = serving.service.clone();
    world.node(number).service = Arc::downgrade(&service);
    clients.spawn(redis::run(
        listen(Port::Redis),
        service,
        auth,
        TtlPolicy::default(),
        stopping,
    ));

    match sigterm.run_until_cancelled(node.wait_for_failure()).await {
        Some(why) => Err(ServeError::Failed(explain_failure(&why))),
        None => serving.stop(clients, false).await,
    }
}

struct Machine {
    world: Arc<World>,
    node: usize,
    peers: SocketListener,
}

impl SimulatedHost for Machine {
    fn connect(&self, address: &str) -> BoxFuture<'_, io::Result<Box<dyn Socket>>> {
        let to = NODES
            .into_iter()
            .find(|node| peer_address(*node).to_string() == address);
        let (from, to) = (Host::Node(self.node), Host::Node(to.unwrap()));
        Box::pin(async move {
            let socket = self.world.network.connect(from, to, Port::Peer).await?;
            Ok(Box::new(socket) as Box<dyn Socket>)
        })
    }

    fn accept(&self) -> BoxFuture<'_, Box<dyn Socket>> {
        Box::pin(async { Box::new(self.peers.accept().await) as Box<dyn Socket> })
    }

    fn wait_for_disk(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {
            loop {
                sleep(random::millis(1..6)).await;
                if !self.world.node(self.node).does_disk_hang {
                    return;
                }
            }
        })
    }

    fn trusts_late_acknowledgements(&self) -> bool {
        is_planted(ServiceBug::StaleRead)
    }
}

impl Listener for SocketListener {
    async fn run<F: Future<Output = io::Result<()>> + Send + 'static>(
        self,
        stop: CancellationToken,
        serve: impl Fn(Accepted) -> F + Clone + Send + 'static,
    ) {
        let mut connections = JoinSet::new();
        while let Some(socket) = stop.run_until_cancelled(self.accept()).await {
            connections.spawn(serve(Accepted {
                state: Arc::new(socket.state()),
                stream: Box::new(socket),
                activity: Arc::new(Activity::new([127, 0, 0, 1].into())),
            }));
        }
        drop(self);
        connections.join_all().await;
    }
}
