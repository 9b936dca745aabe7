//! Tells the lock table which clients no longer wait on this node, so that their requests do not block a queue.
//!
//! An attempt is one HTTP request for locks. When the last attempt of an acquire has ended, the lock table skips this
//! acquire until the client repeats it. If the lock was granted just as the attempt ended, the client has some time to
//! repeat the acquire and get the grant.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::BoxFuture;
use lock_model::{
    Attempt, AttemptState, Command, EntryOutcome, LeaseId, LockTable, ModelVersion, Position,
    RequestId, Response,
};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::sleep;

use super::Service;
use crate::problem::Failure;

/// How long a client has to repeat its request. After `still_waiting`, a client that takes longer counts as away. After
/// a grant that did not reach the client, a client that takes longer loses the locks.
const TIME_TO_RETURN: Duration = Duration::from_millis(1_500);
pub(super) const ATTEMPTS_PER_COMMAND: usize = 1_000;
/// How long this node tries to report attempts. After this time, the leases of clients that are away have ended anyway.
const REPORT_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Attempts that have ended, and that this node has not reported to the lock table yet.
#[derive(Default)]
pub struct EndedAttempts {
    attempts: Mutex<Vec<Attempt>>,
    added: Notify,
}

impl Service {
    /// Reports the attempts that end on this node. Never returns.
    pub async fn report_ended_attempts(self: Arc<Self>) {
        loop {
            self.ended_attempts.added.notified().await;
            let attempts = std::mem::take(&mut *self.ended_attempts.attempts.lock());
            for attempts in attempts.chunks(ATTEMPTS_PER_COMMAND) {
                self.report_attempts(attempts, AttemptState::Ended).await;
                // The report has ended the attempts of waiting requests. An attempt that is still open has a grant.
                let table = self.table();
                let is_open = |attempt: &&Attempt| {
                    let mut open = table.open_attempts(attempt.lease);
                    open.any(|open| open == **attempt)
                };
                let granted: Vec<_> = attempts.iter().filter(is_open).copied().collect();
                if !granted.is_empty() {
                    tokio::spawn(self.clone().release_later(granted));
                }
            }
        }
    }

    /// Releases locks that were granted to disconnected clients, unless the clients repeat their requests in time.
    async fn release_later(self: Arc<Self>, granted: Vec<Attempt>) {
        sleep(TIME_TO_RETURN).await;
        self.report_attempts(&granted, AttemptState::Abandoned)
            .await;
    }

    pub(super) async fn report_attempts(&self, attempts: &[Attempt], state: AttemptState) {
        if self.read(LockTable::model_version) < Some(ModelVersion::V7) {
            return;
        }
        let attempts = attempts.to_vec();
        let command = Command::ReportAttempts { attempts, state };
        let deadline = Instant::now() + REPORT_TIMEOUT;
        // A retry is safe: applying this command twice has the same effect as applying it once.
        while let Err(error) = self.node.propose(&command, deadline).await {
            if Instant::now() + RETRY_PAUSE > deadline {
                tracing::info!(%error, "cannot tell the cluster that clients have disconnected");
                return;
            }
            sleep(RETRY_PAUSE).await;
        }
    }
}

/// The attempt of a client that waits for its answer. Dropping the attempt reports that the client has disconnected.
pub struct OpenAttempt {
    service: Arc<Service>,
    lease: LeaseId,
    request: RequestId,
    /// The positions of the lock table's responses. There are several if the request was proposed again.
    positions: Vec<Position>,
}

impl OpenAttempt {
    pub fn new(service: Arc<Service>, lease: LeaseId, request: RequestId) -> Self {
        Self {
            service,
            lease,
            request,
            positions: Vec::new(),
        }
    }

    /// Proposes the acquire. If the client disconnects and this future is dropped, the proposal still continues.
    pub async fn propose(
        &mut self,
        command: &Arc<Command>,
        deadline: Instant,
    ) -> Result<EntryOutcome, Failure> {
        let (service, command) = (self.service.clone(), command.clone());
        let proposal = Box::pin(async move { service.propose(&command, deadline).await });
        let mut proposal = Proposal {
            attempt: self,
            outcome: Some(proposal),
        };
        let outcome = match &mut proposal.outcome {
            Some(outcome) => outcome.await,
            None => Err(raft_core::ProposeError::Unknown.into()),
        };
        proposal.outcome = None;
        drop(proposal);
        if let Ok(outcome) = &outcome
            && matches!(outcome.response, Response::Queued(_))
        {
            self.positions.push(outcome.position);
        }
        outcome
    }

    /// Ends the attempt without a report, because the client gets its final answer.
    pub fn finish(mut self) {
        self.positions.clear();
    }

    /// Ends the attempt after [`TIME_TO_RETURN`], because the client was told to repeat its request.
    pub fn expect_return(self) {
        tokio::spawn(async move {
            sleep(TIME_TO_RETURN).await;
            drop(self);
        });
    }
}

impl Drop for OpenAttempt {
    fn drop(&mut self) {
        if self.positions.is_empty() {
            return;
        }
        let (lease, request) = (self.lease, self.request);
        let attempts = self.positions.drain(..).map(|position| Attempt {
            lease,
            request,
            position,
        });
        let ended = &self.service.ended_attempts;
        ended.attempts.lock().extend(attempts);
        ended.added.notify_one();
    }
}

/// A proposal that continues in the background if it is dropped before it has an outcome. Otherwise, the lock table
/// would never learn that the client has disconnected.
struct Proposal<'a> {
    attempt: &'a OpenAttempt,
    outcome: Option<BoxFuture<'static, Result<EntryOutcome, Failure>>>,
}

impl Drop for Proposal<'_> {
    fn drop(&mut self) {
        let Some(outcome) = self.outcome.take() else {
            return;
        };
        let OpenAttempt {
            service,
            lease,
            request,
            ..
        } = self.attempt;
        let mut attempt = OpenAttempt::new(service.clone(), *lease, *request);
        tokio::spawn(async move {
            if let Ok(outcome) = outcome.await {
                attempt.positions.push(outcome.position);
            }
        });
    }
}
