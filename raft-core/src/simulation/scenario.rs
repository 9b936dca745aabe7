//! The scenarios of the simulation. A typical run causes load and faults, lets the nodes recover, and checks their
//! states.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{RecvTimeoutError, sync_channel};
use std::thread;
use std::time::Duration;

use openraft::AsyncRuntime;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::type_config::TypeConfigExt;
use openraft::type_config::alias::JoinHandleOf;
use openraft_rt_sim::SimRuntime;
use parking_lot::Mutex;

use super::memory_log::MemoryLog;
use super::process::{Process, nodes};
use super::world::{Endpoint, World};
use super::{C, Simulated, Subject};
use crate::consensus::pending::Applied;
use crate::consensus::reads::read_index;
use crate::error::ProposeError;
use crate::runtime::timeout_at;
use crate::types::{Member, NodeId};

const CLIENTS: u64 = 4;
/// The longest allowed outage. In 28,000 crashes of all nodes, the longest outage was 2 s.
const LONGEST_OUTAGE: Duration = Duration::from_secs(5);
/// The maximum number of new leaders while messages are lost in one direction.
const MAX_LEADER_CHANGES: usize = 3;
const PROPOSE_LIMIT: Duration = Duration::from_secs(2);
/// The limit of virtual time. No correct run needs this much.
const MAX_VIRTUAL_TIME: Duration = Duration::from_secs(600);
/// The limit of real time. A correct run takes a fraction of a second.
const MAX_REAL_TIME: Duration = Duration::from_secs(120);

/// What happened in a run.
pub struct Run {
    /// Every step, with its virtual time.
    pub trace: Vec<String>,
    /// Broken guarantees. There must be none.
    pub violations: Vec<String>,
    /// Numbers about the run, to print if there are no violations.
    pub summary: String,
}

#[derive(Default)]
struct Outcomes {
    next: u64,
    acknowledged: BTreeMap<u64, u64>,
    unknown: BTreeSet<u64>,
    refused: BTreeSet<u64>,
}

impl Outcomes {
    fn next(&mut self) -> u64 {
        self.next += 1;
        self.next
    }

    fn add(&mut self, command: u64, result: &Result<Applied<u64>, ProposeError>) {
        match result {
            Ok(applied) => drop(self.acknowledged.insert(command, applied.index)),
            Err(ProposeError::Unknown) => drop(self.unknown.insert(command)),
            Err(_) => drop(self.refused.insert(command)),
        }
    }
}

struct Cluster<S: Subject> {
    world: Arc<World<S>>,
    folder: PathBuf,
    lives: BTreeMap<NodeId, u64>,
    /// The disks of nodes that do not run.
    disks: BTreeMap<NodeId, MemoryLog>,
    entries_lost: usize,
    crashes: usize,
    outcomes: Arc<Mutex<Outcomes>>,
    stop: Arc<AtomicBool>,
}

/// Runs load under faults, lets the group recover, and checks the states.
pub fn inject_random_faults(seed: u64, subject: impl Subject) -> Run {
    simulate(seed, subject, async |cluster| {
        let clients = (0..CLIENTS).map(|_| C::spawn(cluster.client())).collect();
        for _ in 0..20 {
            C::sleep(cluster.world.millis(50..1_200)).await;
            let node = NodeId(cluster.world.number(1..4));
            cluster.random_fault(node).await;
        }
        cluster.finish(clients).await;
    })
}

/// A leader stops before it has applied its first entry, while a proposal waits for it.
pub fn stop_a_leader_that_has_applied_nothing(seed: u64, subject: impl Subject) -> Run {
    simulate(seed, subject, async |cluster| {
        let first = cluster.leader().await;
        for node in nodes() {
            let process = cluster.process(node);
            process.disk_hangs.store(true, Ordering::Relaxed);
        }
        cluster.crash(first).await;
        let next = cluster.leader().await;
        let process = cluster.process(next);
        let proposal = C::spawn(async move { process.propose(1, PROPOSE_LIMIT).await });
        C::sleep(PROPOSE_LIMIT / 10).await;
        cluster.crash(next).await;
        let result = proposal.await.unwrap();
        cluster.world.note(format_args!("answered {result:?}"));
        C::sleep(PROPOSE_LIMIT).await;
    })
}

/// Crashes all nodes under load, again and again. After each restart, the nodes must soon serve clients again.
pub fn crash_all_repeatedly(seed: u64, subject: impl Subject) -> Run {
    simulate(seed, subject, async move |cluster| {
        let clients = (0..CLIENTS).map(|_| C::spawn(cluster.client())).collect();
        for _ in 0..20 {
            C::sleep(cluster.world.millis(0..1_000)).await;
            for node in nodes() {
                cluster.crash(node).await;
            }
            for node in nodes() {
                C::sleep(cluster.world.millis(0..300)).await;
                cluster.restart(node).await;
            }
            if !cluster.check_service().await {
                return;
            }
        }
        cluster.finish(clients).await;
    })
}

