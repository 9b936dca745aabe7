//! How far a state machine has applied the log, and what the log has said about the cluster up to there.

use std::io;

use openraft::EntryPayload;
use serde::{Deserialize, Serialize};

use crate::machine::MachineFailure;
use crate::storage::log::check_follows;
use crate::types::{
    Entry, FIRST_COMMAND_VERSION, Proposal, SnapshotMeta, StoredMembership, format,
};

/// Its encoding is a disk format: machines on disk store it in their checkpoint.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Position {
    #[serde(with = "format")]
    pub meta: SnapshotMeta,
    /// The cluster's version of commands.
    pub command_version: u32,
}

/// What an entry asks of the state machine.
pub(crate) enum Work<'a> {
    Nothing,
    /// Freeze the state for a comparison.
    Compare,
    Commands(&'a Proposal),
}

impl Default for Position {
    fn default() -> Self {
        Self {
            meta: SnapshotMeta::default(),
            command_version: FIRST_COMMAND_VERSION,
        }
    }
}

impl Position {
    pub fn index(&self) -> Option<u64> {
        self.meta.last_log_id.map(|last| last.index)
    }

    /// Moves past the next entry. `understood` is the machine's version of commands.
    pub fn advance<'a>(&mut self, entry: &'a Entry, understood: u32) -> io::Result<Work<'a>> {
        check_follows(self.meta.last_log_id, entry.log_id)?;
        let work = match &entry.payload {
            EntryPayload::Blank => Work::Nothing,
            EntryPayload::Membership(membership) => {
                let membership = StoredMembership::new(Some(entry.log_id), membership.clone());
                self.meta.last_membership = membership;
                Work::Nothing
            }
            EntryPayload::Normal(proposal) if proposal.is_comparison() => Work::Compare,
            EntryPayload::Normal(proposal) => match proposal.raised_version() {
                Some(version) => {
                    MachineFailure::check_version(version, understood)?;
                    self.command_version = self.command_version.max(version);
                    Work::Nothing
                }
                None => Work::Commands(proposal),
            },
        };
        self.meta.last_log_id = Some(entry.log_id);
        Ok(work)
    }
}
