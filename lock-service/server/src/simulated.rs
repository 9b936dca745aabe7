//! Runs `palisaded` on a host of raft-core's testbed, for `tests/simulation`. It is not a public API.
//!
//! No function here is generic, so that the simulation does not compile the server again.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use raft_core::testbed::hosts::{NodeHost, Program};
use raft_core::testbed::network::{Port, SocketListener, SocketState};
use raft_core::{Config, Node, StartError};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tracing::Dispatch;

use crate::cluster_clock::ClusterClock;
use crate::connections::client_connections::{Accepted, Listener};
use crate::connections::clients::{Clients, Visitor};
use crate::connections::open_connections::Activity;
use crate::connections::tcp_state::ConnectionState;
pub use crate::offline::restore::restore;
pub use crate::offline::survivor::back_up;
pub use crate::offline::verify::{Soundness, verify};
use crate::redis::Listen;
pub use crate::replica::machine::LockMachine;
pub use crate::settings::config::ServeArgs;
use crate::start::server::{self, Ports, Protection};
use crate::telemetry::metrics::Exposition;
use crate::telemetry::traces::SpanRecorder;

pub const HTTP_PORT: Port = 7101;
pub const REDIS_PORT: Port = 6379;

/// Is told what becomes of one process.
pub trait Observer {
    fn record_start(&self, node: &Arc<Node<LockMachine>>);
    fn record_exit(&self, result: anyhow::Result<()>);
}

/// Call this on real time. The first recorder of metrics calibrates a clock, which would never end on virtual time.
pub fn calibrate_metrics() {
    drop(Exposition::new());
}

/// The process of `palisaded serve`.
pub fn program(
    settings: ServeArgs,
    host: Arc<NodeHost>,
    log: Dispatch,
    observer: Arc<dyn Observer>,
) -> anyhow::Result<Program> {
    let mut config = settings.resolve()?;
    // Variables of the environment must not add a collector.
    config.traces = None;
    // The record uses real threads.
    config.record_limit = None;
    let peer_address = config.listen_peer;
    let shutdown = host.sigterm.clone().cancelled_owned();
    let http = host.listen(HTTP_PORT);
    let ports = SimulatedPorts {
        host,
        observer: observer.clone(),
    };
    let (exposition, metrics) = Exposition::new()?;
    let serve = async move {
        let (protection, spans) = (Protection::open(&config)?, SpanRecorder::default());
        let serving = server::serve(
            config, http, ports, protection, exposition, &spans, shutdown,
        );
        Ok(Box::pin(serving).await?)
    };
    Ok(Program {
        peer_address,
        main: Box::pin(async move { observer.record_exit(serve.await) }),
        around_turn: Box::new(move |turn| {
            tracing::dispatcher::with_default(&log, || {
                metrics::with_local_recorder(&metrics, turn)
            });
        }),
    })
}

struct SimulatedPorts {
    host: Arc<NodeHost>,
    observer: Arc<dyn Observer>,
}

impl Ports for SimulatedPorts {
    type Clients = SocketListener;

    fn take_redis(&mut self) -> io::Result<Option<Listen<SocketListener>>> {
        let host = self.host.clone();
        Ok(Some(Box::new(move || Ok(host.listen(REDIS_PORT)))))
    }

    fn clients(&self) -> Arc<Clients> {
        Arc::default()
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
        self.observer.record_start(&node);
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
        let (mut connections, clients) = (JoinSet::new(), Arc::<Clients>::default());
        while let Some(socket) = stop.run_until_cancelled(self.accept()).await {
            connections.spawn(serve(Accepted {
                state: Arc::new(socket.state()),
                stream: Box::new(socket),
                activity: Arc::new(Activity::default()),
                visitor: Arc::new(Visitor::new(
                    clients.clone(),
                    [127, 0, 0, 1].into(),
                    "simulated",
                )),
            }));
        }
        drop(self);
        connections.join_all().await;
    }
}