/// Repeatedly drops all messages in one direction, to or from the leader. Clients must still be served soon, and the
/// leader must not keep changing.
pub fn cut_one_way_repeatedly(seed: u64, subject: impl Subject) -> Run {
    simulate(seed, subject, async move |cluster| {
        let clients = (0..CLIENTS).map(|_| C::spawn(cluster.client())).collect();
        for _ in 0..10 {
            cluster.wait_for_acknowledged(20).await;
            cluster.cut_one_way().await;
            let terms_before = cluster.world.state().leaders.len();
            for _ in 0..20 {
                if !cluster.check_service().await {
                    return;
                }
                C::sleep(cluster.world.millis(0..500)).await;
            }
            let changes = cluster.world.state().leaders.len() - terms_before;
            if changes > MAX_LEADER_CHANGES {
                let unsettled = format!("{changes} changes of leadership in one cut");
                return cluster.world.violation(unsettled);
            }
            cluster.heal().await;
        }
        cluster.finish(clients).await;
    })
}

/// Causes many faults on one follower at a time, so that the follower needs snapshots to catch up.
pub fn send_snapshots_to_troubled_followers(seed: u64, subject: impl Subject) -> Run {
    simulate(seed, subject, async move |cluster| {
        let clients = (0..CLIENTS).map(|_| C::spawn(cluster.client())).collect();
        for _ in 0..30 {
            let leader = cluster.leader().await;
            let follower = NodeId(1 + (leader.0 + cluster.world.number(0..2)) % 3);
            for _ in 0..10 {
                C::sleep(cluster.world.millis(1..400)).await;
                cluster.random_fault(follower).await;
            }
            cluster.heal().await;
        }
        cluster.finish(clients).await;
    })
}

/// Makes a proposal on a leader that has long been partitioned from the other nodes.
pub fn propose_to_a_leader_that_is_cut_off(seed: u64, subject: impl Subject) -> Run {
    simulate(seed, subject, async |cluster| {
        let leader = cluster.leader().await;
        cluster.world.isolate(leader, &nodes());
        C::sleep(PROPOSE_LIMIT).await;
        cluster.world.note("here it comes");
        let result = cluster.process(leader).propose(1, PROPOSE_LIMIT).await;
        cluster.world.note(format_args!("answered {result:?}"));
    })
}

/// Cuts a leader off while acknowledgements are on their way to it. They arrive after the next leader has committed a
/// command, and while a read waits at the old leader. The read must not miss that command.
pub fn read_at_a_replaced_leader(seed: u64, subject: impl Subject) -> Run {
    simulate(seed, subject, async |cluster| {
        let world = cluster.world.clone();
        let step = Duration::from_millis(20);
        for _ in 0..5 {
            cluster.commit_at(NodeId(1)).await;
            let old = cluster.process(cluster.leader().await);
            let leader = old.endpoint.node;
            let followers: Vec<NodeId> =
                nodes().into_iter().filter(|node| *node != leader).collect();
            let links = followers.iter().map(|follower| (*follower, leader));
            world.state().held_replies.extend(links);
            // The followers store this command. Its late commit makes the old leader send appends without entries.
            let command = cluster.outcomes.lock().next();
            let proposed = old.propose(command, step).await;
            cluster.outcomes.lock().add(command, &proposed);
            world.isolate(leader, &nodes());
            let committed = cluster.commit_at(followers[0]).await;
            let read = C::spawn(async move { read_index(&old.raft).await });
            for follower in followers {
                C::sleep(step).await;
                world.state().held_replies.remove(&(follower, leader));
            }
            if let Ok(index) = read.await.unwrap()
                && index < committed
            {
                world.violation(format!(
                    "a read at {index} misses the command at {committed}"
                ));
            }
            cluster.heal().await;
            cluster.settle().await;
        }
        cluster.finish(Vec::new()).await;
    })
}

