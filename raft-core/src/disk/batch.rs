//! Walks through a batch of entries inside a machine's transaction.

use std::io;

use super::checkpoint::{Checkpoint, Ledger};
use super::{DiskError, DiskStateMachine};
use crate::machine::{
    EntryContext, ErasedResponse, MachineFailure, catch_panic, decode_unless_skipped,
    for_each_command,
};
use crate::storage::erased_store::Responses;
use crate::storage::position::Work;
use crate::types::Entry;

/// Consecutive committed commands, for [`DiskStateMachine::apply`].
pub struct Batch<'a, M> {
    pub(super) machine: &'a M,
    pub(super) entries: &'a [Entry],
    pub(super) ledger: &'a mut Ledger,
    /// Kept outside, so that the node learns of an error even if the machine ignores it.
    pub(super) outcome: &'a mut Option<io::Result<Responses>>,
}

impl<M: DiskStateMachine> Batch<'_, M> {
    /// Calls `apply` for each command in order, except for retries in sessions, and returns the checkpoint to store with
    /// the changes. The responses are sent when [`DiskStateMachine::apply`] has returned.
    ///
    /// To reject a command, return a response that says so.
    ///
    /// # Errors
    /// Fails if `apply` fails or panics, or if a command cannot be decoded. Do not commit then. The node stops with a
    /// [`MachineFailure`] that names the command.
    pub fn apply_each(
        mut self,
        mut apply: impl FnMut(EntryContext, M::Command) -> Result<M::Response, DiskError>,
    ) -> Result<Checkpoint, DiskError> {
        let (outcome, result) = match self.apply_entries(&mut apply) {
            Ok((responses, checkpoint)) => (Ok(responses), Ok(checkpoint)),
            Err(error) => {
                let copy = error.to_string().into();
                (Err(error), Err(copy))
            }
        };
        *self.outcome = Some(outcome);
        result
    }

    fn apply_entries(
        &mut self,
        apply: &mut impl FnMut(EntryContext, M::Command) -> Result<M::Response, DiskError>,
    ) -> io::Result<(Responses, Checkpoint)> {
        let mut responses = Vec::new();
        for entry in self.entries {
            let work = self.ledger.position.advance(entry, M::COMMAND_VERSION)?;
            let Work::Commands(proposal) = work else {
                continue;
            };
            for_each_command(entry.log_id, proposal, |entry, _, command| {
                let applied = catch_panic(|| self.apply_command(entry, command, apply));
                let panicked = |message| MachineFailure::Panicked { entry, message };
                responses.push(applied.map_err(panicked)??);
                Ok(())
            })?;
        }
        Ok((responses, self.ledger.take_changes()?))
    }

    fn apply_command(
        &mut self,
        entry: EntryContext,
        encoded: &[u8],
        apply: &mut impl FnMut(EntryContext, M::Command) -> Result<M::Response, DiskError>,
    ) -> Result<Option<ErasedResponse>, MachineFailure> {
        let sessions = &mut self.ledger.sessions;
        let is_skipped = self.machine.is_skipped(entry);
        let ignores_rest = || self.machine.ignores_trailing_bytes(entry);
        let Some(command) = decode_unless_skipped(is_skipped, ignores_rest, entry, encoded)? else {
            sessions.note_skipped(encoded);
            return Ok(None);
        };
        match sessions.apply(command, |command| apply(entry, command)) {
            Ok(response) => Ok(Some(Box::new(response))),
            Err(error) => {
                let message = error.to_string();
                Err(MachineFailure::Failed { entry, message })
            }
        }
    }
}
