//! The state machine that adds sessions to the user's state machine.
//!
//! A snapshot has [`SNAPSHOT_MARK`], the length of the encoded sessions (u64 LE), the sessions (postcard), and then the
//! snapshot of the user's machine.

use std::io::{self, Read};
use std::num::NonZeroU32;
use std::ops::Deref;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::table::{AppliedCommand, Session, SessionTable};
use super::{CommandId, SessionError, SessionId};
use crate::error::{ProposeError, corrupt_data};
use crate::machine::{
    EntryContext, MachineError, Priority, SnapshotWriter, StateMachine, encode_readable,
};
use crate::types::FIRST_COMMAND_VERSION;
use crate::types::encoding_errors::describe_decoding_error;

const SNAPSHOT_MARK: &[u8] = b"raft-core sessions 1";
const COMMAND_MARK: [u8; 4] = *b"SES1";
/// Stored instead of the response of a skipped command. This text is a disk format.
const SKIPPED: &str = "skipped";
pub(crate) const DEFAULT_LIMIT: NonZeroU32 = NonZeroU32::new(10_000).unwrap();

/// A state machine with client sessions. Start the node with `Sessions::new(machine)` instead of `machine`, and use
/// [`Node::open_session`](crate::Node::open_session) and [`Node::propose_in_session`](crate::Node::propose_in_session).
/// In [`Node::read`](crate::Node::read), it dereferences to your machine.
///
/// When the cluster has too many sessions, those that were not used for longest expire. Each session keeps one
/// response in memory and in snapshots, so keep responses small. Their encoding is a disk format, like that of commands.
///
/// Nodes without sessions would misread these commands, so never add sessions one node at a time. To add them to a
/// cluster that has data, make a backup, and [`restore`](crate::restore) it with this machine.
#[derive(Debug)]
pub struct Sessions<M> {
    machine: M,
    table: SessionTable,
    limit: NonZeroU32,
}

impl<M> Sessions<M> {
    /// Adds sessions to `machine`. The cluster keeps up to 10,000 of them.
    pub fn new(machine: M) -> Self {
        Self {
            machine,
            table: SessionTable::default(),
            limit: DEFAULT_LIMIT,
        }
    }

    /// Sets how many sessions the cluster keeps. The limit of the node that opens a session is written to the log, so
    /// nodes with different limits still have the same state.
    #[must_use]
    pub fn with_limit(self, limit: NonZeroU32) -> Self {
        Self { limit, ..self }
    }

    /// The number of open sessions.
    pub fn session_count(&self) -> usize {
        self.table.len()
    }

    /// Gives access to your machine in the `prepare` function of [`restore`](crate::restore).
    pub fn machine_mut(&mut self) -> &mut M {
        &mut self.machine
    }

    pub(super) fn limit(&self) -> NonZeroU32 {
        self.limit
    }
}

impl<M: Default> Default for Sessions<M> {
    fn default() -> Self {
        Self::new(M::default())
    }
}

impl<M> Deref for Sessions<M> {
    type Target = M;

    fn deref(&self) -> &M {
        &self.machine
    }
}

/// The command of [`Sessions`]. The methods of [`Node`](crate::Node) make it for you; tests and simulations can make it
/// themselves.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SessionCommand<C> {
    mark: Mark,
    action: Action<C>,
}

/// Its encoding is a disk format: add variants only at the end.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Action<C> {
    WithoutSession(C),
    InSession(CommandId, C),
    Open {
        session: SessionId,
        limit: NonZeroU32,
    },
    Close(SessionId),
}

/// Begins every command, so that a log that was written without sessions is rejected instead of misread.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(try_from = "[u8; 4]")]
struct Mark([u8; 4]);

impl TryFrom<[u8; 4]> for Mark {
    type Error = &'static str;

    fn try_from(bytes: [u8; 4]) -> Result<Self, Self::Error> {
        if bytes == COMMAND_MARK {
            Ok(Self(bytes))
        } else {
            Err("the command was written without sessions")
        }
    }
}

impl<C> SessionCommand<C> {
    /// Opens a session, with the default limit. No id may be opened twice.
    pub fn open(session: SessionId) -> Self {
        let limit = DEFAULT_LIMIT;
        Self::new(Action::Open { session, limit })
    }

