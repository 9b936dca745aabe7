//! The node's half of the rule for delayed requests, which `docs/internals/rules.md` states.
//!
//! A node reads the lock table, *then* finds the client still there, and proposes the command with the moment of that
//! read. So all that the client does after it has given up comes after this moment, and the lock table can refuse the
//! command, however late it arrives. After such a refusal, the node begins again.

use std::time::Instant;

use lock_api::ErrorCode;
use lock_model::{Command, EntryOutcome, LockTable, Operation, Refusal, Response};

use super::{Service, fail_if_refused};
use crate::connections::presence::Presence;
use crate::http::problem::Failure;

pub(super) fn is_outdated(outcome: &EntryOutcome) -> bool {
    matches!(outcome.response, Response::Refused(Refusal::Outdated))
}

/// Whether the command can end only its own request or hold, however late it arrives. Its client may then be gone.
fn is_safe_to_replay(command: &Command, table: &LockTable) -> bool {
    match &command.operation {
        Operation::Cancel { .. } | Operation::Finish { .. } => true,
        Operation::Release { lease, tokens } => table.is_release_safe_to_replay(*lease, tokens),
        _ => false,
    }
}

impl Service {
    /// Makes a command from this node's state, and returns what to propose for it. Fails if the client is gone.
    pub(super) fn prepare(
        &self,
        client: &Presence,
        make: impl FnOnce(&LockTable) -> Result<Command, Failure>,
    ) -> Result<Command, Failure> {
        let (command, since, is_safe) = self.read(|table| {
            let command = make(table)?;
            let is_safe = is_safe_to_replay(&command, table);
            Ok::<_, Failure>((command, table.moment(), is_safe))
        })?;
        if !is_safe && !client.is_there() {
            let why = "the connection was closed before the request was done. Keep it open until the response arrives";
            return Err(Failure::new(ErrorCode::DeadlineExceeded, why));
        }
        Ok(command.if_unchanged_since(since))
    }

    /// Proposes the command that `make` makes from this node's state, and waits until it is applied. If the command is
    /// outdated by then, `make` is called again. Returns an error if the lock table refuses the command, or does
    /// not have its model version.
    pub async fn propose_for(
        &self,
        client: &Presence,
        deadline: Instant,
        mut make: impl FnMut(&LockTable) -> Result<Command, Failure>,
    ) -> Result<EntryOutcome, Failure> {
        loop {
            let mut missing_version = None;
            // After an upgrade between two reads, a command of the new version could lack its moment.
            let command = self.prepare(client, |table| {
                make(table).inspect(|command| missing_version = table.missing_version(command))
            })?;
            if let Some(version) = missing_version {
                self.require_version(version, deadline).await?;
                // This node was behind.
                continue;
            }
            let _turn = self.wait_to_propose(&command, deadline).await?;
            let outcome = self.commit(&command, deadline).await?;
            // This node has applied a refusal, so it has the state that caused it.
            if !is_outdated(&outcome) || Instant::now() >= deadline {
                return fail_if_refused(outcome);
            }
        }
    }
}
