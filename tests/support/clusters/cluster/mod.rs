//! A cluster of real `palisaded serve` processes on loopback.

mod node;
mod pool;

use std::net::SocketAddr;
use std::ops::Range;
use std::path::Path;
use std::process::{Command, ExitStatus};
use std::sync::Arc;
use std::time::{Duration, Instant};

use faults::{Ports, Process};
use itertools::Itertools;
use nix::sys::signal::Signal;
use power_cut::{Cut, Fsync};
use serde_json::Value;
use tempfile::TempDir;

use crate::acquire::{Granted, SendAcquire};
use crate::binaries::{palisade_command, palisaded, run_to_end};
use crate::http::Http;
use crate::link::Links;
pub use node::NodeFiles;
use node::{Node, Origin};
pub use pool::PooledCluster;
use test_support::{Acquire, PATIENCE, eventually, until};

type Customise = Arc<dyn Fn(&NodeFiles, &mut Command) + Send + Sync>;

#[derive(Clone)]
pub struct ClusterBuilder {
    nodes: usize,
    arguments: Vec<String>,
    checks_invariants: bool,
    has_default_timeouts: bool,
    customise: Option<Customise>,
}

/// The other nodes of a cluster of three.
pub fn others(node: usize) -> [usize; 2] {
    [(node + 1) % 3, (node + 2) % 3]
}

/// A running cluster. Nodes are numbered from 0.
///
/// Dropping it kills every node. If the test is failing, it prints the ends of the nodes' logs. Otherwise it makes
/// the test fail if a node has panicked or ended by itself.
pub struct Cluster {
    nodes: Vec<Node>,
    ports: Vec<Ports>,
    folder: TempDir,
    builder: ClusterBuilder,
}

/// Makes every fsync that a program does in the folder `data` take longer by `pause`.
pub fn slow_syncs(command: &mut Command, data: &Path, pause: Duration) {
    let disk = Cut::begin(data, data.with_extension("kept")).unwrap();
    disk.with_fsync(Fsync::Slow(pause)).env_for(command);
}

/// Replaces `command` by `other`, which gets the arguments and the environment of `command`.
pub fn replace_program(command: &mut Command, mut other: Command) {
    other.args(command.get_args());
    for (name, value) in command.get_envs() {
        match value {
            Some(value) => other.env(name, value),
            None => other.env_remove(name),
        };
    }
    *command = other;
}

impl ClusterBuilder {
    /// Adds arguments of `palisaded serve` for every node.
    pub fn arguments<S: Into<String>>(mut self, arguments: impl IntoIterator<Item = S>) -> Self {
        self.arguments.extend(arguments.into_iter().map(Into::into));
        self
    }

    /// Turns off the check of the model's invariants after every entry. Production runs without this check too.
    pub fn unchecked(mut self) -> Self {
        self.checks_invariants = false;
        self
    }

    /// Gives elections and requests the timeouts of the product, in place of the long ones of tests. Only for benchmarks
    /// and for tests in a module `real_time`.
    pub fn default_timeouts(mut self) -> Self {
        self.has_default_timeouts = true;
        self
    }

    /// Changes each node's command before every start.
    pub fn customise(
        mut self,
        customise: impl Fn(&NodeFiles, &mut Command) + Send + Sync + 'static,
    ) -> Self {
        self.customise = Some(Arc::new(customise));
        self
    }

    /// Makes every fsync take longer by `pause`. Replaces [`Self::customise`].
    pub fn slow_syncs(self, pause: Duration) -> Self {
        self.customise(move |files, command| slow_syncs(command, &files.data, pause))
    }

