//! Owns one HTTP request for locks, from its proposal to its end, and notes how it has ended if the client gets no final
//! response.

use std::sync::Arc;
use std::time::Instant;

use futures::future::BoxFuture;
use lock_model::{
    Command, Delivery, DeliveryState, EntryOutcome, EventKind, LeaseId, Operation, Position,
    RequestId, Response,
};

use super::Service;
use super::heavy::CommandTurn;
use crate::http::problem::Failure;
use crate::replica::reconcile::AtNode;

/// What happens to a request whose delivery ends without a final answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ending {
    /// The client knows the ids of the request. The request keeps its place until the client repeats it.
    AwaitRepeat,
    /// The client cannot repeat the request.
    Withdraw,
}

/// The delivery of a client that waits for its answer. Dropping it ends the request as [`Self::ending`] says.
pub struct OpenDelivery {
    service: Arc<Service>,
    lease: LeaseId,
    request: RequestId,
    pub ending: Ending,
    /// The positions of the lock table's responses. There are several if the request was proposed again.
    positions: Vec<Position>,
    /// The proposal that has no outcome yet.
    proposal: Option<BoxFuture<'static, Result<EntryOutcome, Failure>>>,
}

impl OpenDelivery {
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

    /// Proposes the acquire. If this future is dropped, the proposal continues when the delivery is dropped, too.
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

    /// Ends the delivery without a report, because the client gets its final answer.
    pub fn finish(mut self) {
        self.positions.clear();
    }

    /// Ends the delivery with a response that tells the client to repeat its request.
    pub fn expect_return(mut self) {
        for delivery in to_deliveries(self.lease, self.request, self.positions.drain(..)) {
            self.service.note_poll(delivery);
        }
    }

    /// Takes a waiting request out of its queues now, because this node stops. Returns whether the lock table has
    /// confirmed, before the deadline, that the request neither waits nor holds a lock.
    pub async fn withdraw(mut self, deadline: Instant) -> bool {
        let deliveries = to_deliveries(self.lease, self.request, self.positions.drain(..));
        let state = DeliveryState::Withdrawn;
        let command = Command::from(Operation::ReportDeliveries { deliveries, state });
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

impl Drop for OpenDelivery {
    fn drop(&mut self) {
        let (mut positions, proposal) = (std::mem::take(&mut self.positions), self.proposal.take());
        if positions.is_empty() && proposal.is_none() {
            return;
        }
        let (service, lease, request) = (self.service.clone(), self.lease, self.request);
        let at_node = match self.ending {
            Ending::AwaitRepeat => AtNode::Closed,
            Ending::Withdraw => AtNode::Withdrawn,
        };
        tokio::spawn(async move {
            // The lock table knows a delivery by the position of its response, so wait for the response. If its
            // outcome stays unknown, a search finds a request that waits, and a grant ends with its lease.
            if let Some(proposal) = proposal
                && let Ok(outcome) = proposal.await
                && !matches!(outcome.response, Response::Refused(_))
            {
                positions.push(outcome.position);
            }
            for delivery in to_deliveries(lease, request, positions) {
                service.note_delivery(tokio::time::Instant::now(), delivery, at_node);
            }
        });
    }
}

fn to_deliveries(
    lease: LeaseId,
    request: RequestId,
    positions: impl IntoIterator<Item = Position>,
) -> Vec<Delivery> {
    let to_delivery = |position| Delivery {
        lease,
        request,
        position,
    };
    positions.into_iter().map(to_delivery).collect()
}
