//! A running member of a group. Use it to propose commands, read the state, and change the membership.
//!
//! [`Node`] is a thin generic wrapper around [`RaftNode`], which does the work. `RaftNode` is not generic, so that
//! openraft is compiled only once.

pub(crate) mod leadership;
mod open;
mod start;
mod state_changes;
mod tasks;
#[cfg(test)]
pub(crate) mod tests;
mod watchdog;

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Write};
use std::net::IpAddr;
use std::ops::Deref;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use openraft::Raft;
use openraft::async_runtime::watch::WatchReceiver;
use parking_lot::RwLock;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::net::TcpListener;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::DropGuard;

pub(crate) use self::state_changes::StateChanges;
use crate::cluster::backup::{self, BackupInfo};
use crate::cluster::bootstrap::BootstrapState;
use crate::cluster::comparisons::StateComparison;
use crate::cluster::divergence::{Divergence, Finding};
use crate::cluster::membership_coordinator::MembershipCoordinator;
use crate::cluster::questions::{Question, Questions};
use crate::cluster::self_membership::State;
use crate::config::Config;
use crate::consensus::apply::{Applier, Machine};
use crate::consensus::pending::Applied;
use crate::consensus::proposal_router::{ProposalRouter, Urgency};
use crate::consensus::reads::wait_for_read_index;
use crate::error::{BackupError, CompareError, ProposeError, ReadError, WaitError};
use crate::failure::{NodeFailure, StartError};
use crate::liveness::Liveness;
use crate::liveness::task::News;
use crate::machine::{ErasedResponse, MachineFailure, Stamper, StateMachine, encode_readable};
use crate::membership::{
    Membership, MembershipChange, MembershipError, MembershipReply, MembershipRequest,
    MembershipVersion,
};
use crate::metrics::count_outcome;
use crate::network::Listener;
use crate::runtime::{NamedTasks, blocking};
use crate::simulated_host::SimulatedHost;
use crate::status::{ClusterView, NodeProgress, Status};
use crate::storage::file_check::FileCheck;
use crate::storage::log::LogStore;
use crate::storage::position::Position;
use crate::timing::{Delay, ROUTINE_INTERVAL};
use crate::trace::{Trace, TraceContext, Tracer};
use crate::types::{ClusterId, NodeId, TypeConfig};

/// The largest encoded command. It must fit into a frame with other commands.
pub const MAX_COMMAND_BYTES: usize = 4 << 20;
const FAILURE_CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// How long to wait until openraft has dropped the log of a stopped node.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(2);

/// A running node with a state machine of type `M`. Dropping the node stops it at once. [`stop`](RaftNode::stop) first
/// transfers the leadership and syncs the log. The methods that do not depend on `M` are in [`RaftNode`].
pub struct Node<M: StateMachine> {
    machine: Arc<RwLock<M>>,
    node: RaftNode,
}

impl<M: StateMachine> Deref for Node<M> {
    type Target = RaftNode;

    fn deref(&self) -> &RaftNode {
        &self.node
    }
}

/// The part of a running node that does not depend on the state machine. [`Node`] dereferences to it.
///
/// Its futures are boxed, because an async function is compiled where it is awaited. Without the boxes, every crate
/// that uses this crate would compile openraft again.
pub struct RaftNode {
    pub(crate) raft: Raft<TypeConfig, Applier>,
    router: Arc<ProposalRouter>,
    tracer: Option<Arc<dyn Tracer>>,
    log: LogStore,
    coordinator: Arc<MembershipCoordinator>,
    self_membership: watch::Receiver<State>,
    leadership: watch::Receiver<Option<u64>>,
    machine_failure: Arc<OnceLock<MachineFailure>>,
    /// Why the node cannot go on, if a task has panicked or hangs.
    task_failure: Arc<OnceLock<String>>,
    pub(crate) liveness: Arc<Liveness>,
    news: News,
    divergence: Arc<Divergence>,
    bootstrap: Arc<BootstrapState>,
    questions: Arc<Questions>,
    files: Arc<FileCheck>,
    stops: DropGuard,
    /// Aborted when dropped.
    tasks: tokio::sync::Mutex<NamedTasks>,
}