    /// Limits the files that each node can have open. Replaces [`Self::customise`].
    pub fn open_files(self, most: u64) -> Self {
        self.customise(move |_, command| {
            let mut limited = Command::new("sh");
            let script = format!(r#"ulimit -n {most} && exec "$0" "$@""#);
            limited.args(["-c", &script]).arg(command.get_program());
            replace_program(command, limited);
        })
    }

    /// Starts the nodes and waits until every one serves linearizable reads.
    pub async fn start(self) -> Cluster {
        if self.nodes == 1 {
            return self.init().await;
        }
        let mut cluster = self.prepare();
        cluster.launch().await;
        cluster.wait_ready().await;
        cluster
    }

    /// Chooses ports and folders and starts nothing.
    pub fn prepare(&self) -> Cluster {
        let folder = TempDir::with_prefix("palisade-test-").expect("a folder for the cluster");
        let ports = Ports::free(2 * self.nodes).expect("free ports");
        let (http, peer) = ports.numbers().split_at(self.nodes);
        let address = |port: &u16| SocketAddr::from(([127, 0, 0, 1], *port));
        let origin = Origin::InitialPeers(peer.iter().map(address).join(","));
        let nodes = (0..self.nodes).map(|number| {
            let (http, peer) = (address(&http[number]), address(&peer[number]));
            self.node(folder.path(), number, http, peer, origin.clone())
        });
        Cluster {
            nodes: nodes.collect(),
            ports: vec![ports],
            folder,
            builder: self.clone(),
        }
    }

    fn node(
        &self,
        folder: &Path,
        number: usize,
        http: SocketAddr,
        peer: SocketAddr,
        origin: Origin,
    ) -> Node {
        let name = format!("n{}", number + 1);
        let mut arguments = self.arguments.clone();
        if self.checks_invariants {
            arguments.push("--check-invariants".to_owned());
        }
        Node {
            http,
            peer,
            origin,
            arguments,
            variables: Vec::new(),
            files: NodeFiles {
                number,
                data: folder.join(&name),
            },
            has_default_timeouts: self.has_default_timeouts,
            customise: self.customise.clone(),
            process: Process::new(&name, folder.join(format!("{name}.log"))),
            logged_before: 0,
        }
    }

    /// Bootstraps a cluster of one with `palisaded init` and starts its node.
    async fn init(self) -> Cluster {
        assert_eq!(self.nodes, 1, "init bootstraps a cluster of one");
        let mut cluster = self.prepare();
        let node = &mut cluster.nodes[0];
        node.origin = Origin::Existing;
        let output = palisaded()
            .args(["init", "--name", node.process.name(), "--data-dir"])
            .arg(&node.files.data)
            .args(["--listen-http", &node.http.to_string()])
            .args(["--listen-peer", &node.peer.to_string()])
            .output()
            .expect("palisaded starts");
        assert!(output.status.success(), "{output:?}");
        node.start();
        cluster.wait_ready().await;
        cluster
    }
}

impl Cluster {
    pub fn builder(nodes: usize) -> ClusterBuilder {
        ClusterBuilder {
            nodes,
            arguments: Vec::new(),
            checks_invariants: true,
            has_default_timeouts: false,
            customise: None,
        }
    }

    /// Starts three nodes, and waits until they are ready.
    pub async fn start() -> Self {
        Self::builder(3).start().await
    }

    /// Starts the nodes and waits until each answers HTTP, even if it is not a member yet.
    pub async fn launch(&mut self) {
        self.restart_all();
        for node in &mut self.nodes {
            let http = node.client();
            eventually("a node answers /healthz", async || {
                let ended = node.process.exit_status();
                assert!(ended.is_none(), "a node ended:\n{}", node.process.log());
                http.try_get("/healthz").await.ok()
            })
            .await;
        }
    }

    /// Replaces the additional environment variables of these nodes, from their next start on.
    pub fn set_variables(&mut self, nodes: Range<usize>, variables: &[(&str, &str)]) {
        let owned = |&(name, value): &(&str, &str)| (name.to_owned(), value.to_owned());
        for node in &mut self.nodes[nodes] {
            node.variables = variables.iter().map(owned).collect();
        }
    }

    /// Starts a new node with additional arguments. The node joins through all existing nodes. Returns the node's
    /// number, without waiting until it has joined.
    pub fn join(&mut self, arguments: &[&str]) -> usize {
        let [http, peer] = self.free_addresses();
        let number = self.nodes.len();
        let origin = Origin::Join(self.nodes.iter().map(|node| node.peer).join(","));
        let builder = self.builder.clone().arguments(arguments.iter().copied());
        let mut node = builder.node(self.folder.path(), number, http, peer, origin);
        node.start();
        self.nodes.push(node);
        number
    }

    /// Puts a proxy in front of each node's peer port. Call this before the nodes first start.
    pub fn link_peers(&mut self) -> Links {
        let links = Links::before(self.nodes.iter().map(|node| node.peer).collect());
        for (node, address) in self.nodes.iter_mut().zip(&links.addresses) {
            let advertise = ["--advertise-peer".to_owned(), address.to_string()];
            node.arguments.extend(advertise);
            node.origin = Origin::InitialPeers(links.addresses.iter().join(","));
        }
        links
    }

    /// Puts a proxy in front of each node's HTTP port.
    pub async fn link_clients(&self) -> Links {
        Links::ready_before(
            (0..self.len())
                .map(|node| self.http_address(node))
                .collect(),
        )
        .await
    }

    /// Returns a [`palisade_command`] for this cluster, with the words of `line` as arguments.
    pub fn palisade(&self, line: &str) -> tokio::process::Command {
        let mut command = palisade_command();
        command.args(line.split_whitespace());
        command.env("PALISADE_ENDPOINTS", self.endpoints().join(","));
        command
    }

