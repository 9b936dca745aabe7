//! Runs one node until it is stopped or fails.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::anyhow;
use lock_api::END_EARLIER;
use metrics::gauge;
use raft_core::{Config, NamedTasks, Node, Start, StartError};
use tokio::net::{TcpListener, TcpSocket};
use tokio::signal::unix::Signal;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use crate::auth::Auth;
use crate::cluster_clock::ClusterClock;
use crate::connections::certificate::Certificate;
use crate::connections::client_connections::{
    ClientListener, FAILED_DRAIN_TIMEOUT, Listener, max_connections,
};
use crate::connections::clients::Clients;
use crate::events::EventBroadcaster;
use crate::http::http_server;
use crate::record::{self, Record};
use crate::redis::{self, Listen, Port, TtlPolicy};
use crate::replica::advice::{explain_error, explain_failure, log_advice, warn_of_new_cluster};
use crate::replica::applied_record::AppliedRecord;
use crate::replica::expiry_ticker::Ticker;
use crate::replica::machine::LockMachine;
use crate::replica::model_raise::raise_old_model;
use crate::replica::node_context::NodeContext;
use crate::replica::span_inbox::SpanInbox;
use crate::routes::{OwnHosts, Shared, router};
use crate::service::{MemoryLimit, Service};
use crate::settings::config::{ServeArgs, ServeConfig};
use crate::settings::machine_memory;
use crate::start::reload::Reloader;
use crate::start::signals::end_process_in_time;
use crate::status::answers::Answers;
use crate::status::crashes;
use crate::status::node_details::NodeDetails;
use crate::status::restart_check::RestartCheck;
use crate::telemetry::logging::LogLevel;
use crate::telemetry::metrics::{CLIENT_CONNECTIONS, Exposition};
use crate::telemetry::traces::{Exporter, SpanRecorder};

/// How many connections to a port can wait to be accepted.
const BACKLOG: u32 = 1_024;
/// How long a node tries to catch up with the cluster before it serves requests.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);
const CATCH_UP_PAUSE: Duration = Duration::from_millis(50);
/// When the server stops, open requests have this long to finish.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
/// HTTP connections are closed after this long without a request. A load balancer that keeps idle connections for
/// longer sometimes answers with 502. nginx and AWS keep them for one minute, Google Cloud for ten minutes.
const HTTP_IDLE_TIMEOUT: Duration = Duration::from_secs(620);