impl<M: StateMachine> Node<M> {
    /// Starts a node: opens the data directory, bootstraps or joins a cluster if necessary, and serves peers on
    /// `listener`. Returns when this node is a member of a cluster. A new node waits for its peers without a time
    /// limit. To stop waiting, drop the future. A later start continues from the same point.
    ///
    /// A node records its cluster in the folder `NAME.cluster` beside the data directory `NAME`. If only the data is
    /// gone, it waits for that cluster and logs why, or fails if it would bootstrap alone. To start again from nothing,
    /// delete both on all nodes.
    ///
    /// # Errors
    /// Each situation in which somebody must act has its own variant of [`StartError`], or a
    /// [`data_fault`](StartError::data_fault).
    pub async fn open(
        config: Config,
        listener: TcpListener,
        machine: M,
        stamper: impl Stamper,
    ) -> Result<Self, StartError> {
        Self::start_on(config, listener.into(), machine, stamper).await
    }

    /// Like [`open`](Self::open), in a simulation. The node must be polled within
    /// [`run_on`](crate::simulated_host::run_on) with the same host.
    #[doc(hidden)]
    pub async fn start_simulated(
        config: Config,
        host: Arc<dyn SimulatedHost>,
        machine: M,
        stamper: impl Stamper,
    ) -> Result<Self, StartError> {
        Self::start_on(config, host.into(), machine, stamper).await
    }

    async fn start_on(
        config: Config,
        listener: Listener,
        machine: M,
        stamper: impl Stamper,
    ) -> Result<Self, StartError> {
        let machine = Arc::new(RwLock::new(machine));
        let erased = Machine::InMemory(machine.clone());
        let node = RaftNode::start(config, listener, erased, Box::new(stamper)).await?;
        Ok(Self { machine, node })
    }

    /// Proposes a command and waits until this node has applied it. Works on any node: a follower forwards the command
    /// to the leader. The command is sent to a second leader only if it has certainly not entered a log. So it is
    /// applied at most once.
    ///
    /// # Errors
    /// [`ProposeError::Unknown`] if the command may have entered a log, and the deadline passes or the connection to the
    /// leader was lost without a result. After every other error, the command is not applied and never will be.
    /// [`ProposeError::Overloaded`] is returned immediately if too many proposals are in flight for the command's
    /// [`Priority`](crate::Priority), on this node or on the leader.
    /// [`ProposeError::NotProposed`] is returned immediately if this node [cannot serve](crate::Health::can_serve).
    /// [`ProposeError::Unreadable`] and [`ProposeError::NotUnderstood`] keep a command out of the log that would stop
    /// nodes.
    ///
    /// # Cancellation
    /// A dropped call leaves the outcome unknown. The proposal counts as in flight until it has
    /// left this node's queues.
    pub fn propose(
        &self,
        command: &M::Command,
        deadline: std::time::Instant,
    ) -> impl Future<Output = Result<Applied<M::Response>, ProposeError>> + Send + use<'_, M> {
        self.propose_traced(command, deadline, None)
    }

    /// Like [`propose`](Self::propose). The spans that the leader records for the proposal belong to `trace`. The spans
    /// that this node records belong to the current span.
    pub fn propose_traced(
        &self,
        command: &M::Command,
        deadline: std::time::Instant,
        trace: Option<TraceContext>,
    ) -> impl Future<Output = Result<Applied<M::Response>, ProposeError>> + Send + use<'_, M> {
        self.propose_as(command, false, deadline, trace)
    }

    /// Like [`propose_traced`](Self::propose_traced), for a command that nobody is waiting for, such as a heartbeat. An
    /// entry costs each node a sync, however few commands it has. So the leader adds this command to the next entry that
    /// comes anyway, or makes one 100 ms after the previous entry. A command with less than 0.5 s left is not delayed.
    pub fn propose_routine(
        &self,
        command: &M::Command,
        deadline: std::time::Instant,
        trace: Option<TraceContext>,
    ) -> impl Future<Output = Result<Applied<M::Response>, ProposeError>> + Send + use<'_, M> {
        let has_time = Instant::now() + 5 * ROUTINE_INTERVAL <= deadline.into();
        self.propose_as(command, has_time, deadline, trace)
    }

    fn propose_as(
        &self,
        command: &M::Command,
        is_routine: bool,
        deadline: std::time::Instant,
        trace: Option<TraceContext>,
    ) -> impl Future<Output = Result<Applied<M::Response>, ProposeError>> + Send + use<'_, M> {
        let (priority, version) = (M::priority(command), M::version_of(command));
        let urgency = Urgency {
            priority,
            is_routine,
        };
        let command = encode(command);
        async move {
            let proposed = self
                .node
                .propose(urgency, version, command?, deadline, trace);
            Ok(proposed.await?.into_typed())
        }
    }

    /// Reads this node's machine in its current state. The read is linearizable only after a
    /// [`read_barrier`](RaftNode::read_barrier). Keep `read` short, because no command is applied while it runs.
    pub fn read<T>(&self, read: impl FnOnce(&M) -> T) -> T {
        read(&self.machine.read())
    }

    /// Waits until `find` returns `Some` for this node's machine, as a long poll does. Calls `find` at once, and again
    /// whenever the node has applied entries or a snapshot. Cancellation safe.
    ///
    /// `find` may not see a state that lasts only for a moment, so wait for something that stays, such as a higher
    /// revision. As with [`read`](Self::read), keep it short, and call [`read_barrier`](RaftNode::read_barrier) first
    /// if the state must not be older than this call.
    pub async fn wait_for_state<T>(
        &self,
        deadline: std::time::Instant,
        mut find: impl FnMut(&M) -> Option<T>,
    ) -> Result<T, WaitError> {
        let mut changes = StateChanges::new(self, deadline);
        loop {
            changes.next().await?;
            if let Some(found) = self.read(&mut find) {
                return Ok(found);
            }
        }
    }
}

