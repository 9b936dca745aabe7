//! A state machine as the inside of a node sees it: without type parameters, with commands as bytes, and with errors
//! instead of panics.

use std::any::Any;
use std::io::{self, Read};
use std::sync::Arc;

use parking_lot::RwLock;
use serde::de::DeserializeOwned;

use super::encoding::encode_readable;
use super::failure::{MachineFailure, catch_panic};
use super::{
    Build, EntryContext, MachineError, SnapshotWriter, StateMachine, freeze_machine,
    restore_machine,
};
use crate::types::encoding_errors::describe_decoding_error;
use crate::types::{LogId, Proposal, ProposalId};

/// Calls `each` for every command of an entry, in order.
pub(crate) fn for_each_command(
    log_id: LogId,
    proposal: &Proposal,
    mut each: impl FnMut(EntryContext, ProposalId, &[u8]) -> io::Result<()>,
) -> io::Result<()> {
    let mut context = EntryContext {
        index: log_id.index,
        ordinal: 0,
        term: log_id.leader_id.term,
        stamp: proposal.stamp,
    };
    proposal.for_each_command(|id, command| {
        each(context, id, command)?;
        context.ordinal += 1;
        Ok(())
    })
}

/// Decodes a command of the log. Returns `None` if the machine skips it.
pub(crate) fn decode_command<M: StateMachine>(
    machine: &M,
    entry: EntryContext,
    command: &[u8],
) -> Result<Option<M::Command>, MachineFailure> {
    let ignores_rest = || machine.ignores_trailing_bytes(entry);
    decode_unless_skipped(machine.is_skipped(entry), ignores_rest, entry, command)
}

pub(crate) fn decode_unless_skipped<C: DeserializeOwned>(
    is_skipped: bool,
    ignores_trailing_bytes: impl FnOnce() -> bool,
    entry: EntryContext,
    command: &[u8],
) -> Result<Option<C>, MachineFailure> {
    if is_skipped {
        tracing::warn!(entry.index, entry.ordinal, "skipping a command");
        return Ok(None);
    }
    let (command, unread) =
        postcard::take_from_bytes(command).map_err(|error| MachineFailure::Unreadable {
            entry,
            message: describe_decoding_error(error).to_owned(),
        })?;
    // Another build has read these bytes, so without them this node would reach another state.
    if !unread.is_empty() && !ignores_trailing_bytes() {
        let bytes = unread.len();
        return Err(MachineFailure::TrailingBytes { entry, bytes });
    }
    Ok(Some(command))
}

/// The response of an [`ErasedMachine`]. [`Node::propose`](crate::Node::propose) restores its type.
pub(crate) type ErasedResponse = Box<dyn Any + Send>;

/// Replaces the machine by the restored machine. Returns the old machine, because dropping it may take long.
pub(crate) type Replacement = Box<dyn FnOnce() -> Box<dyn Any + Send> + Send>;

/// What a node's tasks ask of a state machine, in memory or on disk.
pub(crate) trait AnyMachine: Send + Sync {
    fn command_version(&self) -> u32;
    /// Blocking.
    fn build(&self) -> Build;
    /// Whether the machine offers its state for comparisons.
    fn is_comparable(&self) -> bool;
    /// `version` is the cluster's version of commands.
    fn before_handover(&self, version: u32) -> io::Result<Option<Vec<u8>>>;
    fn after_election(&self, version: u32) -> io::Result<Option<Vec<u8>>>;
    fn rejects_new_members(&self) -> Option<String> {
        None
    }
}

/// A [`StateMachine`] without its type parameters. All code inside [`Node`](crate::Node) uses this trait, so that
/// openraft is compiled only in this crate, and not again in every crate that has a state machine.
pub(crate) trait ErasedMachine: AnyMachine {
    /// Returns `None` if the machine skips the command.
    fn apply(
        &self,
        entry: EntryContext,
        command: &[u8],
    ) -> Result<Option<ErasedResponse>, MachineFailure>;
    fn freeze(&self) -> SnapshotWriter;
    fn freeze_for_comparison(&self) -> Option<SnapshotWriter>;
    /// Reads a snapshot. Reads of the current machine continue until the replacement is called.
    fn restore(self: Arc<Self>, snapshot: &mut dyn Read) -> io::Result<Replacement>;
}

impl<M: StateMachine> AnyMachine for RwLock<M> {
    fn command_version(&self) -> u32 {
        M::COMMAND_VERSION
    }

    fn build(&self) -> Build {
        Build::of::<M>()
    }

    fn is_comparable(&self) -> bool {
        self.freeze_for_comparison().is_some()
    }

    fn before_handover(&self, version: u32) -> io::Result<Option<Vec<u8>>> {
        let command = call("before_handover", || self.read().before_handover())?;
        encode_if_understood::<M>(command, version)
    }

    fn after_election(&self, version: u32) -> io::Result<Option<Vec<u8>>> {
        let command = call("after_election", || self.read().after_election())?;
        encode_if_understood::<M>(command, version)
    }

    fn rejects_new_members(&self) -> Option<String> {
        call("rejects_new_members", || self.read().rejects_new_members())
            .unwrap_or_else(|panic| Some(panic.to_string()))
    }
}

impl<M: StateMachine> ErasedMachine for RwLock<M> {
    fn apply(
        &self,
        entry: EntryContext,
        command: &[u8],
    ) -> Result<Option<ErasedResponse>, MachineFailure> {
        let applied = catch_panic(|| {
            let decoded = decode_command(&*self.read(), entry, command)?;
            let Some(command) = decoded else {
                self.write().note_skipped(command);
                return Ok(None);
            };
            match self.write().apply(entry, command) {
                Ok(response) => Ok(Some(Box::new(response) as ErasedResponse)),
                Err(MachineError(message)) => Err(MachineFailure::Failed { entry, message }),
            }
        });
        applied.map_err(|message| MachineFailure::Panicked { entry, message })?
    }

    fn freeze(&self) -> SnapshotWriter {
        freeze_machine(&*self.read())
    }

    fn freeze_for_comparison(&self) -> Option<SnapshotWriter> {
        call("freeze_for_comparison", || {
            self.read().freeze_for_comparison()
        })
        .unwrap_or_else(|error| Some(Box::new(|_| Err(error))))
    }

    fn restore(self: Arc<Self>, snapshot: &mut dyn Read) -> io::Result<Replacement> {
        let restored = restore_machine(&*self.read(), snapshot)?;
        Ok(Box::new(move || {
            Box::new(std::mem::replace(&mut *self.write(), restored))
        }))
    }
}

/// Calls a method of the machine, and turns its panic into an error.
fn call<T>(method: &str, work: impl FnOnce() -> T) -> io::Result<T> {
    catch_panic(work).map_err(|message| {
        io::Error::other(format!(
            "the state machine panicked in `{method}`: {message}"
        ))
    })
}

fn encode_if_understood<M: StateMachine>(
    command: Option<M::Command>,
    version: u32,
) -> io::Result<Option<Vec<u8>>> {
    command
        .filter(|command| M::version_of(command) <= version)
        .map(|command| encode_readable(&command).map_err(io::Error::other))
        .transpose()
}
