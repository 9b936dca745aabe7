//! The three nodes of a run, and what a scenario can do to them.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use parking_lot::Mutex;
use tokio::time::{sleep, timeout};

use super::answers::Answers;
use super::observed_machine::ObservedMachine;
use super::process::{Process, after, serve};
use super::replica::NewReplica;
use super::violation::{Cause, Violation};
use super::world::World;
use crate::consensus::pending::Applied;
use crate::error::{ProposeError, ReadError};
use crate::node::Node;
use crate::testbed::clock::{TICK, note};
use crate::testbed::hosts::{NODES, NodeHost, Program, Testbed, Wanted, peer_address};
use crate::types::NodeId;

pub(super) const PROPOSE_LIMIT: Duration = Duration::from_secs(2);
/// The longest time without an acknowledged command, if a majority of the nodes works.
const LONGEST_OUTAGE: Duration = Duration::from_secs(5);

/// The builds of the machine in a run.
pub(super) struct Builds {
    pub new: NewReplica,
    /// The build with which all nodes begin, if the run has an upgrade.
    pub old: Option<NewReplica>,
}

pub(super) struct Cluster {
    pub world: Arc<World>,
    pub testbed: Arc<Testbed>,
    pub answers: Mutex<Answers>,
    builds: Builds,
    /// The nodes that start with the new build.
    upgraded: Mutex<BTreeSet<usize>>,
    folder: PathBuf,
    /// The last process of each node that has got through its start.
    processes: Mutex<BTreeMap<usize, Process>>,
}

impl Cluster {
    pub fn new(world: Arc<World>, builds: Builds, folder: PathBuf) -> Arc<Self> {
        Arc::new(Self {
            world,
            testbed: Arc::default(),
            answers: Mutex::default(),
            builds,
            upgraded: Mutex::default(),
            folder,
            processes: Mutex::default(),
        })
    }

    pub fn program(self: Arc<Self>, host: Arc<NodeHost>) -> Program {
        let node = host.node;
        let new_replica = match &self.builds.old {
            Some(old) if !self.upgraded.lock().contains(&node) => old,
            _ => &self.builds.new,
        };
        let replica = new_replica(NodeId(node as u64 + 1));
        let previous = self.processes.lock().remove(&node);
        if previous.is_some_and(|process| !process.sigterm.is_cancelled()) {
            self.world.state().crashes += 1;
        }
        let main = async move {
            let (world, folder) = (self.world.clone(), self.folder.clone());
            let started = |process| drop(self.processes.lock().insert(node, process));
            match replica {
                Ok(replica) => serve(world, host, folder, replica, started).await,
                Err(wrong) => world.record(wrong),
            }
        };
        Program {
            peer_address: peer_address(node),
            main: Box::pin(main),
            around_turn: Box::new(|turn| turn()),
        }
    }

    /// `None` while the node is down, starts or stops.
    pub fn try_process(&self, node: usize) -> Option<Process> {
        let process = self.processes.lock().get(&node).cloned();
        process.filter(|process| process.node().is_some() && !process.sigterm.is_cancelled())
    }

    /// Waits until the node has started.
    pub async fn process(&self, node: usize) -> Process {
        eventually(|| self.try_process(node)).await
    }

    pub async fn kill(&self, node: usize) {
        self.testbed.host(node).wanted = Wanted::Killed;
        sleep(TICK).await;
    }

    /// Starts the nodes, and waits until each has applied the membership with which the first has begun the cluster.
    pub async fn begin(&self) {
        self.start_all().await;
        for node in NODES {
            let process = self.process(node).await;
            let applied =
                process.run(async |node| node.wait_applied(1, after(LONGEST_OUTAGE)).await);
            let applied = applied.await.unwrap_or(Err(ReadError::Behind));
            self.world.or_fail("the bootstrap", applied).await;
        }
    }

    pub async fn start_all(&self) {
        for node in NODES {
            self.testbed.host(node).wanted = Wanted::Running;
        }
        for node in NODES {
            self.process(node).await;
        }
    }

    pub fn has_old_build(&self) -> bool {
        self.builds.old.is_some()
    }

    /// Restarts a node with the build that it does not have.
    pub async fn change_build(&self, node: usize) {
        self.kill(node).await;
        if self.upgraded.lock().remove(&node) {
            note(format_args!("n{node} goes back to the old build"));
        } else {
            self.upgraded.lock().insert(node);
            note(format_args!("n{node} is upgraded"));
        }
        self.start_all().await;
    }

    /// Allows the commands of the new build.
    pub fn raise_version(&self) {
        note("the version of commands rises");
        let mut state = self.world.state();
        state.old_version = None;
        state.applied_before_raise = Some(state.applied.len());
    }

    pub async fn take_snapshot(&self, node: usize) {
        let process = self.process(node).await;
        let triggered = process.run(async |node| node.trigger_snapshot().await);
        if let Some(Err(why)) = triggered.await {
            self.world.violation(format!("n{node}: {why}"));
        }
    }

