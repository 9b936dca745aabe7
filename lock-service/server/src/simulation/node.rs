//! Runs `palisaded serve` on a simulated host. Its files are in the current folder.

use std::io::{self, Write};
use std::sync::Arc;
use std::time::Duration;

use raft_core::testbed::clock::note;
use raft_core::testbed::hosts::{NodeHost, Program};
use raft_core::testbed::network::{Host, Port, SocketListener, SocketState};
use raft_core::{Config, Node, StartError};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tracing::{Dispatch, Level};
use tracing_subscriber::filter::Targets;
use tracing_subscriber::prelude::*;

use super::world::{HTTP_PORT, REDIS_PORT, World};
use crate::cluster_clock::ClusterClock;
use crate::connections::client_connections::{Accepted, Activity, Listener};
use crate::connections::tcp_state::ConnectionState;
use crate::replica::machine::LockMachine;
use crate::start::server::{self, Ports, Protection};
use crate::telemetry::metrics::Exposition;
use crate::telemetry::traces::SpanRecorder;

/// The process of one node, with the settings that the world has for it.
pub fn program(world: Arc<World>, host: Arc<NodeHost>) -> Program {
    let node = host.node;
    world.node(node).log.clear();
    let settings = world.node(node).settings.clone();
    let peer_address = settings.listen_peer.unwrap();
    let mut config = settings.resolve().unwrap();
    // Variables of the environment must not add a collector.
    config.traces = None;
    let shutdown = host.sigterm.clone().cancelled_owned();
    let ports = Machine {
        world: world.clone(),
        host,
    };
    let (http, log) = (ports.listen(HTTP_PORT), logger(world.clone(), node));
    let (exposition, metrics) = Exposition::new().unwrap();
    let serve = async move {
        let (protection, spans) = (Protection::open(&config)?, SpanRecorder::default());
        Box::pin(server::serve(
            config, http, ports, protection, exposition, &spans, shutdown,
        ))
        .await
    };
    Program {
        peer_address,
        main: Box::pin(async move {
            let result = serve.await;
            note(format_args!("n{node} exits: {result:?}"));
            if let Err(error) = result {
                world.record_failure(node, error.to_string());
            }
        }),
        around_turn: Box::new(move |turn| {
            tracing::dispatcher::with_default(&log, || {
                metrics::with_local_recorder(&metrics, turn)
            });
        }),
    }
}

fn logger(world: Arc<World>, node: usize) -> Dispatch {
    let levels = Targets::new()
        .with_default(Level::INFO)
        .with_target("openraft", Level::ERROR);
    let log = Log { world, node };
    let subscriber = tracing_subscriber::fmt()
        .without_time()
        .with_ansi(false)
        .with_writer(move || log.clone())
        .finish();
    subscriber.with(levels).into()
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
    host: Arc<NodeHost>,
}

impl Machine {
    fn listen(&self, port: Port) -> SocketListener {
        let network = &self.world.testbed.network;
        network.listen(Host::Node(self.host.node), port)
    }
}

impl Ports for Machine {
    type Clients = SocketListener;

    fn listen_redis(&mut self) -> io::Result<Option<SocketListener>> {
        Ok(Some(self.listen(REDIS_PORT)))
    }

    /// A script ends the process of a node that does not stop.
    fn limit_stop(&self) {}

    async fn open_node(
        &self,
        config: Config,
        locks: LockMachine,
        clock: ClusterClock,
    ) -> Result<Arc<Node<LockMachine>>, StartError> {
        let node = self.host.open(config, locks, clock).await?;
        self.world.node(self.host.node).raft = Arc::downgrade(&node);
        Ok(node)
    }
}

impl ConnectionState for SocketState {
    fn age(&self) -> Duration {
        self.age()
    }

    fn is_open(&self) -> bool {
        self.is_open()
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
