//! Connects the proposals of this node with their results.
//!
//! Every node applies every entry. So a node learns the result of its proposal when it applies the entry itself, even
//! if the leader has failed.
//!
//! A *submission* hands a proposal to the leader of one term. A proposal has another one only if the last is certainly lost.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;

use crate::error::ProposeError;
use crate::machine::ErasedResponse;
use crate::types::{NodeId, ProposalId};

/// A proposal's answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Applied<R> {
    /// The log index of its entry.
    pub index: u64,
    /// What this node's [`StateMachine::apply`](crate::StateMachine::apply) answered.
    pub response: R,
}

impl Applied<ErasedResponse> {
    /// Restores the response's own type.
    pub(crate) fn into_typed<T: 'static>(self) -> Applied<T> {
        #[expect(
            clippy::expect_used,
            reason = "`ErasedMachine` boxes the response of the node's own machine"
        )]
        let response = self.response.downcast().expect("the machine's response");
        Applied {
            index: self.index,
            response: *response,
        }
    }
}

/// The result of one submission to add a proposal to a leader's log. [`ProposeError::NotProposed`] means that this submission
/// is in no log and never will be.
pub(crate) type SubmissionResult = Result<Applied<ErasedResponse>, ProposeError>;

#[derive(Debug)]
struct WaitingSubmission {
    term: u64,
    result: oneshot::Sender<SubmissionResult>,
}

#[derive(Debug)]
struct Table {
    next: u64,
    /// The term of the last applied entry.
    applied_term: u64,
    /// An ordered map, so that simulations are repeatable.
    submissions: BTreeMap<u64, WaitingSubmission>,
}

#[derive(Debug)]
pub(crate) struct Pending {
    node: NodeId,
    table: Mutex<Table>,
}

/// A submission that waits for its result. Dropping the submission removes it from the table.
pub(crate) struct PendingSubmission {
    /// Each submission has its own id, so that a late rejection of one submission cannot end the next submission.
    pub id: ProposalId,
    pub result: oneshot::Receiver<SubmissionResult>,
    pending: Arc<Pending>,
}

impl Drop for PendingSubmission {
    fn drop(&mut self) {
        let mut table = self.pending.table.lock();
        table.submissions.remove(&self.id.sequence);
    }
}

impl Pending {
    /// Creates an empty table, whose proposals are numbered from `first`. `first` must be random: if a restarted node
    /// reused a number, an old entry could answer a new proposal.
    pub fn new(node: NodeId, first: u64) -> Self {
        Self {
            node,
            table: Mutex::new(Table {
                next: first,
                applied_term: 0,
                submissions: BTreeMap::new(),
            }),
        }
    }

    /// Begins a submission with the leader of `term`. Call it before the proposal is submitted.
    pub fn begin_submission(self: &Arc<Self>, term: u64) -> PendingSubmission {
        let (sender, result) = oneshot::channel();
        let mut table = self.table.lock();
        let sequence = table.next;
        table.next = sequence.wrapping_add(1);
        // If `term` is over, its leader can add nothing more to the log.
        if term < table.applied_term {
            let _ = sender.send(Err(ProposeError::NotProposed));
        } else {
            let submission = WaitingSubmission {
                term,
                result: sender,
            };
            table.submissions.insert(sequence, submission);
        }
        drop(table);
        PendingSubmission {
            id: ProposalId {
                node: self.node,
                sequence,
            },
            result,
            pending: self.clone(),
        }
    }

    pub fn len(&self) -> usize {
        self.table.lock().submissions.len()
    }

    /// Ends a submission. Ignores proposals of other nodes, and proposals that nobody waits for.
    pub fn end_submission(&self, id: ProposalId, result: SubmissionResult) {
        if id.node != self.node {
            return;
        }
        let submission = self.table.lock().submissions.remove(&id.sequence);
        if let Some(submission) = submission {
            // The caller may have given up.
            let _ = submission.result.send(result);
        }
    }

    /// Ends the submissions of earlier terms, because an entry of `term` is about to be applied. Terms never decrease
    /// along a log, so all committed entries of earlier terms have been applied. A submission of such a term that still
    /// waits can therefore never be applied.
    pub fn reached_term(&self, term: u64) {
        let mut table = self.table.lock();
        if term <= table.applied_term {
            return;
        }
        table.applied_term = term;
        let ended = table
            .submissions
            .extract_if(.., |_, submission| submission.term < term);
        for (_, submission) in ended {
            let _ = submission.result.send(Err(ProposeError::NotProposed));
        }
    }

    /// Ends all submissions with `ProposeError::Unknown`. Called when the node stops applying entries. Also called after a
    /// snapshot was installed, because the entries in a snapshot are not applied one by one.
    pub fn fail_all_unknown(&self) {
        let submissions = std::mem::take(&mut self.table.lock().submissions);
        for submission in submissions.into_values() {
            let _ = submission.result.send(Err(ProposeError::Unknown));
        }
    }
}

#[cfg(test)]
impl Default for Pending {
    fn default() -> Self {
        Self::new(NodeId(1), 0)
    }
}
