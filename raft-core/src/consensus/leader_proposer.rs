//! Passes proposals to openraft, in one task on the leader.
//!
//! The task takes all waiting commands and submits them as one entry. The entry gets one *stamp*, a number such as the
//! time (see [`Stamper`]). openraft rejects the entry if the term in which the entry was stamped has ended. The task
//! never retries. It reports the commands that certainly did not enter the log.
//!
//! An entry with a hundred commands costs about as much as an entry with one command. So the task collects commands
//! while the previous entry is in flight. It does so only for a short time: on a slow network, waiting for the previous
//! entry would double the latency. When the previous entry is applied, the task waits a moment, so that the callers
//! whose commands were in that entry can propose again. Otherwise, half of the callers would always be too late for the
//! next entry. Routine commands wait longer, for any other command or for each other.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use openraft::Raft;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::ClientWriteError;
use openraft::raft::ClientWriteResult;
use tokio::sync::oneshot::error::TryRecvError;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, timeout_at};

use super::admission::Permit;
use crate::consensus::apply::{AppliedReceiver, Applier};
use crate::machine::{AnyMachine, MachineFailure, Stamper};
use crate::storage::log::Backlog;
use crate::timing::{ROUTINE_INTERVAL, SharedTiming};
use crate::trace::LeaderStep;
use crate::types::{Callback, Proposal, ProposalId, TypeConfig};

/// While a new leader waits for its first entry, it checks at this interval whether it is still the leader.
const LEADERSHIP_CHECK_INTERVAL: Duration = Duration::from_millis(20);
/// The shortest time limit for collecting commands while the previous entry is in flight. The limit is normally twice
/// the duration of the last disk sync, because the disk is busy meanwhile. Without this minimum, a fast disk would
/// get many small entries, and each costs CPU time on every node.
const MIN_BATCH_DELAY: Duration = Duration::from_micros(400);
const MAX_BATCH_DELAY: Duration = Duration::from_millis(10);
/// The task stops waiting for the callers of the previous entry after this many yields without a new command. These
/// yields take about 50 µs in total. Callers that have just got an answer often send their next command at once.
const MAX_IDLE_YIELDS: usize = 40;
/// The longest wait for the callers of the previous entry.
const MAX_CALLER_WAIT: Duration = Duration::from_millis(2);
/// A further command joins an entry only if all commands together stay within this size.
const MAX_ENTRY_BYTES: usize = 512 << 10;
const MAX_ENTRY_COMMANDS: usize = 1024;

/// A command in the proposer's queue.
pub(crate) struct QueuedProposal {
    pub id: ProposalId,
    pub command: Bytes,
    /// The term in which the command may be proposed.
    pub term: u64,
    /// See [`Node::propose_routine`](crate::Node::propose_routine).
    pub is_routine: bool,
    /// The step of the trace; `None` if the proposal is not traced.
    pub step: Option<LeaderStep>,
    /// Dropped when openraft no longer needs the command.
    pub permit: Arc<Permit>,
    /// Called if the command is in no log and never will be.
    pub not_proposed: Box<dyn FnOnce() + Send>,
}

/// An entry that was passed to openraft.
struct Submitted {
    /// Closes when the entry is no longer in flight.
    in_flight: oneshot::Receiver<()>,
    commands: usize,
    at: Instant,
}

pub(crate) struct Proposer {
    pub raft: Raft<TypeConfig, Applier>,
    pub queue: mpsc::Receiver<QueuedProposal>,
    pub log: Arc<Backlog>,
    pub timing: SharedTiming,
    /// False on a leader that has lost its quorum.
    pub has_quorum: Box<dyn Fn() -> bool + Send>,
    pub applied: AppliedReceiver,
    pub stamper: Box<dyn Stamper>,
    /// The term in which this node is the leader. Set when the node has applied the first entry of this term.
    pub leading_term: Option<u64>,
    /// The newest term in which this node was elected, and the time at which this node began to wait for the first
    /// entry of that term.
    pub election: Option<(u64, Instant)>,
    /// The value of `AppliedProgress::stalls` when the stamper was last rebased.
    pub stalls: u64,
    pub machine: Arc<dyn AnyMachine>,
    /// The newest term that no longer needs the command of `StateMachine::after_election`.
    pub opened_term: Arc<AtomicU64>,
    /// Why the state machine has stopped this node.
    pub failure: Arc<OnceLock<MachineFailure>>,
}