    /// Runs the command of [`Cluster::palisade`] with [`run_to_end`].
    pub async fn run_palisade(&self, line: &str, status: i32) -> (String, String) {
        run_to_end(&mut self.palisade(line), status).await
    }

    pub async fn node_id(&self, node: usize) -> String {
        let view = self.http(node).cluster().await;
        view["answered_by"].as_str().expect("an id").to_owned()
    }

    /// Returns this node's own entry in the list of members that it reports.
    pub async fn member(&self, node: usize) -> Value {
        let mut view = self.http(node).cluster().await;
        let own = view["answered_by"].take();
        let member = view["members"]
            .as_array()
            .into_iter()
            .flatten()
            .find(|member| member["node_id"] == own);
        member.expect("it is a member").clone()
    }

    /// The number of nodes, running or not.
    #[expect(clippy::len_without_is_empty, reason = "a cluster is never empty")]
    pub fn len(&self) -> usize {
        self.nodes.len()
    }

    pub fn http(&self, node: usize) -> Http {
        self.nodes[node].client()
    }

    /// Clients for the nodes of a cluster of three.
    pub fn each(&self) -> [Http; 3] {
        [0, 1, 2].map(|node| self.http(node))
    }

    pub fn clients(&self, nodes: impl IntoIterator<Item = usize>) -> Vec<Http> {
        nodes.into_iter().map(|node| self.http(node)).collect()
    }

    /// `http://host:port` of every node.
    pub fn endpoints(&self) -> Vec<String> {
        let base = |node: &Node| format!("http://{}", node.http);
        self.nodes.iter().map(base).collect()
    }

    pub fn http_address(&self, node: usize) -> SocketAddr {
        self.nodes[node].http
    }

    pub fn peer_address(&self, node: usize) -> SocketAddr {
        self.nodes[node].peer
    }

    pub fn files(&self, node: usize) -> &NodeFiles {
        &self.nodes[node].files
    }

    /// The log of all starts of this node. A running node writes its log in the background, so wait for a line that
    /// must be there, for example with [`Cluster::until_logged`].
    pub fn log(&self, node: usize) -> String {
        self.nodes[node].process.log()
    }

    /// Acquires locks through one node: `name-0`, `name-1`, and so on.
    pub async fn take(&self, node: usize, name: &str, count: usize) -> Vec<Granted> {
        let mut granted = Vec::new();
        for number in 0..count {
            let request = Acquire::new(&format!("{name}-{number}"));
            granted.push(request.granted(&self.http(node)).await);
        }
        granted
    }

    /// What this node has logged since its last start.
    pub fn new_log(&self, node: usize) -> String {
        self.log(node).split_off(self.nodes[node].logged_before)
    }

    /// Waits until this node has logged all these words since its last start.
    pub async fn until_logged(&self, node: usize, words: &[&str]) {
        until(&format!("n{} logs {words:?}", node + 1), async || {
            let log = self.new_log(node);
            words.iter().all(|words| log.contains(words))
        })
        .await;
    }

    pub fn folder(&self) -> &Path {
        self.folder.path()
    }

    pub fn pid(&self, node: usize) -> u32 {
        self.nodes[node].process.pid().expect("a running node")
    }

    /// Sends SIGKILL and waits for the end of the process.
    pub fn kill9(&mut self, node: usize) {
        self.nodes[node].process.kill().unwrap();
    }

    /// Sends SIGKILL to all running nodes at once.
    pub fn kill9_all(&mut self) {
        for node in self.running() {
            let process = &mut self.nodes[node].process;
            process.signal(Signal::SIGKILL).unwrap();
        }
        for node in self.running() {
            self.kill9(node);
        }
    }

    /// Sends SIGSTOP, so that the node hangs with open sockets. Returns when all its threads have stopped.
    pub fn stop(&mut self, node: usize) {
        let process = &mut self.nodes[node].process;
        process.pause().unwrap();
        let deadline = Instant::now() + PATIENCE;
        while !process.has_stopped() {
            assert!(Instant::now() < deadline, "the node does not stop");
            std::thread::sleep(Duration::from_millis(1));
        }
    }

    pub fn cont(&mut self, node: usize) {
        self.nodes[node].process.resume().unwrap();
    }

    fn running_others(&self, node: usize) -> Vec<usize> {
        let mut running = self.running();
        running.retain(|other| *other != node);
        running
    }

    pub fn kill9_others(&mut self, node: usize) {
        for other in self.running_others(node) {
            self.kill9(other);
        }
    }

    pub fn stop_others(&mut self, node: usize) {
        for other in self.running_others(node) {
            self.stop(other);
        }
    }

    pub fn cont_others(&mut self, node: usize) {
        for other in self.running_others(node) {
            self.cont(other);
        }
    }

