//! `palisaded dev`: a cluster of `palisaded serve` processes on this machine, for development. It does not
//! restart nodes that end.

use std::collections::HashSet;
use std::fs::{DirBuilder, File, TryLockError};
use std::io::{self, Read, Write};
use std::net::SocketAddr;
use std::os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use axum::http::Uri;
use clap::Args;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use itertools::Itertools;
use lock_api::{DEFAULT_HTTP_PORT, DEFAULT_PEER_PORT, DEFAULT_REDIS_PORT, path};
use raft_core::{Config, Member, Start};
use serde::{Deserialize, Serialize};
use tokio::net::TcpSocket;
use tokio::process::{Child, Command};
use tokio::time::{sleep, timeout};

use crate::files::trusted_authorities::trust_nobody;
use crate::http_client::{HttpClient, Limits};

/// Prints a line, and ignores errors. So the cluster keeps running if standard output is closed, as with `| head`.
macro_rules! say {
    ($($text:tt)*) => {{
        let _ = writeln!(io::stdout(), $($text)*);
    }};
}

/// Nodes that do not stop within this time are killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);
/// If the cluster is not ready within this time, a message says so.
const READY_TIMEOUT: Duration = Duration::from_secs(60);
const READY_PAUSE: Duration = Duration::from_millis(100);
const REQUEST_LIMITS: Limits = Limits {
    connect_timeout: None,
    timeout: Duration::from_secs(2),
    max_answer_bytes: 64 << 10,
};

/// The nodes do not inherit these variables, because they conflict with the settings of a development cluster.
const CONFLICTING_VARIABLES: [&str; 6] = [
    "PALISADE_BOOTSTRAP_UNTIL",
    "PALISADE_INITIAL_PEERS",
    "PALISADE_JOIN",
    "PALISADE_LEARNER",
    "PALISADE_ADVERTISE_HTTP",
    "PALISADE_ADVERTISE_PEER",
];

#[derive(Args, Clone, Debug)]
pub struct DevArgs {
    /// Number of nodes
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=9))]
    pub nodes: u16,

    /// Directory for the nodes' data and logs. If it contains a cluster, that cluster starts again. The number of nodes
    /// and the peer ports must then be the same as before
    #[arg(long, value_name = "DIR", default_value = "./palisade-data")]
    pub data: PathBuf,

    /// HTTP port of the first node; the other nodes use the following ports. With 0, the operating system chooses free
    /// ports, and 0 is also the default of the other two kinds of ports
    #[arg(long, default_value_t = DEFAULT_HTTP_PORT)]
    pub http_port: u16,

    /// Peer port of the first node; the other nodes use the following ports. 0 for any free ports
    #[arg(long, default_value_t = DEFAULT_PEER_PORT, default_value_if("http_port", "0", "0"))]
    pub peer_port: u16,

    /// Port of the first node for clients that speak the Redis protocol; the other nodes use the following ports. 0 for
    /// any free ports
    #[arg(long, default_value_t = DEFAULT_REDIS_PORT, default_value_if("http_port", "0", "0"))]
    pub redis_port: u16,

    /// Stop when standard input is closed. With a pipe as standard input, the cluster never outlives the test that has
    /// started it
    #[arg(long)]
    pub stop_with_stdin: bool,
}

