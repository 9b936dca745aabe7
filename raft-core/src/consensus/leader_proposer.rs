//! Passes proposals to openraft, in one task on the leader.
//!
//! It takes all commands that wait, stamps them together, and submits them as one entry for the term of
//! that stamp. openraft rejects the entry if that term has ended. The task never retries. It reports
//! commands that certainly did not enter the log.
//!
//! The work for an entry is much the same with one command or a hundred. So while an entry is on its
//! way, the task lets commands gather, but not for long: on a slow network, waiting for the entry
//! would double their latency. After the entry, it gives callers that were just answered a moment to
//! propose again. Otherwise half of them would always miss the next entry.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::ClientWriteError;
use openraft::raft::ClientWriteResult;
use openraft::{Instant, Raft};
use tokio::sync::oneshot::error::TryRecvError;
use tokio::sync::{mpsc, oneshot};

use super::admission::Permit;
use crate::consensus::apply::{AppliedReceiver, Applier};
use crate::machine::{REBASE_AFTER, Stamper};
use crate::runtime::{InstantOf, Runtime, Tokio, timeout_at};
use crate::storage::log::Backlog;
use crate::trace::LeaderStep;
use crate::types::{Callback, Proposal, ProposalId, TypeConfig};

/// How often a new leader checks whether it still leads while it waits for its first entry.
const LEADERSHIP_CHECK: Duration = Duration::from_millis(20);
/// How long commands wait for the first entry of a new leader.
const ELECTION_SETTLED: Duration = Duration::from_secs(1);
/// While the previous entry is on its way, commands gather for the time of two syncs, because the disk is busy
/// meanwhile. They gather for at least this long. Without this minimum, 16 clients do 0.66 times as many cycles, and 64
/// clients 0.69 times: `palisade bench --keep-lease --endpoints LEADER`.
const MIN_BATCH_DELAY: Duration = Duration::from_micros(400);
const MAX_BATCH_DELAY: Duration = Duration::from_millis(10);
/// Callers that were just answered are no longer expected once other tasks have run this often and proposed nothing,
/// which takes about 50 µs. Without this wait, 16 clients do 0.92 times as many cycles, and 64 clients 0.89 times.
const MAX_IDLE_YIELDS: usize = 40;
/// The longest wait for callers that were just answered.
const MAX_CALLER_WAIT: Duration = Duration::from_millis(2);
/// An entry takes no further commands from this size on.
const ENTRY_BYTES: usize = 512 << 10;
/// The most commands in one entry.
const ENTRY_COMMANDS: usize = 1024;

/// A command in the proposer's queue.
pub(crate) struct QueuedProposal {
    pub id: ProposalId,
    pub command: Bytes,
    /// The term in which the command may be proposed.
    pub term: u64,
    /// The step of the trace; `None` if the proposal is not traced.
    pub step: Option<LeaderStep>,
    /// Dropped when openraft no longer needs the command.
    pub permit: Arc<Permit>,
    /// Called if the command is in no log and never will be.
    pub not_proposed: Box<dyn FnOnce() + Send>,
}

pub(crate) struct Proposer<R: Runtime = Tokio> {
    pub raft: Raft<TypeConfig<R>, Applier<R>>,
    pub queue: mpsc::Receiver<QueuedProposal>,
    pub log: Arc<Backlog>,
    pub applied: AppliedReceiver<R>,
    pub stamper: Box<dyn Stamper>,
    /// The term in which this node leads, once it has applied its first entry.
    pub leading_term: Option<u64>,
    /// The newest term in which it was elected, and since when it waits for that entry.
    pub election: Option<(u64, InstantOf<R>)>,
    /// The stalls that the stamper knows about.
    pub stalls: u64,
}

