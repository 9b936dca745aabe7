//! Runs `palisaded serve` on a simulated machine. Sockets, signals and the timing of the disk are simulated. The log is
//! a real RocksDB in the current folder.

use std::io::{self, ErrorKind, Write};
use std::sync::Arc;

use futures::future::BoxFuture;
use metrics_exporter_prometheus::PrometheusRecorder;
use raft_core::simulated_host::{SimulatedHost, Socket, run_on};
use raft_core::{Config, Node, StartError, SyncPolicy};
use tokio::task::JoinSet;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tracing::{Dispatch, Level};
use tracing_subscriber::filter::Targets;
use tracing_subscriber::prelude::*;

use super::network::{Host, Port, SocketListener};
use super::process::{Process, TICK};
use super::random;
use super::world::{Disk, Wanted, World, note};
use crate::cluster_clock::ClusterClock;
use crate::connections::client_connections::{Accepted, Activity, Listener};
use crate::replica::machine::LockMachine;
use crate::start::server::{self, Ports, Protection, ServeError};
use crate::telemetry::metrics::Exposition;
use crate::telemetry::traces::SpanRecorder;

/// Starts, pauses and ends the process of one node, as the faults want it.
pub struct Supervisor {
    world: Arc<World>,
    node: usize,
    running: Option<Running>,
    log: Dispatch,
}

struct Running {
    process: Process<Result<(), ServeError>>,
    machine: Arc<Machine>,
    metrics: PrometheusRecorder,
    sigterm: CancellationToken,
}

impl Supervisor {
    pub fn new(world: Arc<World>, node: usize) -> Self {
        let levels = Targets::new()
            .with_default(Level::INFO)
            .with_target("openraft", Level::ERROR);
        let log = Log {
            world: world.clone(),
            node,
        };
        let subscriber = tracing_subscriber::fmt()
            .without_time()
            .with_ansi(false)
            .with_writer(move || log.clone())
            .finish();
        Self {
            world,
            node,
            running: None,
            log: subscriber.with(levels).into(),
        }
    }

    pub fn run_tick(&mut self) {
        let wanted = self.world.node(self.node).wanted;
        match (wanted, &self.running) {
            (Wanted::Running, None) => self.running = Some(self.start()),
            (Wanted::Stopped, Some(running)) => running.sigterm.cancel(),
            (Wanted::Killed, Some(_)) => self.end(),
            (Wanted::Paused, _) => return,
            _ => {}
        }
        let Some(running) = &mut self.running else {
            return;
        };
        let tick = || run_on(running.machine.clone(), || running.process.run_tick());
        let measured = || metrics::with_local_recorder(&running.metrics, tick);
        if let Some(result) = tracing::dispatcher::with_default(&self.log, measured) {
            note(format_args!("n{} exits: {result:?}", self.node));
            self.end();
            if let Err(error) = result {
                self.world.record_failure(self.node, error.to_string());
            }
        }
    }

    fn start(&self) -> Running {
        note(format_args!("n{} starts", self.node));
        let settings = {
            let mut state = self.world.node(self.node);
            state.has_process = true;
            state.log.clear();
            state.settings.clone()
        };
        let mut config = settings.resolve().unwrap();
        // The disk is simulated, and variables of the environment must not add a collector.
        config.node.sync = SyncPolicy::Never;
        config.traces = None;
        let listen = |port| self.world.network.listen(Host::Node(self.node), port);
        let http = listen(Port::Http);
        let machine = Arc::new(Machine {
            world: self.world.clone(),
            node: self.node,
            peers: listen(Port::Peer),
        });
        let (exposition, metrics) = Exposition::new().unwrap();
        let sigterm = CancellationToken::new();
        let (ports, shutdown) = (machine.clone(), sigterm.clone().cancelled_owned());
        let main = async move {
            let (protection, spans) = (Protection::open(&config)?, SpanRecorder::default());
            Box::pin(server::serve(
                config, http, ports, protection, exposition, &spans, shutdown,
            ))
            .await
        };
        Running {
            process: Process::start(main),
            machine,
            metrics,
            sigterm,
        }
    }

    fn end(&mut self) {
        self.running = None;
        self.world.node(self.node).has_process = false;
    }
}

/// Adds the lines that a node logs to its state, and to the trace.
#[derive(Clone)]
struct Log {
    world: Arc<World>,
    node: usize,
}

impl Write for Log {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let text = String::from_utf8_lossy(line);
        note(format_args!("n{} {}", self.node, text.trim()));
        self.world.node(self.node).log += &text;
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

struct Machine {
    world: Arc<World>,
    node: usize,
    peers: SocketListener,
}

impl Ports for Arc<Machine> {
    type Clients = SocketListener;

    fn listen_redis(&mut self) -> io::Result<Option<SocketListener>> {
        let network = &self.world.network;
        Ok(Some(network.listen(Host::Node(self.node), Port::Redis)))
    }

    /// A script ends the process of a node that does not stop.
    fn limit_stop(&self) {}

    async fn open_node(
        &self,
        config: Config,
        locks: LockMachine,
        clock: ClusterClock,
    ) -> Result<Arc<Node<LockMachine>>, StartError> {
        let node = Arc::new(Node::start_simulated(config, self.clone(), locks, clock).await?);
        self.world.node(self.node).raft = Arc::downgrade(&node);
        Ok(node)
    }
}

impl SimulatedHost for Machine {
    fn connect(&self, address: &str) -> BoxFuture<'_, io::Result<Box<dyn Socket>>> {
        let to = self.world.node_at(address);
        Box::pin(async move {
            let to = Host::Node(to.ok_or(ErrorKind::ConnectionRefused)?);
            let network = &self.world.network;
            let socket = network.connect(Host::Node(self.node), to, Port::Peer);
            Ok(Box::new(socket.await?) as Box<dyn Socket>)
        })
    }

    fn accept(&self) -> BoxFuture<'_, Box<dyn Socket>> {
        Box::pin(async { Box::new(self.peers.accept().await) as Box<dyn Socket> })
    }

    fn wait_for_disk(&self) -> BoxFuture<'_, ()> {
        let disk = || self.world.node(self.node).disk;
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