    /// Applies `command`, unless a command with this `id` was applied before.
    pub fn in_session(id: CommandId, command: C) -> Self {
        Self::new(Action::InSession(id, command))
    }

    /// Applies `command`.
    pub fn without_session(command: C) -> Self {
        Self::new(Action::WithoutSession(command))
    }

    pub(crate) fn new(action: Action<C>) -> Self {
        let mark = Mark(COMMAND_MARK);
        Self { mark, action }
    }

    /// Your command. `None` if this opens or closes a session.
    pub fn command(&self) -> Option<&C> {
        match &self.action {
            Action::WithoutSession(command) | Action::InSession(_, command) => Some(command),
            Action::Open { .. } | Action::Close(_) => None,
        }
    }

    /// A client must be able to open a session while the disk is full, for the commands that free space.
    pub(super) fn priority(&self, of_command: fn(&C) -> Priority) -> Priority {
        self.command().map_or(Priority::High, of_command)
    }

    pub(super) fn version(&self, of_command: fn(&C) -> u32) -> u32 {
        self.command().map_or(FIRST_COMMAND_VERSION, of_command)
    }
}

/// The response of [`Sessions`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum SessionResponse<R> {
    /// The session was opened or closed.
    Done,
    /// The command was applied now.
    Applied(R),
    /// The command was applied earlier, with this response.
    Repeated(R),
    /// The command was not applied now, and there is no earlier response.
    Refused(SessionError),
}

impl SessionTable {
    /// Applies a command. `apply` gets the user's command, unless this is a retry.
    pub fn apply<C, R: Serialize + DeserializeOwned, E>(
        &mut self,
        command: SessionCommand<C>,
        apply: impl FnOnce(C) -> Result<R, E>,
    ) -> Result<SessionResponse<R>, E> {
        match command.action {
            Action::WithoutSession(command) => apply(command).map(SessionResponse::Applied),
            Action::InSession(id, command) => self.apply_once(id, || apply(command)),
            Action::Open { session, limit } => {
                self.open(session, limit.get() as usize);
                Ok(SessionResponse::Done)
            }
            Action::Close(session) => {
                self.remove(session);
                Ok(SessionResponse::Done)
            }
        }
    }

    fn apply_once<R: Serialize + DeserializeOwned, E>(
        &mut self,
        id: CommandId,
        apply: impl FnOnce() -> Result<R, E>,
    ) -> Result<SessionResponse<R>, E> {
        let Some(session) = self.touch(id.session) else {
            return Ok(SessionResponse::Refused(SessionError::Expired));
        };
        Ok(match &session.newest {
            Some(newest) if id.sequence < newest.sequence => {
                let newest = newest.sequence;
                SessionResponse::Refused(SessionError::Superseded { newest })
            }
            Some(newest) if id.sequence == newest.sequence => repeat_response(newest),
            _ => {
                let response = apply()?;
                let encoded = encode_readable(&response).map_err(|error| match error {
                    ProposeError::Encoding(cause) | ProposeError::Unreadable(cause) => cause,
                    other => other.to_string(),
                });
                session.newest = Some(AppliedCommand {
                    sequence: id.sequence,
                    response: encoded.map(Into::into),
                });
                SessionResponse::Applied(response)
            }
        })
    }

    /// Uses up the command's sequence. Otherwise its retry, which has another index, would stop all nodes again.
    pub fn note_skipped(&mut self, command: &[u8]) {
        // The user's command comes last, and may be unreadable.
        let without_command = postcard::from_bytes::<SessionCommand<()>>(command);
        if let Ok(Action::InSession(id, ())) = without_command.map(|it| it.action)
            && let Some(session) = self.touch(id.session)
            && session
                .newest
                .as_ref()
                .is_none_or(|it| it.sequence < id.sequence)
        {
            session.newest = Some(AppliedCommand {
                sequence: id.sequence,
                response: Err(SKIPPED.to_owned()),
            });
        }
    }

    /// Adds the sessions to a machine's state for a comparison. Leaves out the responses: equal responses may have
    /// different bytes, for example if they contain a hash map.
    pub fn freeze_for_comparison(&self, machine: SnapshotWriter) -> SnapshotWriter {
        let sequences: Vec<(SessionId, Option<u64>)> = self
            .iter()
            .map(|session| (session.id, session.newest.as_ref().map(|it| it.sequence)))
            .collect();
        write_both(sequences, machine)
    }
}