impl<R: Runtime> Proposer<R> {
    pub async fn run(mut self) {
        // The previous entry: a receiver that ends when the entry is no longer in flight, and the number of its
        // commands.
        let mut previous: Option<(oneshot::Receiver<()>, usize)> = None;
        let mut next = self.queue.recv().await;
        while let Some(first) = next {
            let term = first.term;
            let mut batch = vec![first];
            next = self.gather(&mut batch, previous.take()).await;
            // Nothing may wait between these checks and the stamp, or a pause of the process could count as time.
            if self.is_leader(term) && self.wait_until_leading(term).await {
                let (done, in_flight) = oneshot::channel();
                previous = Some((in_flight, batch.len()));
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

    /// Lets further commands join the batch until the previous entry is no longer in flight. Then gives the callers of
    /// that entry a moment to propose again. Returns the first command that does not fit.
    async fn gather(
        &mut self,
        batch: &mut Vec<QueuedProposal>,
        previous: Option<(oneshot::Receiver<()>, usize)>,
    ) -> Option<QueuedProposal> {
        let mut callers = 0;
        if let Some((mut in_flight, answered)) = previous {
            callers = answered;
            // Wait for the previous entry, but not for long.
            if in_flight.try_recv() == Err(TryRecvError::Empty) {
                let longest = (2 * self.log.last_sync()).clamp(MIN_BATCH_DELAY, MAX_BATCH_DELAY);
                let limit = InstantOf::<R>::now() + longest;
                match timeout_at::<R, _>(limit, in_flight).await {
                    Some(_) => callers += 1 + self.queue.len(),
                    None => callers = 0,
                }
            }
        }
        // Collect commands until all expected callers are back, or nothing more comes.
        let (mut quiet_turns, until) = (0, InstantOf::<R>::now() + MAX_CALLER_WAIT);
        loop {
            let length = batch.len();
            let next = self.fill(batch);
            quiet_turns = if batch.len() > length {
                0
            } else {
                quiet_turns + 1
            };
            let all_are_back = quiet_turns > 0 && batch.len() >= callers;
            let is_over = quiet_turns > MAX_IDLE_YIELDS || InstantOf::<R>::now() > until;
            if next.is_some() || all_are_back || is_over {
                return next;
            }
            tokio::task::yield_now().await;
        }
    }

    /// Adds the waiting commands of the same term that fit into the entry. Returns the first that does
    /// not.
    fn fill(&mut self, batch: &mut Vec<QueuedProposal>) -> Option<QueuedProposal> {
        let term = batch.first()?.term;
        let mut bytes: usize = batch.iter().map(|queued| queued.command.len()).sum();
        while let Ok(queued) = self.queue.try_recv() {
            bytes += queued.command.len();
            if queued.term != term || bytes > ENTRY_BYTES || batch.len() >= ENTRY_COMMANDS {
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
                call: Box::new(move |result: ClientWriteResult<TypeConfig<R>>| {
                    drop(done);
                    let is_not_proposed =
                        matches!(result, Err(ClientWriteError::ForwardToLeader(_)));
                    for (not_proposed, permit) in submitted {
                        // Applied or discarded, so no longer in flight.
                        drop(permit);
                        // If applied, the node that proposed it learns it from its own apply. If
                        // discarded, it may still be in other logs: the outcome is unknown until an
                        // entry of a later term is applied.
                        if is_not_proposed {
                            not_proposed();
                        }
                    }
                }),
            })
            .await;
        if let Err(fatal) = handed_over {
            tracing::error!(%fatal, "raft has stopped; nothing more is proposed");
            return false;
        }
        true
    }

    fn is_leader(&self, term: u64) -> bool {
        self.raft
            .as_leader()
            .is_ok_and(|leader| leader.term() == term)
    }

    /// As a new leader, waits until everything that earlier leaders committed is applied. Rebases
    /// the stamper if time has passed that must not count.
    async fn wait_until_leading(&mut self, term: u64) -> bool {
        // This node leads already. Only a stall can require a rebase.
        if self.leading_term == Some(term) {
            let (stalls, stalled) = {
                let applied = self.applied.borrow_watched();
                (applied.stalls, applied.at.elapsed() > REBASE_AFTER)
            };
            // A stall may have ended with an entry that was stamped before it.
            if stalled || stalls != self.stalls {
                self.stalls = stalls;
                self.stamper.rebase();
            }
            return true;
        }
        // This node was just elected. Wait until it has applied the first entry of its term.
        let now = InstantOf::<R>::now();
        let known = self.election.filter(|(of, _)| *of == term);
        let (_, since) = *self.election.insert(known.unwrap_or((term, now)));
        while self.applied.borrow_and_update().term() < term {
            // Without a majority, callers learn that nothing was proposed. They try again.
            if !self.is_leader(term) || since.elapsed() > ELECTION_SETTLED {
                return false;
            }
            let check = InstantOf::<R>::now() + LEADERSHIP_CHECK;
            // After a timeout, check again.
            if let Some(Err(_)) = timeout_at::<R, _>(check, self.applied.changed()).await {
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