impl Proposer {
    pub async fn run(mut self) {
        let mut previous: Option<Submitted> = None;
        let mut next = self.queue.recv().await;
        while let Some(first) = next {
            let term = first.term;
            let mut batch = vec![first];
            let previous_at = previous.as_ref().map(|it| it.at);
            next = match self.collect_routine(&mut batch, previous_at).await {
                None => self.collect_batch(&mut batch, previous.take()).await,
                left_over => left_over,
            };
            // Do not wait between these checks and the stamp. Otherwise, a pause of the process could count as cluster
            // time.
            if self.is_leader(term) && (self.has_quorum)() && self.wait_until_leading(term).await {
                let (done, in_flight) = oneshot::channel();
                previous = Some(Submitted {
                    in_flight,
                    commands: batch.len(),
                    at: Instant::now(),
                });
                if !self.submit(term, batch, done).await {
                    return;
                }
            } else {
                batch.into_iter().for_each(|queued| (queued.not_proposed)());
            }
            if next.is_none() {
                next = self.queue.recv().await;
            }
        }
    }

    /// Adds commands to the batch while all are routine, until their entry is due. Returns the first command that does
    /// not fit into the batch.
    async fn collect_routine(
        &mut self,
        batch: &mut Vec<QueuedProposal>,
        previous_at: Option<Instant>,
    ) -> Option<QueuedProposal> {
        let due = previous_at? + ROUTINE_INTERVAL;
        while batch.iter().all(|queued| queued.is_routine) {
            let arrived = timeout_at(due, self.queue.recv()).await.ok().flatten()?;
            if let Some(next) = self.fill_batch(batch, Some(arrived)) {
                return Some(next);
            }
        }
        None
    }

    /// Adds commands to the batch while the previous entry is in flight, and then waits a moment for the callers of
    /// that entry to propose again. Returns the first command that does not fit into the batch.
    async fn collect_batch(
        &mut self,
        batch: &mut Vec<QueuedProposal>,
        previous: Option<Submitted>,
    ) -> Option<QueuedProposal> {
        let mut callers = 0;
        if let Some(Submitted {
            mut in_flight,
            commands,
            at,
        }) = previous
        {
            callers = commands;
            // Wait for the previous entry, but not for long.
            if in_flight.try_recv() == Err(TryRecvError::Empty) {
                let longest = (2 * self.log.last_sync()).clamp(MIN_BATCH_DELAY, MAX_BATCH_DELAY);
                let spaced = at + self.timing.get().entry_spacing;
                let limit = spaced.max(Instant::now() + longest);
                match timeout_at(limit, in_flight).await {
                    Ok(_) => callers += 1 + self.queue.len(),
                    Err(_) => callers = 0,
                }
            }
        }
        // Collect commands until all expected callers have proposed again, or no further command arrives.
        let (mut idle_yields, until) = (0, Instant::now() + MAX_CALLER_WAIT);
        loop {
            let length = batch.len();
            let next = self.fill_batch(batch, None);
            idle_yields = if batch.len() > length {
                0
            } else {
                idle_yields + 1
            };
            let all_are_back = idle_yields > 0 && batch.len() >= callers;
            let is_over = idle_yields > MAX_IDLE_YIELDS || Instant::now() > until;
            if next.is_some() || all_are_back || is_over {
                return next;
            }
            tokio::task::yield_now().await;
        }
    }

    /// Adds `arrived` and the waiting commands, while they have the same term and fit into the entry. Returns the first
    /// command that does not fit.
    fn fill_batch(
        &mut self,
        batch: &mut Vec<QueuedProposal>,
        mut arrived: Option<QueuedProposal>,
    ) -> Option<QueuedProposal> {
        let term = batch.first()?.term;
        let mut bytes: usize = batch.iter().map(|queued| queued.command.len()).sum();
        while let Some(queued) = arrived.take().or_else(|| self.queue.try_recv().ok()) {
            bytes += queued.command.len();
            if queued.term != term || bytes > MAX_ENTRY_BYTES || batch.len() >= MAX_ENTRY_COMMANDS {
                return Some(queued);
            }
            batch.push(queued);
        }
        None
    }

