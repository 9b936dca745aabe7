//! Runs a cluster of real processes on this machine. Every link between two nodes, or between a client and a node, has
//! a proxy. The nemesis uses this module to start, kill and pause nodes, and learns whether that worked.

use std::net::SocketAddr;
use std::os::unix::process::ExitStatusExt;
use std::process::Stdio;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use faults::{Preload, Process, ProcessState, Proxies};
use itertools::Itertools;
use parking_lot::Mutex;

use crate::children::bind_to_this_thread;
use crate::command::{error_text, message};
use crate::run_directory::{ClusterSample, NodeSample, RunDirectory};
use crate::system::{AdminRequest, Membership, NodeSpec, NodeStatus, System};

/// How long a node may take to serve after the first start. A run has 2 minutes for its whole start, and this leaves
/// the time to say which node is late.
const START_LIMIT: Duration = Duration::from_secs(115);
/// After this time, the user is told about a node that listens only at other ports. It may still open the right one.
const OTHER_PORTS_HINT: Duration = Duration::from_secs(6);
const NO_URING: &str = " (it asked for io_uring or io_submit, which no program has while its disk is watched: run it \
                        without the faults `power` and `disk`)";
/// How many of a node's last lines are shown after it has exited.
const LAST_LINES: usize = 5;
const TERMINATE_LIMIT: Duration = Duration::from_secs(20);

pub(crate) struct Node {
    pub(crate) spec: NodeSpec,
    pub(crate) membership: Membership,
    /// The members to which this node was announced before its first start.
    joins: Vec<NodeSpec>,
    pub(crate) process: Process,
    pub(crate) preload: Preload,
    /// The current fault may make the node exit.
    pub(crate) may_exit: bool,
    pub(crate) more_arguments: Vec<String>,
}

/// A new node that replaces a member of an adapter's system.
#[derive(Clone, Copy)]
pub(crate) struct Replacement {
    pub(crate) spare: usize,
    pub(crate) leaving: usize,
    /// Whether a member has confirmed that the new node will join.
    pub(crate) is_announced: bool,
}

/// How nodes reacted to a requested stop.
pub(crate) struct Stopped {
    /// Describes the nodes that crashed or did not end.
    pub(crate) problems: Vec<String>,
    pub(crate) exit_statuses: Vec<String>,
}

pub(crate) struct Cluster {
    /// All nodes, including spare ones that have not been started.
    pub(crate) nodes: Vec<Node>,
    pub(crate) members: Vec<usize>,
    pub(crate) network: Proxies,
    pub(crate) system: Arc<System>,
    /// For each client, the addresses that it dials to reach the nodes.
    pub(crate) client_addresses: Vec<Vec<SocketAddr>>,
    states: Arc<Mutex<Vec<ProcessState>>>,
    /// Unexpected exits stay here until they are reported, even if a fault starts the node again.
    unreported_exits: Vec<String>,
    /// While a fault is injected or healed: when it stops waiting for nodes, however busy the machine is.
    pub(crate) patience_ends: Option<tokio::time::Instant>,
    pub(crate) unfinished_replacement: Option<Replacement>,
    /// Stays set if [`Self::terminate`] is cancelled.
    terminating: Option<usize>,
}

impl Cluster {
    /// Assigns addresses and folders, and starts the proxies but no node.
    pub(crate) fn new(
        system: Arc<System>,
        directory: &RunDirectory,
        members: usize,
        spares: usize,
        clients: usize,
        seed: u64,
    ) -> Result<Self> {
        let (network, layout) = Proxies::build(members + spares, clients, system.peer_ports, seed)
            .context("the network cannot be set up")?;
        let peers: Vec<SocketAddr> = layout.nodes[..members]
            .iter()
            .map(|node| node.advertised_peer)
            .collect();
        let mut nodes = Vec::new();
        for (number, addresses) in layout.nodes.iter().enumerate() {
            let name = format!("n{}", number + 1);
            let folder = directory.node(&name);
            std::fs::create_dir_all(&folder).with_context(|| folder.display().to_string())?;
            nodes.push(Node {
                process: Process::new(&name, folder.join("log")),
                spec: NodeSpec {
                    name,
                    addresses: *addresses,
                    data: folder.join("data"),
                    applied: folder.join("applied.jsonl"),
                },
                membership: if number < members {
                    Membership::Bootstrap(peers.clone())
                } else {
                    Membership::Join(peers.clone())
                },
                joins: Vec::new(),
                preload: Preload::default(),
                may_exit: false,
                more_arguments: Vec::new(),
            });
        }
        Ok(Cluster {
            states: Arc::new(Mutex::new(vec![ProcessState::Down; nodes.len()])),
            nodes,
            members: (0..members).collect(),
            network,
            system,
            client_addresses: layout.clients,
            unreported_exits: Vec::new(),
            patience_ends: None,
            unfinished_replacement: None,
            terminating: None,
        })
    }