    /// Waits until `node` has purged entries that a node which is down now does not have.
    pub async fn purge_what_is_missed(&self, node: usize) {
        self.wait_for_acknowledged(10).await;
        let missed = self.commit_at(node).await;
        self.wait_for_acknowledged(20).await;
        self.take_snapshot(node).await;
        let purged = || {
            self.try_process(node)?
                .node()?
                .raft
                .metrics()
                .borrow_watched()
                .purged
        };
        eventually(|| purged().filter(|last| last.index >= missed)).await;
    }

    /// Waits until a node considers itself the leader, and returns that node.
    pub async fn leader(&self) -> usize {
        eventually(|| self.testbed.leader()).await
    }

    /// Proposes the next command at a node, and records what its client is told.
    pub async fn propose(
        &self,
        node: usize,
        limit: Duration,
    ) -> Result<Applied<u64>, ProposeError> {
        let process = self.try_process(node).ok_or(ProposeError::NotProposed)?;
        let command = self.answers.lock().next();
        let result = process.propose(command, limit).await;
        note(format_args!("n{node} answers {command}: {result:?}"));
        if let Ok(applied) = &result
            && applied.response != command
        {
            let wrong = format!("command {command} got the response {applied:?}");
            self.world.violation(wrong);
        }
        self.answers.lock().add(command, &result);
        result
    }

    /// Proposes commands at `node` until one is acknowledged, and returns its index.
    pub async fn commit_at(&self, node: usize) -> u64 {
        loop {
            match self.propose(node, PROPOSE_LIMIT).await {
                Ok(applied) => return applied.index,
                Err(_) => sleep(10 * TICK).await,
            }
        }
    }

    /// Waits until this many more proposals were acknowledged.
    pub async fn wait_for_acknowledged(&self, more: usize) {
        let count = || self.answers.lock().acknowledged.len();
        let until = count() + more;
        eventually(|| (count() >= until).then_some(())).await;
    }

    /// Records a violation unless a proposal is acknowledged within [`LONGEST_OUTAGE`].
    pub async fn check_service(&self) {
        let acknowledged = timeout(LONGEST_OUTAGE, self.wait_for_acknowledged(1));
        if acknowledged.await.is_err() {
            let late = format!("nothing was acknowledged for {LONGEST_OUTAGE:?}");
            self.world.violation(late);
        }
    }

    /// Lets the leader transfer its leadership to a follower.
    pub async fn hand_over(&self) {
        let leader = self.process(self.leader().await).await;
        let transfer = leader.run(async |node| {
            let deadline = after(LONGEST_OUTAGE);
            node.transfer_leadership(None, deadline).await.map(drop)
        });
        let result = transfer.await;
        note(format_args!("the leader hands over: {result:?}"));
    }

    /// Waits until all nodes have applied the same entries, and checks their states. No client may be running.
    pub async fn check(&self) {
        self.start_all().await;
        // A command that was wrongly refused may still be on its way into the log.
        sleep(PROPOSE_LIMIT).await;
        let last = self.commit_at(NODES[0]).await;
        // Proposals that nobody waits for may still arrive.
        let nodes = eventually(|| {
            let nodes = NODES.map(|node| self.try_process(node)?.node());
            let nodes: Vec<_> = nodes.into_iter().collect::<Option<_>>()?;
            let newest = *self.world.state().applied.last_key_value()?.0;
            let place = |node: &Node<ObservedMachine>| node.read(|it| Some(it.seen.last()?.0));
            (newest.0 >= last && nodes.iter().all(|it| place(it) == Some(newest))).then_some(nodes)
        });
        let nodes = nodes.await;
        nodes[0].read(|first| {
            for other in &nodes[1..] {
                other.read(|other| self.compare(first, other));
            }
            self.answers.lock().check(&self.world, &first.seen);
        });
    }

    fn compare(&self, one: &ObservedMachine, other: &ObservedMachine) {
        let nodes = format!("n{} and n{}", one.node, other.node);
        if one.seen != other.seen {
            let wrong = format!("{nodes} have applied different commands");
            self.world.violation(wrong);
        }
        match other.replica.difference(&*one.replica) {
            Ok(None) => {}
            Ok(Some(how)) => {
                let message = format!("{nodes} hold different states: {how}");
                self.world
                    .record(Violation::new(Cause::NodesDiffer, message));
            }
            Err(wrong) => self.world.record(wrong),
        }
    }

    pub fn summary(&self) -> String {
        let (answers, state) = (self.answers.lock(), self.world.state());
        format!(
            "{} acknowledged, {} unknown, {} rejected; {} leaders, {} crashes, {} snapshots restored; {} lines of trace",
            answers.acknowledged.len(),
            answers.unknown.len(),
            answers.refused.len(),
            state.leaders.len(),
            state.crashes,
            state.snapshots_installed,
            state.trace.len(),
        )
    }
}

/// Calls `find` in each tick, until it returns `Some`.
async fn eventually<T>(find: impl Fn() -> Option<T>) -> T {
    loop {
        match find() {
            Some(found) => return found,
            None => sleep(TICK).await,
        }
    }
}