    /// Stamps the commands and submits them as one entry. Returns whether raft still runs. `done` is
    /// dropped when the entry is no longer in flight.
    async fn submit(
        &mut self,
        term: u64,
        batch: Vec<QueuedProposal>,
        done: oneshot::Sender<()>,
    ) -> bool {
        let stamp = self.stamper.stamp();
        let mut commands = Vec::with_capacity(batch.len());
        // openraft can reject an entry and accept the next. So each entry begins with this command until one is applied.
        if self.opened_term.load(Ordering::Relaxed) < term {
            let version = self.applied.borrow_watched().command_version;
            match self.machine.after_election(version) {
                Ok(first) => commands.extend(first.map(|it| (ProposalId::default(), it.into()))),
                Err(error) => {
                    batch.into_iter().for_each(|queued| (queued.not_proposed)());
                    let failure = MachineFailure::AfterElection(error.to_string());
                    self.failure.get_or_init(|| failure);
                    if let Err(error) = self.raft.shutdown().await {
                        tracing::warn!(%error, "raft did not shut down cleanly");
                    }
                    return false;
                }
            }
        }
        let opened_term = self.opened_term.clone();
        let mut submitted = Vec::with_capacity(batch.len());
        let mut traced = Vec::new();
        for queued in batch {
            commands.push((queued.id, queued.command));
            if let Some(mut step) = queued.step {
                step.submitted();
                traced.push(step);
            }
            submitted.push((queued.not_proposed, queued.permit));
        }
        // openraft calls back when the entry was applied or discarded.
        let handed_over = self
            .raft
            .write(Proposal::new(stamp, commands))
            .with_leader(term)
            .responder(Callback {
                traced,
                call: Box::new(move |result: ClientWriteResult<TypeConfig>| {
                    if result.is_ok() {
                        opened_term.fetch_max(term, Ordering::Relaxed);
                    }
                    drop(done);
                    let is_not_proposed =
                        matches!(result, Err(ClientWriteError::ForwardToLeader(_)));
                    for (not_proposed, permit) in submitted {
                        // The command was applied or discarded, so it is no longer in flight.
                        drop(permit);
                        // The proposing node learns of an applied entry when it applies the entry itself. A discarded
                        // entry may still be in other logs, so its outcome is unknown until an entry of a later term is
                        // applied.
                        if is_not_proposed {
                            not_proposed();
                        }
                    }
                }),
            })
            .await;
        if let Err(fatal) = handed_over {
            tracing::debug!(%fatal, "raft has stopped; nothing more is proposed");
            return false;
        }
        true
    }

    fn is_leader(&self, term: u64) -> bool {
        self.raft
            .as_leader()
            .is_ok_and(|leader| leader.term() == term)
    }

    /// Waits until this node has applied everything that earlier leaders committed. Rebases the stamper if time has
    /// passed that must not count as cluster time. Returns whether this node can propose in `term`.
    async fn wait_until_leading(&mut self, term: u64) -> bool {
        // This node leads already. Only a stall can require a rebase.
        if self.leading_term == Some(term) {
            let (stalls, stalled) = {
                let applied = self.applied.borrow_watched();
                (
                    applied.stalls,
                    applied.at.elapsed() > self.timing.get().commit_timeout,
                )
            };
            // A stall is a pause of more than `Timing::commit_timeout` between two applied entries. An entry that was stamped
            // before a stall may have ended that stall already, so also check whether the number of stalls has changed.
            if stalled || stalls != self.stalls {
                self.stalls = stalls;
                self.stamper.rebase();
            }
            return true;
        }
        // This node was just elected. Wait until it has applied the first entry of its term.
        let now = Instant::now();
        let known = self.election.filter(|(of, _)| *of == term);
        let (_, since) = *self.election.insert(known.unwrap_or((term, now)));
        while self.applied.borrow_and_update().term() < term {
            // Without a majority, the first entry is never applied. Callers learn that nothing was proposed, and retry.
            let limit = self.timing.get().commit_timeout;
            if !self.is_leader(term) || since.elapsed() > limit {
                return false;
            }
            let check = Instant::now() + LEADERSHIP_CHECK_INTERVAL;
            if let Ok(Err(_)) = timeout_at(check, self.applied.changed()).await {
                // Raft has stopped. Nothing will be applied.
                return false;
            }
        }
        self.stalls = self.applied.borrow_watched().stalls;
        self.stamper.rebase();
        self.leading_term = Some(term);
        true
    }
}