    /// Sets up the libraries that disk faults and clock faults preload into the nodes. Call this before the first start.
    pub(crate) fn set_up_preload(&mut self, with_disk: bool, with_faketime: bool) -> Result<()> {
        for node in &mut self.nodes {
            let preload = Preload::new(&node.spec.data, with_disk, with_faketime)?;
            node.preload = match self.system.adapter() {
                // Only Palisade must survive the loss of a synced file whose directory was not synced.
                None => preload,
                Some(_) => preload.keeping_names(),
            };
        }
        Ok(())
    }

    pub(crate) fn name(&self, node: usize) -> &str {
        &self.nodes[node].spec.name
    }

    /// The names of several nodes: `n1 n3`.
    pub(crate) fn names(&self, nodes: &[usize]) -> String {
        nodes.iter().map(|node| self.name(*node)).join(" ")
    }

    pub(crate) fn state(&self, node: usize) -> ProcessState {
        self.nodes[node].process.state()
    }

    pub(crate) fn running_members(&self) -> Vec<usize> {
        let runs = |node: &usize| self.state(*node) == ProcessState::Running;
        self.members.iter().copied().filter(runs).collect()
    }

    /// The running members, without those that are still starting.
    pub(crate) fn listening_members(&self) -> Vec<usize> {
        let mut members = self.running_members();
        members.retain(|node| self.network.is_listening(*node));
        members
    }

    pub(crate) fn find_unused_node(&self) -> Result<usize> {
        (0..self.nodes.len())
            .find(|node| !self.nodes[*node].process.log_file().exists())
            .context("no spare node is left")
    }

    pub(crate) fn start(&mut self, number: usize) -> Result<()> {
        let node = &mut self.nodes[number];
        let mut command = self
            .system
            .start_command(&node.spec, &node.membership, &node.joins);
        command.args(&node.more_arguments);
        node.preload.prepare(&mut command);
        bind_to_this_thread(&mut command);
        node.process.start(command.stdin(Stdio::null()))?;
        self.network.set_node_process(number, node.process.pid());
        self.publish_state(number);
        Ok(())
    }

    fn publish_state(&self, number: usize) {
        self.states.lock()[number] = self.state(number);
    }

    fn clean_up_after(&mut self, number: usize, pid: Option<u32>) {
        self.network.set_node_process(number, None);
        self.publish_state(number);
        if let Some(pid) = pid {
            self.nodes[number].preload.clean_up(pid);
        }
    }

    pub(crate) fn kill(&mut self, number: usize) -> Result<()> {
        let pid = self.nodes[number].process.pid();
        // The kill must not hide that the node has just crashed.
        self.record_exit(number);
        if pid.is_some() && self.state(number) == ProcessState::Down {
            return Ok(());
        }
        self.nodes[number].process.kill()?;
        self.clean_up_after(number, pid);
        Ok(())
    }

    /// Sends SIGTERM and waits until the node exits. Fails if the node crashes or does not exit. An exit status other
    /// than 0 is only described in the result, because programs choose it freely (Java uses 143).
    pub(crate) async fn terminate(&mut self, number: usize) -> Result<Option<String>> {
        if let Some(problem) = self.record_exit(number) {
            bail!(problem);
        }
        self.network.set_node_process(number, None);
        let process = &mut self.nodes[number].process;
        let pid = process.pid();
        self.terminating = Some(number);
        let ended = process.terminate(TERMINATE_LIMIT).await;
        self.terminating = None;
        self.clean_up_after(number, pid);
        let status = ended?;
        let ended = || format!("{} exited with {status} after SIGTERM", self.name(number));
        match status.signal() {
            None => Ok((!status.success()).then(ended)),
            // Some programs do not handle the signal.
            Some(nix::libc::SIGTERM) => Ok(None),
            Some(_) => bail!(ended()),
        }
    }

    pub(crate) fn pause(&mut self, number: usize) -> Result<()> {
        let paused = self.nodes[number].process.pause();
        self.publish_state(number);
        paused
    }

    pub(crate) fn resume(&mut self, number: usize) -> Result<()> {
        let resumed = self.nodes[number].process.resume();
        self.publish_state(number);
        resumed
    }

    /// Describes the nodes that have exited although no fault allowed it. Each exit is reported only once.
    pub(crate) fn describe_unexpected_exits(&mut self) -> Vec<String> {
        self.record_exits();
        std::mem::take(&mut self.unreported_exits)
    }

    fn add_last_lines(&self, number: usize, problem: &str) -> String {
        let log = self.nodes[number].process.log();
        let lines: Vec<&str> = log.lines().filter(|line| !line.trim().is_empty()).collect();
        let last = lines[lines.len().saturating_sub(LAST_LINES)..].join(" / ");
        match &*last {
            "" => format!("{problem}, and printed nothing"),
            last => format!("{problem}; its last lines: {last}"),
        }
    }