/// Runs a scenario in its own thread. A task in an endless loop blocks that thread, and only a timeout in real time can
/// detect this.
fn simulate<S: Subject>(
    seed: u64,
    subject: S,
    scenario: impl AsyncFnOnce(&mut Cluster<S>) + Send + 'static,
) -> Run {
    let world = World::new(seed, subject);
    let (done, finished) = sync_channel(1);
    let inside = world.clone();
    thread::spawn(move || done.send(simulate_in_this_thread(seed, &inside, scenario)));
    let summary = finished.recv_timeout(MAX_REAL_TIME);
    let summary = summary.unwrap_or_else(|error| {
        world.violation(match error {
            RecvTimeoutError::Timeout => {
                format!("not done after {MAX_REAL_TIME:?} of real time: a task spins")
            }
            // An assertion in openraft, or the runtime's check for tasks that spin or deadlock.
            RecvTimeoutError::Disconnected => "a panic, printed above".to_owned(),
        });
        String::new()
    });
    let mut state = world.state();
    Run {
        trace: std::mem::take(&mut state.trace),
        violations: std::mem::take(&mut state.violations),
        summary,
    }
}

fn simulate_in_this_thread<S: Subject>(
    seed: u64,
    world: &Arc<World<S>>,
    scenario: impl AsyncFnOnce(&mut Cluster<S>),
) -> String {
    let folder = tempfile::tempdir().unwrap();
    let mut cluster = Cluster {
        world: world.clone(),
        folder: folder.path().to_owned(),
        lives: BTreeMap::new(),
        disks: nodes().map(|node| (node, MemoryLog::default())).into(),
        entries_lost: 0,
        crashes: 0,
        outcomes: Arc::default(),
        stop: Arc::default(),
    };
    let mut runtime = SimRuntime::with_seed(seed);
    let done = runtime.block_on(async {
        let until = C::now() + MAX_VIRTUAL_TIME;
        cluster.initialize().await;
        timeout_at::<Simulated, _>(until, scenario(&mut cluster)).await
    });
    if done.is_none() {
        world.violation(format!(
            "not done after {MAX_VIRTUAL_TIME:?} of virtual time"
        ));
    }
    let summary = cluster.summary();
    drop(runtime);
    let running = std::mem::take(&mut world.state().running);
    drop(running);
    summary
}

impl<S: Subject> Cluster<S> {
    async fn initialize(&mut self) {
        for node in nodes() {
            self.restart(node).await;
        }
        let members = nodes().map(|node| (node, Member::default()));
        let first = self.process(NodeId(1));
        let begun = first.raft.initialize(BTreeMap::from(members)).await;
        begun.unwrap();
    }

    /// Lets everything recover, and checks the states of all nodes.
    async fn finish(&mut self, clients: Vec<JoinHandleOf<C, ()>>) {
        self.heal().await;
        self.stop.store(true, Ordering::Relaxed);
        for client in clients {
            client.await.unwrap();
        }
        self.settle().await;
        self.check();
        for node in nodes() {
            self.crash(node).await;
        }
    }

    fn process(&self, node: NodeId) -> Arc<Process<S>> {
        self.world.process_of(node).unwrap()
    }

    async fn restart(&mut self, node: NodeId) {
        let Some(disk) = self.disks.remove(&node) else {
            return;
        };
        let life = self.lives.entry(node).or_insert(0);
        *life += 1;
        let endpoint = Endpoint { node, life: *life };
        let folder = self.folder.join(node.to_string());
        Process::start(&self.world, endpoint, disk, &folder).await;
    }

    async fn crash(&mut self, node: NodeId) {
        let Some(process) = self.world.process_of(node) else {
            return;
        };
        let (disk, lost) = process.crash(&self.world).await;
        self.disks.insert(node, disk);
        self.entries_lost += lost;
        self.crashes += 1;
    }