fn repeat_response<R: DeserializeOwned>(command: &AppliedCommand) -> SessionResponse<R> {
    command
        .response
        .clone()
        .and_then(|bytes| match postcard::take_from_bytes(&bytes) {
            Ok((response, [])) => Ok(response),
            Ok(_) => Err("it has more fields than this build reads".to_owned()),
            Err(error) => Err(describe_decoding_error(error).to_owned()),
        })
        .map_or_else(
            |cause| {
                SessionResponse::Refused(match cause.as_str() {
                    SKIPPED => SessionError::Skipped,
                    _ => SessionError::ResponseLost(cause),
                })
            },
            SessionResponse::Repeated,
        )
}

impl<M> StateMachine for Sessions<M>
where
    M: StateMachine<Response: Serialize + DeserializeOwned>,
{
    type Command = SessionCommand<M::Command>;
    type Response = SessionResponse<M::Response>;

    const COMMAND_VERSION: u32 = M::COMMAND_VERSION;
    const BUILDS_AGREE: bool = M::BUILDS_AGREE;

    fn apply(
        &mut self,
        entry: EntryContext,
        command: Self::Command,
    ) -> Result<Self::Response, MachineError> {
        let apply = |command| self.machine.apply(entry, command);
        self.table.apply(command, apply)
    }

    fn version_of(command: &Self::Command) -> u32 {
        command.version(M::version_of)
    }

    fn rejects_new_members(&self) -> Option<String> {
        self.machine.rejects_new_members()
    }

    fn is_skipped(&self, entry: EntryContext) -> bool {
        self.machine.is_skipped(entry)
    }

    fn ignores_trailing_bytes(&self, entry: EntryContext) -> bool {
        self.machine.ignores_trailing_bytes(entry)
    }

    fn note_skipped(&mut self, command: &[u8]) {
        self.table.note_skipped(command);
    }

    fn priority(command: &Self::Command) -> Priority {
        command.priority(M::priority)
    }

    fn before_handover(&self) -> Option<Self::Command> {
        let command = self.machine.before_handover()?;
        Some(SessionCommand::without_session(command))
    }

    fn after_election(&self) -> Option<Self::Command> {
        let command = self.machine.after_election()?;
        Some(SessionCommand::without_session(command))
    }

    fn freeze_for_comparison(&self) -> Option<SnapshotWriter> {
        let machine = self.machine.freeze_for_comparison()?;
        Some(self.table.freeze_for_comparison(machine))
    }

    fn freeze(&self) -> SnapshotWriter {
        let sessions: Vec<Session> = self.table.iter().cloned().collect();
        write_both(sessions, self.machine.freeze())
    }

    fn restore(&self, snapshot: &mut dyn Read) -> io::Result<Self> {
        let start = read_up_to(snapshot, SNAPSHOT_MARK.len() as u64)?;
        let (sessions, machine) = if start == SNAPSHOT_MARK {
            let mut length = [0; 8];
            snapshot.read_exact(&mut length)?;
            let sessions = read_up_to(snapshot, u64::from_le_bytes(length))?;
            let sessions: Vec<Session> = postcard::from_bytes(&sessions)
                .map_err(describe_decoding_error)
                .map_err(|cause| corrupt_data(format!("the sessions cannot be read: {cause}")))?;
            (sessions, self.machine.restore(snapshot)?)
        } else {
            // The snapshot was written without sessions.
            (
                Vec::new(),
                self.machine
                    .restore(&mut start.as_slice().chain(snapshot))?,
            )
        };
        Ok(Self {
            machine,
            table: sessions.into(),
            limit: self.limit,
        })
    }
}

fn write_both(
    sessions: impl Serialize + Send + 'static,
    machine: SnapshotWriter,
) -> SnapshotWriter {
    Box::new(move |out| {
        let sessions = postcard::to_vec(&sessions).map_err(io::Error::other)?;
        out.write_all(SNAPSHOT_MARK)?;
        out.write_all(&(sessions.len() as u64).to_le_bytes())?;
        out.write_all(&sessions)?;
        machine(out)
    })
}

fn read_up_to(input: &mut dyn Read, limit: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    input.take(limit).read_to_end(&mut bytes)?;
    Ok(bytes)
}
