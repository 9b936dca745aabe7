//! Sends a proposal to the leader and waits for its outcome, even if the leader changes meanwhile.
//!
//! A follower forwards the proposal to the leader. Every node applies every entry. So the proposing node learns the
//! outcome when it applies the entry itself, even if the leader has failed.
//!
//! If the connection is lost, the proposal may be lost with it. The node then catches up with the leader. After a change of
//! the leader, that settles the outcome. The same leader could still read the proposal later, so the outcome is unknown.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use openraft::async_runtime::watch::WatchReceiver;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};
use tracing::{Instrument, info_span};

use super::admission::{Admission, Permit};
use super::apply::AppliedReceiver;
use super::leader_proposer::QueuedProposal;
use super::pending::{Applied, Pending, PendingSubmission, SubmissionResult};
use super::reads::{Ask, wait_for_read_index};
use crate::error::ProposeError;
use crate::machine::{ErasedResponse, Priority};
use crate::network::{ForwardedProposal, PeerLinks, Trailer};
use crate::status::{Metrics, MetricsReceiver};
use crate::trace::{LeaderStep, Trace};
use crate::types::NodeId;

/// Pause before a rejected proposal is tried again. It doubles with each submission, up to the maximum.
const MIN_RETRY_PAUSE: Duration = Duration::from_millis(5);
const MAX_RETRY_PAUSE: Duration = Duration::from_millis(100);

#[derive(Clone, Copy)]
pub(crate) struct Urgency {
    pub priority: Priority,
    /// See [`Node::propose_routine`](crate::Node::propose_routine).
    pub is_routine: bool,
}

impl From<Priority> for Urgency {
    fn from(priority: Priority) -> Self {
        Self {
            priority,
            is_routine: false,
        }
    }
}

pub(crate) struct ProposalRouter {
    pub metrics: MetricsReceiver,
    pub applied: AppliedReceiver,
    pub admission: Arc<Admission>,
    pub pending: Arc<Pending>,
    /// The queue of the proposer task, used when this node is the leader.
    pub queue: mpsc::Sender<QueuedProposal>,
    pub reads: mpsc::Sender<Ask>,
    /// The connections to the other nodes, used when another node is the leader.
    pub peers: Arc<PeerLinks>,
}

impl ProposalRouter {
    /// Proposes an encoded command and waits until this node has applied it.
    pub async fn propose(
        &self,
        urgency: Urgency,
        command: Bytes,
        deadline: Instant,
        trace: Trace,
    ) -> Result<Applied<ErasedResponse>, ProposeError> {
        let Some(permit) = self.admission.admit(urgency.priority, command.len()) else {
            return Err(ProposeError::Overloaded);
        };
        let submissions = Submissions {
            router: self,
            urgency,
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
        is_routine: bool,
        step: Option<LeaderStep>,
        not_proposed: Box<dyn FnOnce() + Send>,
    ) -> Result<(), ProposeError> {
        let (priority, bytes) = (proposal.priority, proposal.command.len());
        let permit = self
            .admission
            .admit(priority, bytes)
            .ok_or(ProposeError::Overloaded)?;
        self.enqueue(proposal, is_routine, permit, step, not_proposed)
    }

    /// On the leader, queues a proposal for the proposer task. `not_proposed` is called if the proposal is in no log
    /// and never will be. A proposal of normal priority fails if the disk is nearly full.
    fn enqueue(
        &self,
        proposal: ForwardedProposal,
        is_routine: bool,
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
            is_routine,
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
    urgency: Urgency,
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
            priority: self.urgency.priority,
            command: self.command.clone(),
        };
        let is_routine = self.urgency.is_routine;
        if leader == id.node {
            let table = router.pending.clone();
            let not_proposed = move || table.end_submission(id, Err(ProposeError::NotProposed));
            let step = LeaderStep::queue(self.trace.clone());
            router.enqueue(proposal, is_routine, permit, step, Box::new(not_proposed))?;
            return self.wait_for_result(pending, std::future::pending()).await;
        }
        let trace = self.trace.context;
        let trailer = Trailer { trace, is_routine };
        let forward = router.peers.forward(leader, proposal, trailer, permit);
        let Ok(Some(rejection)) = timeout_at(self.deadline, forward).await else {
            return Err(ProposeError::NotProposed);
        };
        let failure = async {
            match rejection.await {
                Some(rejection) => rejection,
                None => Box::pin(self.give_up_lost_proposal()).await,
            }
        };
        self.wait_for_result(pending, failure).await
    }

    /// Returns when a proposal that the leader has received would have been applied here.
    async fn give_up_lost_proposal(&self) -> ProposeError {
        let (router, mut applied) = (self.router, self.router.applied.clone());
        if let Some(index) = wait_for_read_index(&router.reads).await
            && (applied.wait_until(|it| it.index() >= Some(index)).await).is_ok()
        {
            sleep(router.peers.timing().lost_proposal_grace).await;
        }
        ProposeError::Unknown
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

    /// Waits until this node applies the proposal, `failure` completes, or the deadline is reached.
    async fn wait_for_result(
        &self,
        mut submission: PendingSubmission,
        failure: impl Future<Output = ProposeError> + Send,
    ) -> SubmissionResult {
        tokio::select! {
            biased;
            result = &mut submission.result => result.unwrap_or(Err(ProposeError::Unknown)),
            failure = failure => Err(failure),
            () = sleep_until(self.deadline) => Err(ProposeError::Unknown),
        }
    }
}
