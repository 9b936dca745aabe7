//! Plants bugs between the service and its node, so that the handlers need not know of them.
//!
//! The methods of [`FaultyNode`] hide those of the real node. Without a planted bug, they only pass their calls on.

use std::ops::Deref;
use std::sync::Arc;
use std::time::Instant;

use lock_model::{
    Delivery, DeliveryState, Command, EntryOutcome, LeaseId, LockTable, NodeNumber, Operation,
    Renewal, Renewed, Response,
};
use raft_core::planted_bugs::is_planted;
use raft_core::{Applied, Node, ProposeError, ReadError, TraceContext};
use tokio_util::sync::CancellationToken;

use crate::replica::machine::LockMachine;

type Proposed = Result<Applied<EntryOutcome>, ProposeError>;

pub struct FaultyNode {
    node: Arc<Node<LockMachine>>,
    stopping: CancellationToken,
}

impl Deref for FaultyNode {
    type Target = Arc<Node<LockMachine>>;

    fn deref(&self) -> &Self::Target {
        &self.node
    }
}

impl FaultyNode {
    pub fn new(node: Arc<Node<LockMachine>>, stopping: CancellationToken) -> Self {
        Self { node, stopping }
    }

    pub async fn read_barrier(&self, deadline: Instant) -> Result<(), ReadError> {
        if is_planted("reads-without-read-index") {
            return Ok(());
        }
        self.node.read_barrier(deadline).await
    }

    pub async fn propose(&self, command: &Command, deadline: Instant) -> Proposed {
        self.propose_traced(command, deadline, None).await
    }

    pub async fn propose_routine(
        &self,
        command: &Command,
        deadline: Instant,
        trace: Option<TraceContext>,
    ) -> Proposed {
        if is_planted("renewal-before-commit") {
            return self.propose_traced(command, deadline, trace).await;
        }
        self.node.propose_routine(command, deadline, trace).await
    }

    pub async fn propose_traced(
        &self,
        command: &Command,
        deadline: Instant,
        trace: Option<TraceContext>,
    ) -> Proposed {
        match &command.operation {
            Operation::Renew { leases } if is_planted("renewal-before-commit") => {
                if let Some(predicted) = self
                    .node
                    .read(|machine| predict_renewals(&machine.table, leases))
                {
                    let (node, command) = (self.node.clone(), command.clone());
                    tokio::spawn(async move { node.propose(&command, deadline).await.is_ok() });
                    return Ok(predicted);
                }
            }
            Operation::ReportDeliveries {
                deliveries,
                state: DeliveryState::Withdrawn,
            } if self.cancels_withdrawn_requests() => {
                for &Delivery { lease, request, .. } in deliveries {
                    self.node
                        .propose(&Operation::Cancel { lease, request }.into(), deadline)
                        .await?;
                }
            }
            Operation::ReportDeliveries {
                state: DeliveryState::Lost,
                ..
            } if is_planted("broken-queue") && self.node.is_leader() => {
                self.node
                    .propose(&self.report_of_all_other_nodes().into(), deadline)
                    .await?;
            }
            _ => {}
        }
        self.node.propose_traced(command, deadline, trace).await
    }

    fn cancels_withdrawn_requests(&self) -> bool {
        if self.stopping.is_cancelled() {
            is_planted("cancel-at-stop")
        } else {
            is_planted("cancel-after-token-removal")
        }
    }

    /// Returns a command that reports every delivery at another node as lost.
    fn report_of_all_other_nodes(&self) -> Operation {
        let this_node = Some(NodeNumber(self.node.id().0));
        let deliveries = self.node.read(|machine| {
            machine
                .table
                .waiting_deliveries()
                .filter(|(_, node)| *node != this_node)
                .map(|(delivery, _)| delivery)
                .collect()
        });
        Operation::ReportDeliveries {
            deliveries,
            state: DeliveryState::Lost,
        }
    }
}

/// Returns the answer that the model will probably give, before anything is committed.
fn predict_renewals(table: &LockTable, leases: &[LeaseId]) -> Option<Applied<EntryOutcome>> {
    let predict = |lease: &LeaseId| {
        let view = table.lease(*lease)?;
        Some(Renewal {
            lease: *lease,
            position: table.last_position(),
            result: Ok(Renewed {
                ttl_ms: view.ttl_ms,
                remaining_ms: view.ttl_ms,
                holds: view.holds,
                waits: view.waits.into_iter().map(|wait| wait.request).collect(),
            }),
        })
    };
    let renewals = leases.iter().map(predict).collect::<Option<_>>()?;
    let position = table.last_position();
    Some(Applied {
        index: position.index,
        response: EntryOutcome {
            position,
            response: Response::Renewed(renewals),
            events: Vec::new(),
            more_due: false,
        },
    })
}