/// Starts the nodes, prints their addresses, and stops them when `shutdown` resolves.
pub async fn run(args: DevArgs, shutdown: impl Future<Output = ()>) -> io::Result<()> {
    // Make sure that the ports and the data directory belong to this cluster.
    let mut reservations = Vec::new();
    let http = args.addresses(args.http_port, &mut reservations)?;
    let mut peer = args.addresses(args.peer_port, &mut reservations)?;
    let redis = args.addresses(args.redis_port, &mut reservations)?;
    check_ports_are_free(&args, [&http, &peer, &redis].into_iter().flatten())?;
    let (_lock, earlier_peers) = lock_data_dir(&args, &peer)?;
    if let Some(earlier) = earlier_peers {
        check_ports_are_free(&args, earlier.iter())?;
        peer = earlier;
    }
    forget_deleted_cluster(&args)?;
    let (nodes, data) = (args.nodes, args.data.display());
    say!("Palisade, {nodes} nodes, data in {data}");
    // Start the nodes.
    let peers = peer.iter().join(",");
    let (mut running, mut inputs) = (FuturesUnordered::new(), Vec::new());
    for number in 0..http.len() {
        let name = format!("n{}", number + 1);
        let log = args.data.join(format!("{name}.log"));
        let [http, peer, redis] = [http[number], peer[number], redis[number]];
        let mut node = start_node(&args, &name, &log, [http, peer, redis], &peers)?;
        let Some(pid) = node.id() else {
            let why = format!("{name} exited immediately; see {}", log.display());
            return Err(io::Error::other(why));
        };
        say!(
            "  {name}  http://{http}  redis://{redis}  pid {pid}  log {}",
            log.display()
        );
        inputs.push(node.stdin.take());
        running.push(async move { (name, node.wait().await) });
    }
    // Report what happens to the nodes, until somebody stops the cluster or all nodes have ended.
    tokio::pin!(shutdown);
    let client = HttpClient::new(trust_nobody().map_err(io::Error::other)?, REQUEST_LIMITS);
    let ready = timeout(READY_TIMEOUT, wait_until_ready(&client, &http));
    tokio::pin!(ready);
    let mut waits_for_ready = true;
    loop {
        tokio::select! {
            () = &mut shutdown => break,
            ready = &mut ready, if waits_for_ready => {
                waits_for_ready = false;
                match ready {
                    Ok(()) => say!("ready; stop with Ctrl-C"),
                    Err(_) => say!("not ready within 60 s; see the logs"),
                }
            }
            ended = running.next() => match ended {
                Some((name, status)) => say!(
                    "{name} exited ({}); see its log. To restart it, stop and start `palisaded dev` \
                     with the same --data",
                    status?
                ),
                None => return Err(io::Error::other("all nodes have exited; see their logs")),
            },
        }
    }
    say!("stopping");
    // Stop the nodes by closing their standard input. Nodes that take too long are killed when `running` is dropped.
    drop(inputs);
    let all_ended = async { while running.next().await.is_some() {} };
    if timeout(STOP_TIMEOUT, all_ended).await.is_err() {
        say!("some nodes did not stop in time and will be killed");
    }
    Ok(())
}

/// Makes the error for settings that contradict each other or the existing data.
fn invalid(why: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, why.into())
}

impl DevArgs {
    /// Returns the addresses of all nodes. `first` is the port of the first node. If it is 0, the ports are free ones,
    /// and the operating system gives them to nobody else while `reservations` exists.
    fn addresses(
        &self,
        first: u16,
        reservations: &mut Vec<TcpSocket>,
    ) -> io::Result<Vec<SocketAddr>> {
        if first == 0 {
            return (0..self.nodes)
                .map(|_| {
                    let socket = TcpSocket::new_v4()?;
                    socket.bind(SocketAddr::from(([127, 0, 0, 1], 0)))?;
                    // Lets the node bind the same port, because this socket does not listen.
                    socket.set_reuseaddr(true)?;
                    let address = socket.local_addr();
                    reservations.push(socket);
                    address
                })
                .collect();
        }
        let ports = (0..self.nodes).map(|number| first.checked_add(number));
        let addresses = ports.map(|port| Some(SocketAddr::from(([127, 0, 0, 1], port?))));
        addresses
            .collect::<Option<_>>()
            .ok_or_else(|| invalid("the nodes would need ports above 65535"))
    }
}

/// The settings of an existing cluster that cannot be changed.
#[derive(Debug, Serialize, Deserialize)]
struct FixedSettings {
    nodes: u16,
    peer_port: u16,
    /// The addresses that the operating system chose, if `peer_port` is 0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    chosen_peers: Option<Vec<SocketAddr>>,
}

