//! Sends a proposal to the leader and waits for its outcome, even if the leader changes meanwhile.
//!
//! A follower forwards the proposal to the leader. Every node applies every entry. So the proposing node learns the
//! outcome when it applies the entry itself, even if the leader has failed.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use openraft::async_runtime::watch::WatchReceiver;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until, timeout_at};
use tracing::{Instrument, info_span};

use super::admission::{Admission, Permit};
use super::apply::AppliedReceiver;
use super::leader_proposer::QueuedProposal;
use super::pending::{Applied, Pending, PendingSubmission, SubmissionResult};
use crate::error::ProposeError;
use crate::machine::{ErasedResponse, Priority};
use crate::network::{ForwardedProposal, PeerLinks};
use crate::status::{Metrics, MetricsReceiver};
use crate::trace::{LeaderStep, Trace};
use crate::types::NodeId;

/// Pause before a rejected proposal is tried again. It doubles with each submission, up to the maximum.
const MIN_RETRY_PAUSE: Duration = Duration::from_millis(5);
const MAX_RETRY_PAUSE: Duration = Duration::from_millis(100);

pub(crate) struct ProposalRouter {
    pub metrics: MetricsReceiver,
    pub applied: AppliedReceiver,
    pub admission: Arc<Admission>,
    pub pending: Arc<Pending>,
    /// The queue of the proposer task, used when this node is the leader.
    pub queue: mpsc::Sender<QueuedProposal>,
    /// The connections to the other nodes, used when another node is the leader.
    pub peers: Arc<PeerLinks>,
}

impl ProposalRouter {
    /// Proposes an encoded command and waits until this node has applied it.
    pub async fn propose(
        &self,
        priority: Priority,
        command: Bytes,
        deadline: Instant,
        trace: Trace,
    ) -> Result<Applied<ErasedResponse>, ProposeError> {
        let Some(permit) = self.admission.admit(priority, command.len()) else {
            return Err(ProposeError::Overloaded);
        };
        let submissions = Submissions {
            router: self,
            priority,
            command,
            permit,
            deadline,
            trace,
        };
        submissions.run().await
    }

    /// On the leader, queues a proposal that another node has forwarded. Fails if too many proposals are in flight, or
    /// if [`enqueue`](Self::enqueue) fails.
    pub fn queue_forwarded(
        &self,
        proposal: ForwardedProposal,
        step: Option<LeaderStep>,
        not_proposed: Box<dyn FnOnce() + Send>,
    ) -> Result<(), ProposeError> {
        let (priority, bytes) = (proposal.priority, proposal.command.len());
        let permit = self
            .admission
            .admit(priority, bytes)
            .ok_or(ProposeError::Overloaded)?;
        self.enqueue(proposal, permit, step, not_proposed)
    }

    /// On the leader, queues a proposal for the proposer task. `not_proposed` is called if the proposal is in no log
    /// and never will be. A proposal of normal priority fails if the disk is nearly full.
    fn enqueue(
        &self,
        proposal: ForwardedProposal,
        permit: Arc<Permit>,
        step: Option<LeaderStep>,
        not_proposed: Box<dyn FnOnce() + Send>,
    ) -> Result<(), ProposeError> {
        if proposal.priority == Priority::Normal && !self.admission.has_space() {
            return Err(ProposeError::DiskFull);
        }
        let queued = QueuedProposal {
            id: proposal.id,
            command: proposal.command,
            term: proposal.term,
            step,
            permit,
            not_proposed,
        };
        // The queue has room for every admitted proposal. It is closed when this node has stopped.
        if let Err(unsent) = self.queue.try_send(queued) {
            (unsent.into_inner().not_proposed)();
        }
        Ok(())
    }
}

struct Submissions<'a> {
    router: &'a ProposalRouter,
    priority: Priority,
    command: Bytes,
    permit: Arc<Permit>,
    deadline: Instant,
    trace: Trace,
}

impl Submissions<'_> {
    async fn run(self) -> Result<Applied<ErasedResponse>, ProposeError> {
        let mut pause = MIN_RETRY_PAUSE;
        loop {
            let Some((leader, term)) = self.wait_for_leader().await else {
                return Err(ProposeError::NotProposed);
            };
            let pending = self.router.pending.begin_submission(term);
            let submission = self.submit(leader, term, pending);
            let result = submission.instrument(info_span!("propose")).await;
            let is_not_proposed = matches!(result, Err(ProposeError::NotProposed));
            // After this node has stopped, no submission succeeds.
            if !is_not_proposed || self.router.queue.is_closed() {
                return result;
            }
            if Instant::now() + pause >= self.deadline {
                return Err(ProposeError::NotProposed);
            }
            // A new leader or term ends the pause early.
            let until = Instant::now() + pause;
            let _ = timeout_at(until, self.wait_for_leader_change(leader, term)).await;
            pause = (pause * 2).min(MAX_RETRY_PAUSE);
        }
    }

    async fn submit(
        &self,
        leader: NodeId,
        term: u64,
        pending: PendingSubmission,
    ) -> SubmissionResult {
        let _report = self.trace.report("propose");
        let (router, id, permit) = (self.router, pending.id, self.permit.clone());
        let proposal = ForwardedProposal {
            term,
            id,
            priority: self.priority,
            command: self.command.clone(),
        };
        if leader == id.node {
            let table = router.pending.clone();
            let not_proposed = move || table.end_submission(id, Err(ProposeError::NotProposed));
            let step = LeaderStep::queue(self.trace.clone());
            router.enqueue(proposal, permit, step, Box::new(not_proposed))?;
            return self.wait_for_result(pending, std::future::pending()).await;
        }
        let forward = router
            .peers
            .forward(leader, proposal, self.trace.context, permit);
        match timeout_at(self.deadline, forward).await {
            Ok(Some(rejection)) => self.wait_for_result(pending, rejection).await,
            Ok(None) | Err(_) => Err(ProposeError::NotProposed),
        }
    }

    /// Waits until a leader is known, but not beyond the deadline. Returns the leader and its term.
    async fn wait_for_leader(&self) -> Option<(NodeId, u64)> {
        let leader_of = |now: &Metrics| Some((now.current_leader?, now.current_term));
        if let Some(leader) = leader_of(&self.router.metrics.borrow_watched()) {
            return Some(leader);
        }
        let _report = self.trace.report("wait for a leader");
        let mut metrics = self.router.metrics.clone();
        let elected = metrics.wait_until(|now| now.current_leader.is_some());
        let elected = timeout_at(self.deadline, elected)
            .instrument(info_span!("wait for a leader"))
            .await;
        leader_of(&elected.ok()?.ok()?)
    }

    /// Waits until this leader no longer leads in this term, as far as this node knows.
    async fn wait_for_leader_change(&self, leader: NodeId, term: u64) {
        let mut metrics = self.router.metrics.clone();
        let leads = |now: &Metrics| (now.current_leader, now.current_term) == (Some(leader), term);
        if metrics.wait_until(|now| !leads(now)).await.is_err() {
            // Raft has stopped on this node.
            std::future::pending().await
        }
    }

    /// Waits until this node applies the proposal, the leader rejects the proposal, or the deadline is reached.
    async fn wait_for_result(
        &self,
        mut submission: PendingSubmission,
        rejection: impl Future<Output = ProposeError> + Send,
    ) -> SubmissionResult {
        tokio::select! {
            biased;
            result = &mut submission.result => result.unwrap_or(Err(ProposeError::Unknown)),
            rejection = rejection => Err(rejection),
            () = sleep_until(self.deadline) => Err(ProposeError::Unknown),
        }
    }
}