impl RaftNode {
    /// Stored in the data directory, so it stays the same after a restart.
    pub fn id(&self) -> NodeId {
        self.coordinator.identity.node
    }

    /// The cluster this node belongs to.
    pub fn cluster_id(&self) -> ClusterId {
        self.coordinator.identity.cluster
    }

    /// This node's current view of the group.
    pub fn status(&self) -> Status {
        let mut status = self.coordinator.status();
        status.failure = self
            .find_failure(status.failure)
            .map(|failure| failure.to_string());
        status
    }

    /// What this node knows of all members, without waiting. It asks them four times a second.
    pub fn view(&self) -> ClusterView {
        self.coordinator.health.view(self.status())
    }

    /// Like [`view`](Self::view), but asks all members first. Those that do not answer in time are left out. They get
    /// `limit`, and longer on a slow network, but not beyond the deadline. Cancellation safe.
    pub fn fresh_view(
        &self,
        limit: Duration,
        deadline: std::time::Instant,
    ) -> BoxFuture<'_, ClusterView> {
        let time_left = deadline.saturating_duration_since(Instant::now().into_std());
        let limit = self
            .liveness
            .timing
            .for_all_members()
            .plus_round_trips(limit)
            .min(time_left);
        Box::pin(self.coordinator.health.fresh_view(limit, || self.status()))
    }

    /// A time limit for a proposal or a read: `on_fast_machines`, plus four syncs and round trips of the fastest
    /// majority that could take over from the leader, as this node has just measured them.
    pub fn time_limit(&self, on_fast_machines: Duration) -> Duration {
        self.liveness.timing.get().plus_delays(on_fast_machines)
    }

    /// Like [`time_limit`](Self::time_limit), for work that needs even the slowest member.
    pub fn time_limit_for_all(&self, on_fast_machines: Duration) -> Duration {
        self.liveness
            .timing
            .for_all_members()
            .plus_delays(on_fast_machines)
    }

    /// How long one sync and one round trip take in the fastest working majority without `member`, as this node has
    /// just measured them. Elections and commits take a few times as long while that member is stopped.
    pub fn delay_without(&self, member: NodeId) -> Delay {
        self.delay_in_view_without(&self.view(), member)
    }

    /// Like [`delay_without`](Self::delay_without), for a caller that has a view already.
    #[doc(hidden)]
    pub fn delay_in_view_without(&self, view: &ClusterView, member: NodeId) -> Delay {
        let mut delays = self.liveness.timing.delays();
        delays.0.retain(|node, _| view.sickness(*node).is_none());
        delays.of_fastest_majority(&view.status.membership.voters, Some(member))
    }

    /// Whether so many proposals are in flight that one of [`Priority::Normal`](crate::Priority::Normal) would be rejected
    /// now.
    pub fn is_overloaded(&self) -> bool {
        self.router.admission.is_full()
    }

    /// The members to which this node cannot open connections because of TLS, and why.
    pub fn tls_errors(&self) -> BTreeMap<NodeId, String> {
        self.coordinator.dialer.spares.tls_errors()
    }

    /// The clones that this node has rejected in the last 30 s: the member whose id each uses, and the IP address from
    /// which it connects. The address is `None` in a simulation.
    pub fn rejected_clones(&self) -> BTreeSet<(NodeId, Option<IpAddr>)> {
        self.coordinator.dialer.processes.clones()
    }

    /// Whether the data directory, or a part of it, was deleted or replaced since the start. Takes 200 ms at most.
    #[doc(hidden)]
    pub fn has_lost_data(&self) -> BoxFuture<'_, bool> {
        Box::pin(self.files.is_lost())
    }

    /// Asks the program on another member. `None` if it gives no answer within `limit`. Cancellation safe.
    #[doc(hidden)]
    pub fn ask_member(
        &self,
        member: NodeId,
        question: Bytes,
        limit: Duration,
    ) -> BoxFuture<'_, Option<Bytes>> {
        let (peers, membership) = (&self.router.peers, self.membership());
        Box::pin(
            self.questions
                .ask(peers, membership, member, question, limit),
        )
    }

    /// Returns what other members [ask](Self::ask_member) from now on. Each connection has a limit of open questions.
    #[doc(hidden)]
    pub fn receive_questions(&self) -> mpsc::Receiver<Question> {
        self.questions.subscribe()
    }

    /// Leaves [`SPARE_VOTERS`](crate::metrics::SPARE_VOTERS) to a program that knows more about its members.
    #[doc(hidden)]
    pub fn stop_counting_spare_voters(&self) {
        self.coordinator.health.stop_counting_spare_voters();
    }

    /// Why this node has failed, if it has: see [`wait_for_failure`](Self::wait_for_failure).
    pub fn failure(&self) -> Option<NodeFailure> {
        self.find_failure(self.coordinator.status().failure)
    }

    /// `of_raft` says why openraft has stopped, which may be only the effect of another failure.
    fn find_failure(&self, of_raft: Option<String>) -> Option<NodeFailure> {
        match self.divergence.finding() {
            Finding::None => {}
            // The process must not end before the data directory is marked.
            Finding::Stopping(..) => return None,
            Finding::Stopped(failure) => return Some(failure),
        }
        if let State::Removed(failure) = &*self.self_membership.borrow() {
            return Some(failure.clone());
        }
        let of_machine = self.machine_failure.get().cloned();
        of_machine.map(NodeFailure::Machine).or(of_raft
            .or_else(|| self.find_task_failure())
            .map(NodeFailure::Other))
    }

    fn find_task_failure(&self) -> Option<String> {
        if let Ok(mut tasks) = self.tasks.try_lock()
            && let Some(panic) = tasks.take_panic()
        {
            self.task_failure.get_or_init(|| panic);
        }
        self.task_failure.get().cloned()
    }

    /// The highest [version](StateMachine::version_of) of commands that all members are known to understand, as far as
    /// this node has applied the log.
    pub fn command_version(&self) -> u32 {
        self.coordinator.command_version()
    }

    /// Raises the cluster's [`command_version`](Self::command_version) to that of this build, as its first new command
    /// would. Call it when all members are upgraded, so that new commands work even if a member is down by then.
    /// Afterwards, no member can go back to an older build. Works on any node, and can be repeated.
    ///
    /// If the machine has [`freeze_for_comparison`](StateMachine::freeze_for_comparison), the members first compare
    /// their states. That goes on after the deadline.
    ///
    /// # Errors
    /// [`MembershipError::OldBuild`] if a member has not confirmed the version.
    /// [`MembershipError::StatesDiffer`] if the new build has a mistake. After other errors, call it again.
    pub fn finish_upgrade(
        &self,
        deadline: std::time::Instant,
    ) -> BoxFuture<'_, Result<(), MembershipError>> {
        let version = self.coordinator.machine.command_version();
        Box::pin(self.coordinator.raise_version(version, deadline.into()))
    }

    /// The other members that have stopped since this node started, because their data contradicts the cluster's.
    pub fn diverged_members(&self) -> Vec<NodeId> {
        self.divergence.members()
    }

    /// Lets all members hash their states at the same log index, and returns the hashes that arrive before the
    /// deadline. Works on any node, and delays no command. A member whose hash is wrong stops: see
    /// [`StateMachine::freeze_for_comparison`]. Cancellation safe.
    pub fn compare_states(
        &self,
        deadline: std::time::Instant,
    ) -> BoxFuture<'_, Result<StateComparison, CompareError>> {
        Box::pin(self.coordinator.comparisons.compare_states(deadline.into()))
    }

    /// Whether this node is the leader, as far as it knows. To wait for that, see [`while_leader`](Self::while_leader).
    pub fn is_leader(&self) -> bool {
        self.raft.is_leader()
    }

    /// The leader, as far as this node knows. Unlike [`status`](Self::status), it is cheap enough for each request.
    pub fn leader(&self) -> Option<NodeId> {
        self.coordinator.leader()
    }

    /// Whether this node leads with a quorum, or has heard from the leader within the last second, or longer on slow
    /// machines. A node that
    /// [cannot serve](crate::Health::can_serve) has no use of its leader, and returns `false`.
    pub fn has_leader(&self) -> bool {
        self.coordinator.health.can_serve() && self.coordinator.has_leader()
    }

    /// Waits until this node has failed permanently, and returns the reason: a storage error, a failed `apply`, a
    /// task that has panicked or hangs, data that contradicts the cluster's,
    /// or the node's removal from the cluster. Also returns if the node was stopped.
    /// Cancellation safe.
    pub async fn wait_for_failure(&self) -> NodeFailure {
        loop {
            if let Some(failure) = self.failure() {
                return failure;
            }
            // Polling is cheaper than waiting for a change of the metrics, because they change with every entry.
            tokio::time::sleep(FAILURE_CHECK_INTERVAL).await;
        }
    }

    /// Asks a member for its progress. `None` if the member does not answer within `limit`. Cancellation safe.
    pub async fn progress_of(&self, member: NodeId, limit: Duration) -> Option<NodeProgress> {
        if member == self.coordinator.identity.node {
            return Some(self.status().progress);
        }
        self.router.peers.progress_of(member, limit).await
    }

    /// Proposes an encoded command; see [`Node::propose`].
    pub(crate) fn propose(
        &self,
        urgency: Urgency,
        version: u32,
        command: Bytes,
        deadline: std::time::Instant,
        trace: Option<TraceContext>,
    ) -> BoxFuture<'_, Result<Applied<ErasedResponse>, ProposeError>> {
        Box::pin(async move {
            let trace = Trace {
                context: trace,
                tracer: self.tracer.clone(),
            };
            let proposed = async {
                if !self.coordinator.health.can_serve() {
                    return Err(ProposeError::NotProposed);
                }
                self.coordinator
                    .require_version(version, deadline.into())
                    .await?;
                self.router
                    .propose(urgency, command, deadline.into(), trace)
                    .await
            };
            let result = proposed.await;
            count_outcome(&result);
            result
        })
    }

    /// Waits until reads of this node's machine see everything that was acknowledged anywhere
    /// before this call. Concurrent calls share one request to the leader. Cancellation safe.
    pub async fn read_barrier(&self, deadline: std::time::Instant) -> Result<(), ReadError> {
        let index = timeout_at(deadline.into(), wait_for_read_index(&self.router.reads)).await;
        let index = index.ok().flatten().ok_or(ReadError::NoLeader)?;
        self.wait_applied(index, deadline).await
    }

    /// Waits until this node has applied up to `index`. Cancellation safe. Fails with
    /// [`ReadError::Behind`] at the deadline.
    pub async fn wait_applied(
        &self,
        index: u64,
        deadline: std::time::Instant,
    ) -> Result<(), ReadError> {
        let mut applied = self.router.applied.clone();
        let reached = applied.wait_until(|applied| applied.index() >= Some(index));
        match timeout_at(Instant::from_std(deadline), reached).await {
            Ok(Ok(_)) if self.is_intact() => Ok(()),
            Ok(_) | Err(_) => Err(ReadError::Behind),
        }
    }

    /// Whether nothing has shown that the machine's state is wrong.
    fn is_intact(&self) -> bool {
        !self.divergence.is_found() && self.machine_failure.get().is_none()
    }

    /// The newest membership that this node knows, including a change in progress. Also part of [`RaftNode::status`].
    pub fn membership(&self) -> Membership {
        self.coordinator.status().membership
    }

    /// Changes the membership and returns the new one. Works on any node: a follower forwards the
    /// call to the leader. One change runs at a time. Replacing a voter can take two log entries. If
    /// the leader dies between them, repeat the change or call [`MembershipChange::Finish`].
    ///
    /// If `expected` is set, the call fails unless the membership has that version.
    ///
    /// # Errors
    /// [`MembershipError::Unknown`] if the deadline passes after the change may have begun. The change then continues
    /// and may succeed. After every other error, nothing has changed. A change is rejected if the voters that are alive
    /// would not be a majority afterwards.
    ///
    /// # Cancellation
    /// A dropped call leaves the outcome unknown.
    pub fn change_membership(
        &self,
        change: MembershipChange,
        expected: Option<MembershipVersion>,
        deadline: std::time::Instant,
    ) -> BoxFuture<'_, Result<Membership, MembershipError>> {
        let coordinator = &self.coordinator;
        Box::pin(coordinator.request_change(change, expected, deadline.into()))
    }

    /// Transfers the leadership to `to`, or if that is `None` to the best voter by backlog and distance. Returns the
    /// new leader. Works on any node. The old leader first commits the command of
    /// [`StateMachine::before_handover`](crate::StateMachine::before_handover).
    ///
    /// # Errors
    /// The successor must be a voter that has caught up, is [healthy](crate::Sickness), and stores a new entry
    /// in time. Otherwise nothing changes. [`MembershipError::Unknown`] if no new leader is known at the
    /// deadline. The voters then elect a leader.
    ///
    /// # Cancellation
    /// A dropped call leaves the outcome unknown.
    pub fn transfer_leadership(
        &self,
        to: Option<NodeId>,
        deadline: std::time::Instant,
    ) -> BoxFuture<'_, Result<NodeId, MembershipError>> {
        let what = MembershipRequest::TransferLeadership { to };
        Box::pin(async move {
            let reply = self.coordinator.send_to_leader(what, deadline.into());
            match reply.await? {
                MembershipReply::Leader(leader) => Ok(leader),
                _ => Err(MembershipError::Raft("unexpected reply type".to_owned())),
            }
        })
    }

    /// Transfers leadership if this node is the leader and another voter can take over. Use it in a service that is
    /// about to stop and still has requests to answer. [`RaftNode::stop`] also calls it. Takes a few seconds at most. A
    /// dropped call may still transfer leadership.
    pub fn resign(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.coordinator.transfer_before_stop())
    }

    /// Writes a backup of the whole group to `out`: a consistent state that includes everything acknowledged before
    /// this call. Works on any node, while the group continues to work. A separate thread writes to `out`, so `out` may
    /// be slow. `out` is flushed but not synced. `taken_unix_ms` is stored in the backup.
    ///
    /// # Errors
    /// [`BackupError::Read`] if the end of the log cannot be confirmed before the deadline.
    /// [`BackupError::Io`] if the state cannot be written; the partial output is not a backup. The
    /// deadline does not limit the writing.
    ///
    /// # Cancellation
    /// A dropped call continues to write until `out` fails or everything is written.
    pub fn backup(
        &self,
        out: impl Write + Send + 'static,
        taken_unix_ms: u64,
        deadline: std::time::Instant,
    ) -> BoxFuture<'_, Result<BackupInfo, BackupError>> {
        Box::pin(self.write_backup(Box::new(out), taken_unix_ms, deadline))
    }

    async fn write_backup(
        &self,
        out: Box<dyn Write + Send>,
        taken_unix_ms: u64,
        deadline: std::time::Instant,
    ) -> Result<BackupInfo, BackupError> {
        self.read_barrier(deadline).await?;
        let frozen = self
            .raft
            .with_state_machine(|applier: &mut Applier| applier.freeze());
        let (state, Position { meta, .. }) = frozen
            .await
            .map_err(|fatal| BackupError::Stopped(fatal.to_string()))??;
        let members = meta.last_membership.membership().nodes();
        let info = BackupInfo {
            cluster: self.coordinator.identity.cluster,
            node: self.coordinator.identity.node,
            term: meta.last_log_id.map_or(0, |last| last.leader_id.term),
            index: meta.last_log_id.map_or(0, |last| last.index),
            members: members
                .map(|(node, member)| (*node, member.clone()))
                .collect(),
            taken_unix_ms,
        };
        let info = blocking(move || {
            backup::write(out, &info, state)?;
            Ok(info)
        })
        .await?;
        tracing::info!(index = info.index, "backup written");
        Ok(info)
    }

    /// Requests a snapshot, after which the log is purged within about a second. Returns before the
    /// snapshot is complete. Cancellation safe: a dropped call may still have requested it. Fails
    /// if the node has stopped.
    pub fn trigger_snapshot(&self) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async {
            let triggered = self.raft.trigger().snapshot().await;
            triggered.map_err(|fatal| fatal.to_string())
        })
    }

    /// Stops the node. A leader first tries to transfer its leadership, for a few seconds at most. Then openraft stops,
    /// and the log is synced and closed. Later proposals are rejected. After the node is also dropped, its data
    /// directory and address can be reused. Its last tasks may end later; until then, a start fails with
    /// [`StartError::InUse`].
    ///
    /// # Errors
    /// Fails if the last sync fails. No acknowledged write is lost by this, because those writes were synced earlier.
    ///
    /// # Cancellation
    /// A dropped call leaves the node half stopped. Call it again, or drop the node.
    pub fn stop(&self) -> BoxFuture<'_, io::Result<()>> {
        Box::pin(async {
            self.resign().await;
            if let Err(error) = self.raft.shutdown().await {
                tracing::warn!(%error, "raft did not shut down cleanly");
            }
            self.stops.token().cancel();
            // These tasks hold the listener and the data directory.
            self.tasks.lock().await.shutdown().await;
            let closed = self.log.close().await;
            let unlocked = self.bootstrap.release_directory().await;
            let released = self.log.release_when_unused(RELEASE_TIMEOUT).await;
            closed.and(unlocked).and(released)
        })
    }
}

pub(crate) fn encode<C: Serialize + DeserializeOwned>(command: &C) -> Result<Bytes, ProposeError> {
    let command = encode_readable(command)?;
    match command.len() {
        ..=MAX_COMMAND_BYTES => Ok(command.into()),
        bytes => Err(ProposeError::TooLarge {
            bytes,
            limit: MAX_COMMAND_BYTES,
        }),
    }
}
