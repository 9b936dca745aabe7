//! Connects the proposals of this node with their results.
//!
//! Every node applies every entry. So a node learns the result of its proposal when it applies the entry itself, even
//! if the leader has failed.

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

/// The result of one attempt to add a proposal to a leader's log. [`ProposeError::NotProposed`] means that this attempt
/// is in no log and never will be.
pub(crate) type AttemptResult = Result<Applied<ErasedResponse>, ProposeError>;

#[derive(Debug)]
struct WaitingAttempt {
    term: u64,
    result: oneshot::Sender<AttemptResult>,
}

#[derive(Debug)]
struct Table {
    next: u64,
    /// The term of the last applied entry.
    applied_term: u64,
    /// An ordered map, so that simulations are repeatable.
    attempts: BTreeMap<u64, WaitingAttempt>,
}

#[derive(Debug)]
pub(crate) struct Pending {
    node: NodeId,
    table: Mutex<Table>,
}

/// An attempt that waits for its result. Dropping the attempt removes it from the table.
pub(crate) struct PendingAttempt {
    /// Each attempt has its own id, so that a late rejection of one attempt cannot end the next attempt.
    pub id: ProposalId,
    pub result: oneshot::Receiver<AttemptResult>,
    pending: Arc<Pending>,
}

impl Drop for PendingAttempt {
    fn drop(&mut self) {
        let mut table = self.pending.table.lock();
        table.attempts.remove(&self.id.sequence);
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
                attempts: BTreeMap::new(),
            }),
        }
    }

    /// Begins an attempt with the leader of `term`. Call it before the proposal is submitted.
    pub fn begin_attempt(self: &Arc<Self>, term: u64) -> PendingAttempt {
        let (sender, result) = oneshot::channel();
        let mut table = self.table.lock();
        let sequence = table.next;
        table.next = sequence.wrapping_add(1);
        // If `term` is over, its leader can add nothing more to the log.
        if term < table.applied_term {
            let _ = sender.send(Err(ProposeError::NotProposed));
        } else {
            let attempt = WaitingAttempt {
                term,
                result: sender,
            };
            table.attempts.insert(sequence, attempt);
        }
        drop(table);
        PendingAttempt {
            id: ProposalId {
                node: self.node,
                sequence,
            },
            result,
            pending: self.clone(),
        }
    }

    pub fn len(&self) -> usize {
        self.table.lock().attempts.len()
    }

    /// Ends an attempt. Ignores proposals of other nodes, and proposals that nobody waits for.
    pub fn end_attempt(&self, id: ProposalId, result: AttemptResult) {
        if id.node != self.node {
            return;
        }
        let attempt = self.table.lock().attempts.remove(&id.sequence);
        if let Some(attempt) = attempt {
            // The caller may have given up.
            let _ = attempt.result.send(result);
        }
    }

    /// Ends the attempts of earlier terms, because an entry of `term` is about to be applied. Terms never decrease
    /// along a log, so all committed entries of earlier terms have been applied. An attempt of such a term that still
    /// waits can therefore never be applied.
    pub fn reached_term(&self, term: u64) {
        let mut table = self.table.lock();
        if term <= table.applied_term {
            return;
        }
        table.applied_term = term;
        let ended = table
            .attempts
            .extract_if(.., |_, attempt| attempt.term < term);
        for (_, attempt) in ended {
            let _ = attempt.result.send(Err(ProposeError::NotProposed));
        }
    }

    /// Ends all attempts with `ProposeError::Unknown`. Called when the node stops applying entries. Also called after a
    /// snapshot was installed, because the entries in a snapshot are not applied one by one.
    pub fn fail_all_unknown(&self) {
        let attempts = std::mem::take(&mut self.table.lock().attempts);
        for attempt in attempts.into_values() {
            let _ = attempt.result.send(Err(ProposeError::Unknown));
        }
    }
}

#[cfg(test)]
impl Default for Pending {
    fn default() -> Self {
        Self::new(NodeId(1), 0)
    }
}
