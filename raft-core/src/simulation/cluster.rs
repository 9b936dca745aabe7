//! The three nodes of a run, and what a scenario can do to them.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use openraft::type_config::TypeConfigExt;
use openraft::type_config::alias::JoinHandleOf;

use super::clients::{Clients, PROPOSE_LIMIT};
use super::memory_log::MemoryLog;
use super::network::{Hosts, Wire};
use super::process::Process;
use super::replica::NewReplica;
use super::violation::{Cause, Violation};
use super::virtual_time::{C, Simulated};
use super::world::{Endpoint, World, nodes};
use crate::runtime::timeout_at;
use crate::types::{Member, NodeId};

/// The longest allowed outage. In 28,000 crashes of all nodes, the longest outage was 2 s.
const LONGEST_OUTAGE: Duration = Duration::from_secs(5);

/// The builds of the machine in a run.
pub(super) struct Builds {
    pub new: NewReplica,
    /// The build with which all nodes begin, if the run has an upgrade.
    pub old: Option<NewReplica>,
}

pub(super) struct Cluster {
    pub world: Arc<World>,
    pub clients: Arc<Clients>,
    builds: Builds,
    /// The nodes that start with the new build.
    upgraded: BTreeSet<NodeId>,
    hosts: Hosts,
    folder: PathBuf,
    lives: BTreeMap<NodeId, u64>,
    /// The disks of nodes that do not run.
    disks: BTreeMap<NodeId, MemoryLog>,
    entries_lost: usize,
}

impl Drop for Cluster {
    /// Each host refers to the others, so they would never be freed.
    fn drop(&mut self) {
        self.hosts.lock().clear();
    }
}

impl Cluster {
    pub fn new(world: Arc<World>, builds: Builds, folder: &Path) -> Self {
        Self {
            clients: Clients::new(world.clone()),
            world,
            builds,
            upgraded: BTreeSet::new(),
            hosts: Hosts::default(),
            folder: folder.to_owned(),
            lives: BTreeMap::new(),
            disks: nodes().map(|node| (node, MemoryLog::default())).into(),
            entries_lost: 0,
        }
    }

    pub async fn initialize(&mut self) {
        for node in nodes() {
            self.restart(node).await;
        }
        let members = nodes().map(|node| (node, Member::default()));
        let first = self.process(NodeId(1));
        let begun = first.raft.initialize(BTreeMap::from(members)).await;
        begun.unwrap();
    }

    /// Lets everything recover, and checks the states of all nodes.
    pub async fn finish(&mut self, clients: Vec<JoinHandleOf<C, ()>>) {
        self.heal().await;
        self.clients.stop(clients).await;
        self.settle().await;
        self.check();
        for node in nodes() {
            self.crash(node).await;
        }
    }

    pub fn process(&self, node: NodeId) -> Arc<Process> {
        self.clients.process_of(node).unwrap()
    }

    pub async fn restart(&mut self, node: NodeId) {
        let Some(disk) = self.disks.remove(&node) else {
            return;
        };
        let life = self.lives.entry(node).or_insert(0);
        *life += 1;
        let endpoint = Endpoint { node, life: *life };
        let folder = self.folder.join(node.to_string());
        let new_replica = match &self.builds.old {
            Some(old) if !self.upgraded.contains(&node) => old,
            _ => &self.builds.new,
        };
        let replica = match new_replica(node) {
            Ok(replica) => replica,
            Err(wrong) => self.world.fail(wrong).await,
        };
        let wire = Wire {
            world: self.world.clone(),
            hosts: self.hosts.clone(),
            from: endpoint,
        };
        let process = Process::start(wire, replica, disk, &folder).await;
        self.clients.processes.lock().insert(node, process);
    }

    pub async fn crash(&mut self, node: NodeId) {
        let Some(process) = self.clients.processes.lock().remove(&node) else {
            return;
        };
        let (disk, lost) = process.crash().await;
        self.disks.insert(node, disk);
        self.entries_lost += lost;
        self.world.state().crashes += 1;
    }

    pub fn has_old_build(&self) -> bool {
        self.builds.old.is_some()
    }

    /// Restarts a node with the build that it does not have.
    pub async fn change_build(&mut self, node: NodeId) {
        self.crash(node).await;
        let change = if self.upgraded.remove(&node) {
            "goes back to the old build"
        } else {
            self.upgraded.insert(node);
            "is upgraded"
        };
        self.world.note(format_args!("n{} {change}", node.0));
        self.restart(node).await;
    }

    /// Allows the commands of the new build.
    pub fn raise_version(&self) {
        self.world.note("the version of commands rises");
        let mut state = self.world.state();
        state.old_version = None;
        state.applied_before_raise = Some(state.applied.len());
    }

    pub async fn take_snapshot(&self, node: NodeId) {
        if let Some(process) = self.clients.process_of(node)
            && let Err(fatal) = process.raft.trigger().snapshot().await
        {
            self.world.violation(format!("n{}: {fatal}", node.0));
        }
    }

    pub async fn heal(&mut self) {
        self.world.note("everything heals");
        self.world.reconnect();
        for node in nodes() {
            self.restart(node).await;
            self.process(node)
                .disk_hangs
                .store(false, Ordering::Relaxed);
        }
    }

    /// Waits until a running node considers itself the leader, and returns that node.
    pub async fn leader(&self) -> NodeId {
        let leads = |node: &NodeId| {
            let process = self.clients.process_of(*node);
            process.is_some_and(|process| process.raft.is_leader())
        };
        loop {
            if let Some(leader) = nodes().into_iter().find(leads) {
                return leader;
            }
            C::sleep(Duration::from_millis(20)).await;
        }
    }