    async fn heal(&mut self) {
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
    async fn leader(&self) -> NodeId {
        let leads = |node: &NodeId| {
            let process = self.world.process_of(*node);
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
    async fn commit_at(&self, node: NodeId) -> u64 {
        loop {
            let command = self.outcomes.lock().next();
            let proposed = self.process(node).propose(command, PROPOSE_LIMIT).await;
            self.outcomes.lock().add(command, &proposed);
            if let Ok(applied) = proposed {
                return applied.index;
            }
        }
    }

    /// Waits until this many more proposals were acknowledged.
    async fn wait_for_acknowledged(&self, more: usize) {
        let count = || self.outcomes.lock().acknowledged.len();
        let until = count() + more;
        while count() < until {
            C::sleep(Duration::from_millis(10)).await;
        }
    }

    /// Returns whether a proposal is acknowledged within [`LONGEST_OUTAGE`]. If not, records a violation.
    async fn check_service(&self) -> bool {
        let until = C::now() + LONGEST_OUTAGE;
        let acknowledged = timeout_at::<Simulated, _>(until, self.wait_for_acknowledged(1)).await;
        if acknowledged.is_none() {
            let late = format!("nothing was acknowledged for {LONGEST_OUTAGE:?}");
            self.world.violation(late);
        }
        acknowledged.is_some()
    }

    /// Makes the disk of a node hang, or makes a hanging disk work again.
    fn toggle_disk(&self, node: NodeId) {
        if let Some(process) = self.world.process_of(node) {
            let hangs = !process.disk_hangs.load(Ordering::Relaxed);
            self.world
                .note(format_args!("the disk of n{} hangs: {hangs}", node.0));
            process.disk_hangs.store(hangs, Ordering::Relaxed);
        }
    }

    /// Drops all messages in one direction between the leader and one or both followers.
    async fn cut_one_way(&self) {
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
    async fn random_fault(&mut self, node: NodeId) {
        let other = NodeId(self.world.number(1..4));
        let down = self.disks.len();
        match self.world.number(0..10) {
            0 | 1 => self.world.isolate(node, &nodes()),
            2 if node != other => self.world.cut(node, other),
            // Usually at most two nodes are down, rarely all three.
            3 | 4 if down < 2 || self.world.chance(0.2) => self.crash(node).await,
            5 => self.toggle_disk(node),
            6 => {
                if let Some(process) = self.world.process_of(node)
                    && let Err(fatal) = process.raft.trigger().snapshot().await
                {
                    self.world.violation(format!("n{}: {fatal}", node.0));
                }
            }
            7 => {
                for node in nodes() {
                    self.restart(node).await;
                }
            }
            _ => self.heal().await,
        }
    }

    /// Proposes commands one after the other, each at a random node. After a failure, uses the next node instead.
    fn client(&self) -> impl Future<Output = ()> + Send + 'static {
        let (world, outcomes, stop) =
            (self.world.clone(), self.outcomes.clone(), self.stop.clone());
        async move {
            let mut next = None;
            while !stop.load(Ordering::Relaxed) {
                C::sleep(world.millis(1..30)).await;
                let place = next.take().unwrap_or_else(|| world.number(0..3) as usize);
                let node = nodes()[place];
                let Some(process) = world.process_of(node) else {
                    continue;
                };
                let command = outcomes.lock().next();
                let result = process.propose(command, PROPOSE_LIMIT).await;
                let asked = process.endpoint;
                world.note(format_args!("{asked} answers {command}: {result:?}"));
                if let Ok(applied) = &result
                    && applied.response != command
                {
                    world.violation(format!("command {command} was answered as {applied:?}"));
                }
                outcomes.lock().add(command, &result);
                next = result.is_err().then_some((place + 1) % 3);
            }
        }
    }

    /// Waits until every node has applied everything.
    async fn settle(&self) {
        let last = loop {
            // Proposals that nobody waits for may still arrive.
            C::sleep(PROPOSE_LIMIT).await;
            let command = self.outcomes.lock().next();
            let first = self.process(NodeId(1));
            let proposed = first.propose(command, PROPOSE_LIMIT).await;
            self.outcomes.lock().add(command, &proposed);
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

    fn check(&self) {
        let outcomes = self.outcomes.lock();
        let wrong = |what: String| self.world.violation(what);
        let state = |node| {
            let process = self.process(node);
            let machine = process.machine.read();
            (machine.seen.clone(), machine.state())
        };
        let first = state(NodeId(1));
        for node in nodes() {
            if state(node) != first {
                wrong(format!("n{} and n1 hold different states", node.0));
            }
        }
        let (reference, _) = first;
        if !reference.is_sorted_by(|before, after| before.1 < after.1 || before.0.0 == after.0.0) {
            wrong("stamps do not rise along the log".to_owned());
        }
        let mut indexes = BTreeMap::new();
        for ((index, _), _, command) in &reference {
            if let Some(first) = indexes.insert(*command, *index) {
                wrong(format!("command {command} is at {first} and at {index}"));
            }
            let known =
                outcomes.acknowledged.contains_key(command) || outcomes.unknown.contains(command);
            if !known {
                wrong(format!(
                    "command {command} was applied, but nobody proposed it or it was refused"
                ));
            }
        }
        for (command, index) in &outcomes.acknowledged {
            if indexes.get(command) != Some(index) {
                wrong(format!(
                    "command {command} was acknowledged at {index}, and is at {:?}",
                    indexes.get(command)
                ));
            }
        }
    }

    fn summary(&self) -> String {
        let outcomes = self.outcomes.lock();
        let state = self.world.state();
        format!(
            "{} acknowledged, {} unknown, {} refused; {} leaders, {} crashes that lost {} entries, \
             {} snapshots restored; {} lines of trace",
            outcomes.acknowledged.len(),
            outcomes.unknown.len(),
            outcomes.refused.len(),
            state.leaders.len(),
            self.crashes,
            self.entries_lost,
            state.snapshots_installed,
            state.trace.len(),
        )
    }
}