    /// Describes a member that listens at ports which are not its own, instead of its port for clients.
    pub(crate) fn describe_other_ports(&self) -> Option<String> {
        self.members.iter().find_map(|number| {
            let node = &self.nodes[*number];
            let ports = node.process.listening_ports();
            let wanted = node.spec.addresses.client;
            let first = node.spec.addresses.peer.port();
            let is_for_peers = |port: u16| port.wrapping_sub(first) < self.system.peer_ports;
            let mut elsewhere = ports.iter().filter(|port| !is_for_peers(**port));
            let (name, elsewhere) = (&node.spec.name, elsewhere.join(" and "));
            (!ports.contains(&wanted.port()) && !elsewhere.is_empty()).then(|| {
                format!(
                    "{name} listens at port {elsewhere}, but not at {wanted}, which `listen` named"
                )
            })
        })
    }

    /// Calls [`Self::record_exit`] for all nodes. Returns the first node that has just exited unexpectedly, and how.
    pub(crate) fn record_exits(&mut self) -> Option<(usize, String)> {
        let mut first = None;
        for number in 0..self.nodes.len() {
            let problem = self.record_exit(number);
            first = first.or(problem.map(|problem| (number, problem)));
        }
        first
    }

    /// Marks a node as down if it has exited. If no fault allowed that, describes the exit, and also keeps it for
    /// [`Self::describe_unexpected_exits`].
    fn record_exit(&mut self, number: usize) -> Option<String> {
        let process = &mut self.nodes[number].process;
        let pid = process.pid();
        let status = process.take_exit_status()?;
        self.clean_up_after(number, pid);
        if self.nodes[number].may_exit || self.terminating == Some(number) {
            return None;
        }
        let disk = self.nodes[number].preload.disk();
        let asked = disk.is_ok_and(|disk| disk.refused_asynchronous_io());
        let why = if asked { NO_URING } else { "" };
        let problem = format!("{} exited unexpectedly: {status}{why}", self.name(number));
        let described = self.add_last_lines(number, &problem);
        self.unreported_exits.push(described);
        Some(problem)
    }

    /// Starts all members and waits until they serve.
    pub(crate) async fn start_all(&mut self) -> Result<()> {
        for number in self.members.clone() {
            self.start(number)?;
        }
        for number in self.members.clone() {
            self.wait_until_ready(number, START_LIMIT).await?;
        }
        Ok(())
    }

    /// Resumes or starts the members that do not run, and waits until all serve.
    pub(crate) async fn recover(&mut self, limit: Duration) -> Result<()> {
        if let Some(node) = self.terminating {
            // This fails if the node has exited by now.
            let _ = self.terminate(node).await;
        }
        for node in self.members.clone() {
            match self.state(node) {
                ProcessState::Running => {}
                ProcessState::Paused => self.resume(node)?,
                ProcessState::Down => self.start(node)?,
            }
        }
        let deadline = Instant::now() + limit;
        for node in self.members.clone() {
            self.wait_until_ready(node, deadline - Instant::now())
                .await?;
        }
        Ok(())
    }

    pub(crate) async fn is_serving(&self, number: usize) -> bool {
        self.system.is_ready(&self.nodes[number].spec).await
    }

    /// Whether a running member does not serve. A node can listen long before, while it reads its log.
    pub(crate) async fn is_member_starting(&self) -> bool {
        for node in self.running_members() {
            if !self.is_serving(node).await {
                return true;
            }
        }
        false
    }

    pub(crate) async fn wait_until_ready(&mut self, number: usize, limit: Duration) -> Result<()> {
        let began = Instant::now();
        let mut may_hint = limit == START_LIMIT;
        while !self.is_serving(number).await {
            if may_hint
                && began.elapsed() > OTHER_PORTS_HINT
                && let Some(hint) = self.describe_other_ports()
            {
                message(&format!("still waiting: {hint}"));
                may_hint = false;
            }
            let (number, problem) = match self.record_exits() {
                Some(exited) => exited,
                None if self.nodes[number].process.is_late(began, limit) => {
                    let name = self.name(number);
                    let limit = limit.as_secs();
                    (number, format!("{name} does not serve after {limit} s"))
                }
                None if self.is_out_of_patience() => {
                    let (name, waited) = (self.name(number), began.elapsed().as_secs());
                    (number, format!("{name} does not serve after {waited} s"))
                }
                None => {
                    tokio::time::sleep(Duration::from_millis(50)).await;
                    continue;
                }
            };
            // The node's last log line comes first, because it is the best hint.
            let last_line = self.last_log_line(number);
            bail!("{last_line} (the end of the log; {problem})");
        }
        Ok(())
    }