    /// Proposes commands at `node` until one is acknowledged, and returns its index.
    pub async fn commit_at(&self, node: NodeId) -> u64 {
        loop {
            let command = self.clients.outcomes().next();
            let proposed = self.process(node).propose(command, PROPOSE_LIMIT).await;
            self.clients.outcomes().add(command, &proposed);
            if let Ok(applied) = proposed {
                return applied.index;
            }
        }
    }

    /// Waits until this many more proposals were acknowledged.
    pub async fn wait_for_acknowledged(&self, more: usize) {
        let count = || self.clients.outcomes().acknowledged.len();
        let until = count() + more;
        while count() < until {
            C::sleep(Duration::from_millis(10)).await;
        }
    }

    /// Records a violation unless a proposal is acknowledged within [`LONGEST_OUTAGE`].
    pub async fn check_service(&self) {
        let until = C::now() + LONGEST_OUTAGE;
        let acknowledged = timeout_at::<Simulated, _>(until, self.wait_for_acknowledged(1)).await;
        if acknowledged.is_none() {
            let late = format!("nothing was acknowledged for {LONGEST_OUTAGE:?}");
            self.world.violation(late);
        }
    }

    /// Makes the disk of a node hang, or makes a hanging disk work again.
    fn toggle_disk(&self, node: NodeId) {
        if let Some(process) = self.clients.process_of(node) {
            let hangs = !process.disk_hangs.load(Ordering::Relaxed);
            self.world
                .note(format_args!("the disk of n{} hangs: {hangs}", node.0));
            process.disk_hangs.store(hangs, Ordering::Relaxed);
        }
    }

    /// Drops all messages in one direction between the leader and one or both followers.
    pub async fn cut_one_way(&self) {
        let leader = self.leader().await;
        let others = nodes().into_iter().filter(|node| *node != leader);
        let count = self.world.number(1..3) as usize;
        let is_to_leader = self.world.chance(0.5);
        for other in others.take(count) {
            if is_to_leader {
                self.world.cut(other, leader);
            } else {
                self.world.cut(leader, other);
            }
        }
    }

    /// Causes a random fault or a snapshot on `node`, or lets the nodes recover.
    pub async fn random_fault(&mut self, node: NodeId) {
        let other = NodeId(self.world.number(1..4));
        let down = self.disks.len();
        match self.world.number(0..10) {
            0 | 1 => self.world.isolate(node, &nodes()),
            2 if node != other => self.world.cut(node, other),
            // Usually at most two nodes are down, rarely all three.
            3 | 4 if down < 2 || self.world.chance(0.2) => self.crash(node).await,
            5 => self.toggle_disk(node),
            6 => self.take_snapshot(node).await,
            7 => {
                for node in nodes() {
                    self.restart(node).await;
                }
            }
            _ => self.heal().await,
        }
    }

    /// Lets the leader transfer its leadership to a follower.
    pub async fn hand_over(&self) {
        let leader = self.process(self.leader().await);
        let command = leader.machine.read().replica.before_handover();
        match command {
            Ok(Some(command)) => {
                let number = self.clients.outcomes().next();
                let proposed = leader.propose_command(number, command, PROPOSE_LIMIT).await;
                self.clients.outcomes().add(number, &proposed);
            }
            Ok(None) => {}
            Err(wrong) => return self.world.record(wrong),
        }
        let next = NodeId(1 + (leader.endpoint.node.0 + self.world.number(0..2)) % 3);
        self.world.note(format_args!(
            "{} hands over to n{}",
            leader.endpoint, next.0
        ));
        let triggered = leader.raft.trigger().transfer_leader(next).await;
        self.world.or_fail("a handover", triggered).await;
    }

    /// Waits until every node has applied everything.
    pub async fn settle(&self) {
        let last = loop {
            // Proposals that nobody waits for may still arrive.
            C::sleep(PROPOSE_LIMIT).await;
            let command = self.clients.outcomes().next();
            let first = self.process(NodeId(1));
            let proposed = first.propose(command, PROPOSE_LIMIT).await;
            self.clients.outcomes().add(command, &proposed);
            if let Ok(applied) = proposed {
                break applied.index;
            }
        };
        for node in nodes() {
            let mut applied = self.process(node).router.applied.clone();
            let reached = applied.wait_until(move |applied| applied.index() >= Some(last));
            if reached.await.is_err() {
                self.world.violation(format!("n{} has stopped", node.0));
            }
        }
    }

    /// Checks that all nodes hold the same state, and that it agrees with what the clients were told.
    fn check(&self) {
        let [first, others @ ..] = nodes().map(|node| self.process(node));
        let first = first.machine.read();
        for other in others {
            let (node, other) = (other.endpoint.node.0, other.machine.read());
            if other.seen != first.seen {
                self.world
                    .violation(format!("n{node} and n1 have applied different commands"));
            }
            match other.replica.difference(&*first.replica) {
                Ok(None) => {}
                Ok(Some(how)) => {
                    let message = format!("n{node} and n1 hold different states: {how}");
                    self.world
                        .record(Violation::new(Cause::NodesDiffer, message));
                }
                Err(wrong) => self.world.record(wrong),
            }
        }
        self.clients.check(&first.seen);
    }

    pub fn summary(&self) -> String {
        let outcomes = self.clients.outcomes();
        let state = self.world.state();
        format!(
            "{} acknowledged, {} unknown, {} refused; {} leaders, {} crashes that lost {} entries, \
             {} snapshots restored; {} lines of trace",
            outcomes.acknowledged.len(),
            outcomes.unknown.len(),
            outcomes.refused.len(),
            state.leaders.len(),
            state.crashes,
            self.entries_lost,
            state.snapshots_installed,
            state.trace.len(),
        )
    }
}
