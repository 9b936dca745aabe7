//! Owns one HTTP request for locks, from its proposal to its end. [`OpenAttempt`] alone decides what the lock table is
//! told if the client gets no final answer.
//!
//! Such a report can arrive very late, when the client has long since got the lock through another node. So a node
//! reports only that its own attempt is over. The lock table knows all attempts, and decides what follows.

use std::sync::Arc;
use std::time::Instant;

use futures::future::BoxFuture;
use lock_model::{
    Attempt, AttemptState, Command, EntryOutcome, EventKind, LeaseId, Operation, Position,
    RequestId, Response,
};
use tokio::time::sleep;

use super::Service;
use super::attempts::{REPORT_TIMEOUT, TIME_TO_RETURN};
use super::heavy::CommandTurn;
use crate::http::problem::Failure;

/// What happens to a request whose attempt ends without a final answer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Ending {
    /// The client knows the ids of the request. The request keeps its place until the client repeats it.
    #[default]
    AwaitRepeat,
    /// The client cannot repeat the request. Needs model version 8.
    Withdraw,
    /// Replaces `Withdraw` before model version 8. A cancel also releases a grant. So this is allowed only if no client
    /// knows the secret of the lease, or will ever learn it.
    Cancel(Box<Command>),
}

/// The attempt of a client that waits for its answer. Dropping it ends the request as [`Self::ending`] says.
pub struct OpenAttempt {
    service: Arc<Service>,
    lease: LeaseId,
    request: RequestId,
    pub ending: Ending,
    /// The positions of the lock table's responses. There are several if the request was proposed again.
    positions: Vec<Position>,
    /// The proposal that has no outcome yet.
    proposal: Option<BoxFuture<'static, Result<EntryOutcome, Failure>>>,
}

impl OpenAttempt {
    pub fn new(service: Arc<Service>, lease: LeaseId, request: RequestId, ending: Ending) -> Self {
        Self {
            service,
            lease,
            request,
            ending,
            positions: Vec::new(),
            proposal: None,
        }
    }

    /// Proposes the acquire. If this future is dropped, the proposal continues when the attempt is dropped, too.
    pub async fn propose(
        &mut self,
        command: Command,
        deadline: Instant,
        turn: Option<CommandTurn>,
    ) -> Result<EntryOutcome, Failure> {
        let service = self.service.clone();
        let proposal = Box::pin(async move {
            let _turn = turn;
            service.commit(&command, deadline).await
        });
        let outcome = self.proposal.insert(proposal).await;
        self.proposal = None;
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
    pub fn expect_return(mut self) {
        self.ending = Ending::AwaitRepeat;
        tokio::spawn(async move {
            sleep(TIME_TO_RETURN).await;
            let deadline = Instant::now() + REPORT_TIMEOUT;
            self.service.routine.join(deadline).await;
            drop(self);
        });
    }

    /// Takes a waiting request out of its queues now, because this node stops. Returns whether the lock table has
    /// confirmed, before the deadline, that the request neither waits nor holds a lock.
    pub async fn withdraw(mut self, deadline: Instant) -> bool {
        let attempts = to_attempts(self.lease, self.request, self.positions.drain(..));
        if let Ending::Cancel(cancel) = &self.ending {
            return self.service.node.propose(cancel, deadline).await.is_ok();
        }
        let state = AttemptState::Withdrawn;
        let command = Command::from(Operation::ReportAttempts { attempts, state });
        let Ok(applied) = self.service.node.propose(&command, deadline).await else {
            return false;
        };
        let outcome = applied.response;
        outcome
            .events
            .iter()
            .filter(|event| event.position > outcome.position)
            .any(|event| match event.kind {
                EventKind::WaitEnded { lease, .. } | EventKind::Released { lease, .. } => {
                    lease == self.lease
                }
                _ => false,
            })
    }
}

impl Drop for OpenAttempt {
    fn drop(&mut self) {
        let (mut positions, proposal) = (std::mem::take(&mut self.positions), self.proposal.take());
        if positions.is_empty() && proposal.is_none() {
            return;
        }
        let (service, lease, request) = (self.service.clone(), self.lease, self.request);
        let ending = std::mem::take(&mut self.ending);
        tokio::spawn(async move {
            // The lock table knows an attempt by the position of its response, so wait for the response. If its
            // outcome stays unknown, `lost_attempts` finds a request that waits, and a grant ends with its lease.
            if let Some(proposal) = proposal
                && let Ok(outcome) = proposal.await
                && !matches!(outcome.response, Response::Refused(_))
            {
                positions.push(outcome.position);
            }
            let attempts = to_attempts(lease, request, positions);
            match ending {
                Ending::AwaitRepeat => service.ended_attempts_of(lease).add_ended(attempts),
                Ending::Withdraw => service.ended_attempts_of(lease).add_withdrawn(attempts),
                Ending::Cancel(cancel) => cancel_request(&service, &cancel).await,
            }
        });
    }
}

async fn cancel_request(service: &Service, cancel: &Command) {
    if let Err(error) = service
        .node
        .propose(cancel, Instant::now() + REPORT_TIMEOUT)
        .await
    {
        tracing::info!(%error, "cannot cancel the request of a disconnected client; its lease will expire");
    }
}

fn to_attempts(
    lease: LeaseId,
    request: RequestId,
    positions: impl IntoIterator<Item = Position>,
) -> Vec<Attempt> {
    let to_attempt = |position| Attempt {
        lease,
        request,
        position,
    };
    positions.into_iter().map(to_attempt).collect()
}