    pub(crate) fn is_out_of_patience(&self) -> bool {
        self.patience_ends
            .is_some_and(|end| end <= tokio::time::Instant::now())
    }

    /// Returns the running members that get too little processor time on this machine.
    pub(crate) fn find_starving(&self) -> Vec<usize> {
        let mut nodes = self.running_members();
        nodes.retain(|node| self.nodes[*node].process.starves());
        nodes
    }

    pub(crate) fn last_log_line(&self, number: usize) -> String {
        let log = self.nodes[number].process.log();
        log.lines().last().unwrap_or("nothing").to_owned()
    }

    pub(crate) fn panics(&self) -> Vec<String> {
        let mut panics = Vec::new();
        for Node { spec, process, .. } in &self.nodes {
            for line in process.panics() {
                panics.push(format!("{}: {line}", spec.name));
            }
        }
        panics
    }

    /// Returns the running member that claims to be the leader. If several do, the newest term wins.
    pub(crate) async fn leader(&self) -> Option<usize> {
        let running = self.running_members();
        let ask = |node: &usize| self.system.status(&self.nodes[*node].spec);
        let answers = futures::future::join_all(running.iter().map(ask)).await;
        let claim = |(node, status): (usize, Option<NodeStatus>)| {
            Some((status.filter(|it| it.leads)?.term, node))
        };
        let (_, leader) = running.into_iter().zip(answers).filter_map(claim).max()?;
        Some(leader)
    }

    pub(crate) async fn send_admin_request(
        &self,
        node: usize,
        request: &AdminRequest,
    ) -> Result<()> {
        let node = &self.nodes[node].spec;
        self.system.send_admin_request(node, request).await
    }

    pub(crate) fn has_adapter(&self) -> bool {
        self.system.adapter().is_some()
    }

    /// Tells the member `asked` that the node `new` will join.
    pub(crate) async fn announce_member(&mut self, asked: usize, new: usize) -> Result<()> {
        let spec = |node: usize| self.nodes[node].spec.clone();
        let node = spec(new);
        let request = AdminRequest::AnnounceMember(node.name, node.addresses.advertised_peer);
        self.send_admin_request(asked, &request).await?;
        self.nodes[new].joins = self.members.iter().copied().map(spec).collect();
        Ok(())
    }

    pub(crate) fn sampler(&self) -> Sampler {
        Sampler {
            system: self.system.clone(),
            nodes: self.nodes.iter().map(|node| node.spec.clone()).collect(),
            states: self.states.clone(),
        }
    }

    /// Stops the nodes one after the other. Kills those that still run at the deadline, which is not their fault.
    pub(crate) async fn stop_all(&mut self, deadline: tokio::time::Instant) -> Stopped {
        let mut stopped = Stopped {
            problems: self.describe_unexpected_exits(),
            exit_statuses: Vec::new(),
        };
        for number in 0..self.nodes.len() {
            if self.state(number) != ProcessState::Down {
                match tokio::time::timeout_at(deadline, self.terminate(number)).await {
                    // A node that was removed, or has not joined yet, promises nothing.
                    Ok(Err(_)) if self.nodes[number].may_exit => {}
                    Ok(Ok(status)) => stopped.exit_statuses.extend(status),
                    Ok(Err(problem)) => stopped.problems.push(error_text(problem)),
                    Err(_) => {
                        let name = self.name(number);
                        let killed = format!(
                            "{name} was killed, because the run had no time to wait for its end"
                        );
                        stopped.exit_statuses.push(killed);
                    }
                }
            }
        }
        self.kill_all();
        stopped
    }

    pub(crate) fn kill_all(&mut self) {
        for number in 0..self.nodes.len() {
            if self.state(number) != ProcessState::Down {
                // This fails only if the process has just ended.
                let _ = self.kill(number);
            }
        }
    }
}

/// Samples the nodes' status while the nemesis uses the cluster.
pub(crate) struct Sampler {
    system: Arc<System>,
    nodes: Vec<NodeSpec>,
    states: Arc<Mutex<Vec<ProcessState>>>,
}

impl Sampler {
    /// Asks every running node for its status.
    pub(crate) async fn sample(&self, time_ns: u64) -> ClusterSample {
        let states = self.states.lock().clone();
        let sample = async |(node, state): (&NodeSpec, ProcessState)| {
            let status = match state {
                ProcessState::Running => self.system.status(node).await,
                ProcessState::Paused | ProcessState::Down => None,
            };
            NodeSample {
                node: node.name.clone(),
                process: state.to_string(),
                reachable: status.is_some(),
                leads: status.is_some_and(|status| status.leads),
                term: status.and_then(|status| status.term),
            }
        };
        let nodes = self.nodes.iter().zip(states).map(sample);
        ClusterSample {
            time_ns,
            nodes: futures::future::join_all(nodes).await,
        }
    }
}