#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ServeError {
    #[error("cannot listen on {address}: {error}; is another process using it?")]
    Listen {
        address: SocketAddr,
        error: io::Error,
    },
    /// The settings, or a file that they name, cannot be used.
    #[error("{0:#}")]
    Settings(anyhow::Error),
    #[error("{}", explain_error(.0))]
    Start(#[from] StartError),
    /// The node failed while it was running. It must stop, because its data may not be durable.
    #[error("this node has failed and stops: {0}")]
    Failed(String),
    /// The HTTP server failed, or the log could not be closed.
    #[error("{0}")]
    Io(#[from] io::Error),
}

fn listen(address: SocketAddr) -> Result<TcpListener, ServeError> {
    let listening = bind(address)?.listen(BACKLOG);
    listening.map_err(|error| ServeError::Listen { address, error })
}

/// Binds an address without listening on it. Connections are refused until the caller listens.
fn bind(address: SocketAddr) -> Result<TcpSocket, ServeError> {
    user_input::bind(address).map_err(|error| ServeError::Listen { address, error })
}

/// Where a node accepts connections: on ports of its machine, or in the simulation.
pub(crate) trait Ports {
    type Clients: Listener + Send + 'static;

    /// Returns the function that opens the Redis port. `None` if the node has no such port.
    fn take_redis(&mut self) -> io::Result<Option<Listen<Self::Clients>>>;

    /// Who has connected to these ports.
    fn clients(&self) -> Arc<Clients>;

    /// Makes sure that the process ends soon, because the node has begun to stop.
    fn limit_stop(&self);

    /// Starts a Raft node that accepts its peers. Can be called again after a failure.
    async fn open_node(
        &self,
        config: Config,
        machine: LockMachine,
        clock: ClusterClock,
    ) -> Result<Arc<Node<LockMachine>>, StartError>;
}

struct TcpPorts {
    peers: std::net::TcpListener,
    /// Does not listen yet, so that its clients try another node until this node can serve them.
    redis: Option<TcpSocket>,
    clients: ClientSettings,
}

#[derive(Clone)]
struct ClientSettings {
    certificate: Option<Arc<Certificate>>,
    max_connections: usize,
    known: Arc<Clients>,
}

impl ClientSettings {
    fn accept_clients(
        &self,
        port: &'static str,
        listener: TcpListener,
        idle_timeout: Option<Duration>,
    ) -> ClientListener {
        ClientListener {
            listener,
            certificate: self.certificate.clone(),
            max_connections: self.max_connections,
            idle_timeout,
            open_connections: gauge!(CLIENT_CONNECTIONS, "port" => port),
            clients: self.known.clone(),
            protocol: port,
        }
    }
}

impl Ports for TcpPorts {
    type Clients = ClientListener;

    fn take_redis(&mut self) -> io::Result<Option<Listen<ClientListener>>> {
        let Some(socket) = self.redis.take() else {
            return Ok(None);
        };
        let (address, clients) = (socket.local_addr()?, self.clients.clone());
        let mut bound = Some(socket);
        Ok(Some(Box::new(move || {
            let socket = bound.take().map_or_else(|| user_input::bind(address), Ok)?;
            // No idle timeout, because Redis clients keep their connections open.
            Ok(clients.accept_clients("redis", socket.listen(BACKLOG)?, None))
        })))
    }

    fn clients(&self) -> Arc<Clients> {
        self.clients.known.clone()
    }

    fn limit_stop(&self) {
        end_process_in_time();
    }

    async fn open_node(
        &self,
        config: Config,
        machine: LockMachine,
        clock: ClusterClock,
    ) -> Result<Arc<Node<LockMachine>>, StartError> {
        let listener = TcpListener::from_std(self.peers.try_clone()?)?;
        Ok(Arc::new(
            Node::open(config, listener, machine, clock).await?,
        ))
    }
}

/// Opens the ports of this machine, and calls [`serve`]. `config` was resolved from `args`.
pub async fn run(
    args: ServeArgs,
    config: ServeConfig,
    exposition: Exposition,
    recorder: &SpanRecorder,
    log_level: LogLevel,
    hangups: Signal,
    shutdown: impl Future<Output = ()> + Send,
) -> Result<(), ServeError> {
    let http = listen(config.listen_http)?;
    let peers = listen(config.listen_peer)?.into_std()?;
    let redis = config.listen_redis.map(bind).transpose()?;
    let protection = Protection::open(&config)?;
    config.check_new_peers().map_err(ServeError::Settings)?;
    let reloader = Reloader {
        args,
        config: config.clone(),
        protection: protection.clone(),
        log_level,
    };
    let _reloads = AbortOnDropHandle::new(tokio::spawn(reloader.run(hangups)));
    let clients = ClientSettings {
        // If both ports are in use, HTTP clients and Redis clients each get half of the connections.
        max_connections: max_connections() / if redis.is_some() { 2 } else { 1 },
        certificate: protection.certificate.clone(),
        known: Arc::default(),
    };
    let http = clients.accept_clients("http", http, Some(HTTP_IDLE_TIMEOUT));
    let ports = TcpPorts {
        peers,
        redis,
        clients,
    };
    Box::pin(serve(
        config, http, ports, protection, exposition, recorder, shutdown,
    ))
    .await
}

/// Serves until `shutdown` resolves or the node fails. Until this node is a member of a cluster, requests
/// are answered with 503.
pub(crate) async fn serve<P: Ports>(
    config: ServeConfig,
    http: P::Clients,
    mut ports: P,
    protection: Protection,
    exposition: Exposition,
    recorder: &SpanRecorder,
    shutdown: impl Future<Output = ()> + Send,
) -> Result<(), ServeError> {
    let memory_bytes = config
        .memory_limit
        .map_or_else(machine_memory::available_bytes, Ok)?;
    // Start the tasks that need no cluster. They end when this function returns.
    let mut background = NamedTasks::default();
    background.spawn("metrics upkeep", exposition.clone().upkeep());
    let traces = config.traces.as_ref();
    let exporter =
        traces.and_then(|traces| Exporter::start(traces, &config.node.member.name, recorder));
    let sampling = traces
        .filter(|_| exporter.is_some())
        .map(|traces| traces.sampling);
    let details = NodeDetails::new(&config, protection.certificate, protection.restart_check);
    let auth = protection.auth.clone();
    let mut app = Shared::new(exposition.clone(), auth, details);
    app.own_hosts = OwnHosts::of(&config);
    app.clients = ports.clients();
    let app = Arc::new(app);
    // Accept clients from now on. Until the node has started, they get 503.
    let stopping = CancellationToken::new();
    let router = router(app.clone(), sampling);
    let mut clients = JoinSet::new();
    clients.spawn(http_server::run(http, router, stopping.clone()));

    tokio::pin!(shutdown);
    // Start the node. This waits until the peers that it needs are available.
    let started = tokio::select! {
        started = start_node(&config, &ports, &protection.auth) => Some(started?),
        () = &mut shutdown => None,
    };
    let mut failure = None;
    if let Some((node, context)) = started {
        let crash_dates_ms = crashes::record_start(&config.node.data_directory).await;
        *app.verdicts.members.crash_dates_ms.lock() = crash_dates_ms;
        let (access, folder) = (
            config.issuer_access.clone(),
            config.node.data_directory.clone(),
        );
        background.spawn(
            "issuer keys",
            protection.auth.clone().keep_issuer_keys(access, folder),
        );
        if let Some(record) = open_record(&config, &node, &context) {
            background.spawn("record", app.record.get_or_init(|| record).clone().run());
        }
        let serving = Serving::start(
            node.clone(),
            context,
            MemoryLimit::new(memory_bytes),
            &app,
            exposition,
            &mut background,
            &stopping,
        )
        .await;
        background.spawn("advice", log_advice(node.clone()));
        let service = serving.service.clone();
        if let Some(listen) = ports.take_redis()? {
            let (service, auth) = (service.clone(), protection.auth.clone());
            let policy = TtlPolicy {
                must_expire: config.redis_must_expire,
                is_limited: config.redis_limit_ttl,
            };
            clients.spawn(redis::run(
                Port::open(listen)?,
                service,
                auth,
                policy,
                stopping.clone(),
            ));
        }
        tracing::info!(
            name = config.node.member.name,
            node = %node.id(),
            cluster = %node.cluster_id(),
            http = config.node.member.service_address,
            memory_bytes,
            "serving"
        );
        if let Some(held_back_ms) = service.restore_hold_ms() {
            tracing::warn!(
                "this cluster was restored from a backup and grants no lock for another {}, because locks \
                 granted after the backup may still be held. {END_EARLIER}",
                humantime::format_duration(Duration::from_millis(held_back_ms))
            );
        }
        tokio::select! {
            () = &mut shutdown => tracing::info!("stopping"),
            why = node.wait_for_failure() => failure = Some(explain_failure(&why)),
            // Without one of its tasks, the node would serve wrongly or not at all.
            why = background.wait_for_panic() => failure = Some(why),
        }
        ports.limit_stop();
        serving.stop(clients, failure.is_some()).await?;
        if failure.is_none() {
            if let Some(record) = app.record.get() {
                record.finish().await;
            }
            crashes::record_clean_stop(&config.node.data_directory).await;
        }
    } else {
        ports.limit_stop();
        stopping.cancel();
        drain_clients(clients, DRAIN_TIMEOUT).await?;
    }
    if let Some(exporter) = exporter {
        exporter.finish().await;
    }
    failure.map_or(Ok(()), |why| Err(ServeError::Failed(why)))
}

fn open_record(
    config: &ServeConfig,
    node: &Arc<Node<LockMachine>>,
    context: &NodeContext,
) -> Option<Arc<Record>> {
    let settings = record::Settings {
        directory: config.node.data_directory.join("record"),
        limit_bytes: config.record_limit?,
        node_name: config.node.member.name.clone(),
        cluster_id: node.cluster_id().to_string(),
    };
    let (inbox, floor_bytes) = (
        context.span_inbox.clone()?,
        config.node.free_space_floor_bytes,
    );
    Some(Arc::new(Record::new(
        node.clone(),
        context,
        inbox,
        settings,
        floor_bytes,
    )))
}

/// The lock service on a node that has started.
struct Serving {
    service: Arc<Service>,
    ticker: AbortHandle,
    stopping: CancellationToken,
}

impl Serving {
    /// Starts the lock service and its tasks, and lets the routes of `app` use it.
    async fn start(
        node: Arc<Node<LockMachine>>,
        context: NodeContext,
        memory_limit: MemoryLimit,
        app: &Shared,
        exposition: Exposition,
        background: &mut NamedTasks,
        stopping: &CancellationToken,
    ) -> Self {
        let events = EventBroadcaster::new(
            context.new_events,
            context.event_notes,
            &node.cluster_id().to_string(),
        );
        let (waiters, stop) = (context.waiters, stopping.clone());
        let service = Arc::new(Service::new(
            node.clone(),
            waiters,
            events.clone(),
            memory_limit,
            context.throttles,
            stop,
        ));
        background.spawn("events", events.run(node.clone()));
        background.spawn(
            "last hour",
            app.last_hour.clone().record(node.clone(), exposition),
        );
        node.stop_counting_spare_voters();
        background.spawn("verdicts", app.verdicts.clone().run(service.clone()));
        let answers = Answers {
            service: service.clone(),
            verdicts: app.verdicts.clone(),
            clients: app.clients.clone(),
            record: app.record.get().cloned(),
        };
        background.spawn("answers", Arc::new(answers).run());
        background.spawn("waiting leases", service.clone().renew_waiting_leases());
        background.spawn("deliveries", service.clone().report_deliveries());
        let ticker = Ticker {
            node: node.clone(),
            clock: context.clock,
            deadline_timer: context.deadline_timer,
            auth: context.auth,
        };
        let ticker = background.spawn("expiry ticker", ticker.run());
        background.spawn("model raise", raise_old_model(node.clone()));
        // Catch up first, because access tokens may have ended while this node was down. Serve even if catching up
        // fails: without a majority, nobody can change anything, and people want to see why.
        let caught_up = context.caught_up;
        background.spawn("catch-up", catch_up(node, caught_up.clone()));
        let _ = timeout(CATCH_UP_TIMEOUT, caught_up.cancelled()).await;
        app.serve(service.clone());
        Self {
            service,
            ticker,
            stopping: stopping.clone(),
        }
    }

    /// Stops the node. `clients` are the servers of its ports. Their connections end first, because closing the log
    /// waits for the disk.
    async fn stop(self, clients: JoinSet<()>, has_failed: bool) -> Result<(), ServeError> {
        let node = self.service.node();
        let drain_timeout = if has_failed {
            FAILED_DRAIN_TIMEOUT
        } else {
            // Hand the leadership over first, so that the other nodes can serve new requests immediately.
            node.resign().await;
            DRAIN_TIMEOUT
        };
        self.ticker.abort();
        self.stopping.cancel();
        drain_clients(clients, drain_timeout).await?;
        match stop_node(node).await {
            Err(error) if has_failed => {
                tracing::debug!(%error, "a failed node does not stop cleanly");
                Ok(())
            }
            stopped => stopped,
        }
    }
}

/// Cancels `caught_up` when the node has applied all that was committed before it started.
async fn catch_up(node: Arc<Node<LockMachine>>, caught_up: CancellationToken) {
    while node
        .read_barrier(Instant::now() + node.time_limit(CATCH_UP_TIMEOUT))
        .await
        .is_err()
    {
        // A node that cannot read fails at once.
        tokio::time::sleep(CATCH_UP_PAUSE).await;
    }
    caught_up.cancel();
}

/// Access tokens and certificate of the API.
#[derive(Clone)]
pub(crate) struct Protection {
    pub(super) auth: Arc<Auth>,
    pub(super) certificate: Option<Arc<Certificate>>,
    pub(super) restart_check: RestartCheck,
}

impl Protection {
    pub fn open(config: &ServeConfig) -> Result<Self, ServeError> {
        let auth = Auth::open(config.auth_file.as_deref(), config.initial_admin)
            .map_err(ServeError::Settings)?;
        config
            .issuer_access
            .check_files()
            .map_err(ServeError::Settings)?;
        let address = &config.node.member.service_address;
        let certificate = config
            .http_certificate
            .as_ref()
            .map(|(chain, key)| Certificate::open(chain, key, address))
            .transpose()
            .map_err(ServeError::Settings)?;
        Ok(Self {
            auth: Arc::new(auth),
            certificate: certificate.map(Arc::new),
            restart_check: RestartCheck::default(),
        })
    }
}

/// Waits until the HTTP server and the Redis server have finished their requests. Both must have been told to stop.
/// After `limit`, closes the remaining connections without an answer, which leaves their outcomes unknown.
async fn drain_clients(mut clients: JoinSet<()>, limit: Duration) -> Result<(), ServeError> {
    let ended = async {
        while let Some(ended) = clients.join_next().await {
            ended.map_err(io::Error::other)?;
        }
        Ok(())
    };
    timeout(limit, ended).await.unwrap_or_else(|_| {
        tracing::info!("some requests did not finish in time and are aborted");
        Ok(())
    })
}

async fn stop_node(node: &Node<LockMachine>) -> Result<(), ServeError> {
    node.stop().await.map_err(|error| {
        ServeError::Failed(format!("the log could not be closed cleanly: {error}"))
    })
}

/// Bootstraps a cluster of one node in an empty data directory; `run` then serves it.
pub async fn init(config: &ServeConfig) -> Result<(), ServeError> {
    if let Start::InitialPeers(_) | Start::Join(_) = config.node.start {
        // Otherwise, each machine would create its own cluster, and each cluster could grant the same lock.
        return Err(ServeError::Settings(anyhow!(
            "`init` makes a cluster of this node alone, but its settings name other nodes in `initial_peers` or `join`. \
             To make or join a cluster of several nodes, start `palisaded serve` on each of them, without `init`"
        )));
    }
    let (data_dir, member) = (&config.node.data_directory, config.node.member.clone());
    let others = config.node.remembered_peers().unwrap_or_default();
    if !others.is_empty() {
        return Err(ServeError::Settings(anyhow!(
            "`init` would make a second cluster, which grants the same locks: this node has been in a cluster with {}. \
             If it has lost its data, remove it with `palisade members remove`, and start it without `init`: it then \
             joins them. If their data is lost too, restore a backup. \
             To use this machine for another cluster, delete the directory {}.cluster",
            others.join(", "),
            data_dir.components().as_path().display()
        )));
    }
    let founded = match raft_core::bootstrap_alone(data_dir, member).await {
        Err(missing @ StartError::DataMissing { .. }) => {
            return Err(ServeError::Settings(anyhow!(explain_error(&missing))));
        }
        founded => founded?,
    };
    tracing::info!(
        node = %founded.node,
        cluster = %founded.cluster,
        data_dir = %data_dir.display(),
        "bootstrapped a cluster of one node; start it with `palisaded serve` and the same settings, and \
         other nodes with --join {}",
        config.node.member.peer_address
    );
    Ok(())
}

async fn start_node(
    config: &ServeConfig,
    ports: &impl Ports,
    auth: &Arc<Auth>,
) -> Result<(Arc<Node<LockMachine>>, NodeContext), StartError> {
    let record = config
        .record_applied
        .as_deref()
        .map(AppliedRecord::open)
        .transpose()
        .map_err(StartError::Storage)?;
    let context = NodeContext {
        check_invariants: config.check_invariants,
        record,
        auth: auth.clone(),
        span_inbox: config.record_limit.map(|_| SpanInbox::default()),
        has_unverified_peers: config.has_unverified_peers(),
        ..NodeContext::default()
    };
    loop {
        let machine = LockMachine::new(context.clone());
        let clock = ClusterClock::new(context.clock.clone());
        let start = ports.open_node(config.node.clone(), machine, clock);
        match warn_of_new_cluster(&config.node, start).await {
            Err(StartError::ClusterReplaced) => {
                tracing::info!("the peers have a new cluster; starting again")
            }
            started => return Ok((started?, context)),
        }
    }
}