/// Creates the data directory, or checks that the settings match the cluster in it. The directory is locked
/// until the returned file is dropped. If that cluster began with `--peer-port 0`, also returns its peer addresses,
/// which replace `peers`.
fn lock_data_dir(
    args: &DevArgs,
    peers: &[SocketAddr],
) -> io::Result<(File, Option<Vec<SocketAddr>>)> {
    let data = args.data.display();
    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(&args.data)
        .map_err(|error| io::Error::new(error.kind(), format!("--data {data}: {error}")))?;
    let path = args.data.join("dev.json");
    let in_file =
        |error: io::Error| io::Error::new(error.kind(), format!("{}: {error}", path.display()));
    let mut file = File::options()
        .read(true)
        .write(true)
        .create(true)
        .truncate(false)
        .open(&path)
        .map_err(in_file)?;
    match file.try_lock() {
        Ok(()) => {}
        Err(TryLockError::WouldBlock) => {
            let why =
                format!("another `palisaded dev` runs with {data}; stop it, or use another --data");
            return Err(io::Error::other(why));
        }
        Err(TryLockError::Error(error)) => return Err(in_file(error)),
    }
    let requested = FixedSettings {
        nodes: args.nodes,
        peer_port: args.peer_port,
        chosen_peers: (args.peer_port == 0).then(|| peers.to_vec()),
    };
    let mut text = String::new();
    file.read_to_string(&mut text).map_err(in_file)?;
    let has_run = args.data.join("n1").exists();
    match serde_json::from_str::<FixedSettings>(&text) {
        Ok(FixedSettings {
            nodes, peer_port, ..
        }) if has_run && (nodes, peer_port) != (args.nodes, args.peer_port) => {
            Err(invalid(format!(
                "{data} contains a cluster of {nodes} nodes with peer ports from {peer_port} on. Continue it \
                 with --nodes {nodes} --peer-port {peer_port}, or use another --data"
            )))
        }
        Ok(found) if has_run => Ok((file, found.chosen_peers)),
        // The file is incomplete, or an older version wrote it.
        Err(_) if has_run => Ok((file, None)),
        _ => {
            let text = serde_json::to_vec(&requested)?;
            file.set_len(0).map_err(in_file)?;
            file.write_all_at(&text, 0).map_err(in_file)?;
            Ok((file, None))
        }
    }
}

/// Lets the nodes bootstrap a new cluster if somebody has deleted the data of all of them.
fn forget_deleted_cluster(args: &DevArgs) -> io::Result<()> {
    let mut nodes = (1..=args.nodes).map(|number| args.data.join(format!("n{number}")));
    let is_deleted = |node: PathBuf| {
        let config = Config::new(node, Member::default(), Start::Existing);
        matches!(config.has_cluster(), Ok(false))
    };
    if !nodes.clone().all(is_deleted) {
        return Ok(());
    }
    nodes.try_for_each(
        |node| match std::fs::remove_dir_all(node.with_extension("cluster")) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed,
        },
    )
}

/// Fails if other processes already listen on the addresses. These processes would be mistaken for our nodes.
fn check_ports_are_free<'a>(
    args: &DevArgs,
    addresses: impl Iterator<Item = &'a SocketAddr>,
) -> io::Result<()> {
    let mut seen = HashSet::new();
    for address in addresses {
        if !seen.insert(address) {
            return Err(invalid(format!(
                "--http-port, --peer-port and --redis-port must be at least {} apart, because each node uses one port \
                 of each kind",
                args.nodes
            )));
        }
        std::net::TcpListener::bind(address).map_err(|error| {
            io::Error::other(format!(
                "cannot listen on {address}: {error}. Is another `palisaded dev` running? For a second \
                 cluster, set --http-port, --peer-port, --redis-port and --data"
            ))
        })?;
    }
    Ok(())
}

fn start_node(
    args: &DevArgs,
    name: &str,
    log: &Path,
    [http, peer, redis]: [SocketAddr; 3],
    peers: &str,
) -> io::Result<Child> {
    // The log has the names of locks.
    let log = File::options()
        .create(true)
        .append(true)
        .mode(0o600)
        .open(log)?;
    user_input::close_to_others(&log)?;
    let mut command = Command::new(std::env::current_exe()?);
    command
        .args(["serve", "--name", name, "--data-dir"])
        .arg(args.data.join(name))
        .args(["--listen-http", &http.to_string()])
        .args(["--listen-redis", &redis.to_string()])
        .args(["--listen-peer", &peer.to_string()])
        // Also stops the nodes if this process is killed.
        .arg("--stop-with-stdin")
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(log)
        // Ctrl-C must only reach this process, which then stops the nodes.
        .process_group(0)
        .kill_on_drop(true);
    for variable in CONFLICTING_VARIABLES {
        command.env_remove(variable);
    }
    match args.nodes {
        1 => command.arg("--alone"),
        _ => command.args(["--initial-peers", peers]),
    };
    command.spawn()
}

async fn wait_until_ready(client: &HttpClient, nodes: &[SocketAddr]) {
    for node in nodes {
        let url: Uri = format!("http://{node}{}", path::READYZ)
            .parse()
            .unwrap_or_default();
        let is_ready = async || {
            let answer = client.get(url.clone(), None).await;
            answer.is_ok_and(|answer| answer.status().is_success())
        };
        while !is_ready().await {
            sleep(READY_PAUSE).await;
        }
    }
}