    /// Sends SIGTERM and waits for the end of the process, which must succeed.
    pub async fn terminate(&mut self, node: usize) {
        let process = &mut self.nodes[node].process;
        let status = process.terminate(PATIENCE).await.unwrap();
        assert!(status.success(), "{status} after SIGTERM");
    }

    /// Starts a stopped node again, without waiting for it.
    pub fn restart(&mut self, node: usize) {
        self.nodes[node].start();
    }

    /// Starts a stopped node again, and waits until it serves.
    pub async fn restart_and_wait(&mut self, node: usize) {
        self.restart(node);
        self.wait_node_ready(node).await;
    }

    pub fn restart_all(&mut self) {
        for node in &mut self.nodes {
            if !node.is_running() {
                node.start();
            }
        }
    }

    /// Starts every stopped node again, and waits until all nodes serve.
    pub async fn restart_all_and_wait(&mut self) {
        self.restart_all();
        self.wait_ready().await;
    }

    /// Waits until a node ends by itself, as the test expects.
    pub async fn wait_end(&mut self, node: usize) -> ExitStatus {
        let process = &mut self.nodes[node].process;
        eventually("a node ends by itself", async || process.take_exit_status()).await
    }

    /// Waits until a node fails, as the test expects. Since its last start, it must have logged all these words.
    pub async fn wait_failure(&mut self, node: usize, words: &[&str]) {
        assert_eq!(self.wait_end(node).await.code(), Some(1));
        let log = self.new_log(node);
        for words in words {
            assert!(log.contains(words), "no `{words}` in {log}");
        }
    }

    pub fn wipe(&mut self, node: usize) {
        let node = &self.nodes[node];
        assert!(!node.is_running(), "stop a node before wiping it");
        std::fs::remove_dir_all(&node.files.data).expect("the data directory can be deleted");
    }

    /// Returns the nodes that have a process, including nodes that are paused by SIGSTOP.
    pub fn running(&self) -> Vec<usize> {
        let runs = |number: &usize| self.nodes[*number].is_running();
        (0..self.nodes.len()).filter(runs).collect()
    }

    /// Waits until every running node serves linearizable reads.
    pub async fn wait_ready(&self) {
        for node in self.running() {
            self.wait_node_ready(node).await;
        }
    }

    /// Waits until this node serves linearizable reads.
    pub async fn wait_node_ready(&self, node: usize) {
        let what = format!("n{} is ready", node + 1);
        eventually(&what, async || {
            let reply = self.http(node).try_get("/readyz").await;
            reply.ok().filter(|reply| reply.status == 200)
        })
        .await;
    }

    /// Waits until one of the `asked` nodes reports that it leads, and returns that node. Do not ask a node that is
    /// paused by SIGSTOP: it does not answer.
    pub async fn leader_among(&self, asked: &[usize]) -> usize {
        eventually("a node leads", async || {
            for &node in asked {
                let Ok(reply) = self.http(node).try_get("/v1/cluster").await else {
                    continue;
                };
                let own = &reply.body["answered_by"];
                let mut members = reply.body["members"].as_array().into_iter().flatten();
                if members.any(|member| member["node_id"] == *own && member["role"] == "leader") {
                    return Some(node);
                }
            }
            None
        })
        .await
    }

    pub async fn leader(&self) -> usize {
        self.leader_among(&self.running()).await
    }

    pub async fn follower(&self) -> usize {
        let leader = self.leader().await;
        self.running_others(leader)[0]
    }

    fn free_addresses(&mut self) -> [SocketAddr; 2] {
        let ports = Ports::free(2).expect("free ports");
        let address = |at: usize| SocketAddr::from(([127, 0, 0, 1], ports.numbers()[at]));
        let addresses = [address(0), address(1)];
        self.ports.push(ports);
        addresses
    }

    /// Whether every node runs and none has panicked.
    fn is_sound(&mut self) -> bool {
        self.nodes.iter_mut().all(|node| {
            let process = &mut node.process;
            process.exit_status().is_none() && process.panics().is_empty()
        })
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        let mut problems = Vec::new();
        for node in &mut self.nodes {
            let ended = node.end();
            let panics = node.process.panics();
            let name = node.process.name();
            if let Some(status) = ended {
                problems.push(format!("{name} ended by itself: {status}"));
            }
            problems.extend(panics.iter().map(|line| format!("{name} panicked: {line}")));
        }
        if std::thread::panicking() || !problems.is_empty() {
            self.nodes.iter().for_each(Node::print_log);
        }
        let problems = problems.join("\n");
        if std::thread::panicking() {
            eprintln!("{problems}");
        } else {
            assert!(problems.is_empty(), "{problems}");
        }
    }
}
