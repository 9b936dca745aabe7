//! Client sessions, with which a command is applied only once, however often it is proposed. See section 6.3 of Diego
//! Ongaro's dissertation, *Consensus: Bridging Theory and Practice*.
//!
//! `machine` wraps the user's state machine, `table` has the sessions, and `proposer` proposes their commands. This file has
//! what callers use.

mod machine;
mod proposer;
mod table;
#[cfg(test)]
mod tests;

use std::fmt;
use std::str::FromStr;
use std::time::Instant;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

#[cfg(any(test, feature = "simulation"))]
pub(crate) use self::machine::Action;
pub(crate) use self::machine::DEFAULT_LIMIT;
pub use self::machine::{SessionCommand, SessionResponse, Sessions};
pub(crate) use self::proposer::SessionProposer;
pub(crate) use self::table::{Session, SessionTable};
use crate::consensus::pending::Applied;
use crate::error::ProposeError;
use crate::machine::StateMachine;
use crate::node::Node;
use crate::types::{ParseIdError, debug_as_display};

/// Identifies a session: 128 random bits, so that even a restored cluster never gives an id out again. It prints and
/// parses as hexadecimal digits, and has the same form in JSON.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SessionId(pub u128);

debug_as_display!(SessionId);

impl fmt::Display for SessionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

impl FromStr for SessionId {
    type Err = ParseIdError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        u128::from_str_radix(text, 16)
            .map(Self)
            .map_err(|_| ParseIdError(text.to_owned()))
    }
}

impl Serialize for SessionId {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if serializer.is_human_readable() {
            serializer.collect_str(self)
        } else {
            self.0.serialize(serializer)
        }
    }
}

impl<'de> Deserialize<'de> for SessionId {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        if deserializer.is_human_readable() {
            let text = String::deserialize(deserializer)?;
            text.parse().map_err(serde::de::Error::custom)
        } else {
            u128::deserialize(deserializer).map(Self)
        }
    }
}

/// Identifies a command among its retries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommandId {
    /// The result of [`Node::open_session`].
    pub session: SessionId,
    /// The same for each retry, and higher for the session's next command. Gaps are allowed.
    pub sequence: u64,
}

/// Why a command in a session has no response.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SessionError {
    /// This try has failed, which says nothing about earlier tries. It is safe to try again with the same
    /// [`CommandId`], on any node.
    #[error(transparent)]
    Propose(#[from] ProposeError),
    /// The cluster does not know the session. This try was not applied, but an earlier try may have been.
    #[error(
        "the session has expired, was closed, or was never opened; this attempt was not applied, but an earlier one \
         may have been"
    )]
    Expired,
    /// The session has applied a later command. This try was not applied, but an earlier try may have been.
    #[error(
        "the session is at sequence {newest} already; this attempt was not applied, but an earlier one may have been"
    )]
    Superseded {
        /// The sequence of the session's newest command.
        newest: u64,
    },
    /// An earlier try was applied, but its response could not be stored or read back.
    #[error("the command was applied earlier, but its response is lost: {0}")]
    ResponseLost(String),
    /// An earlier try was [skipped](StateMachine::is_skipped), because it stopped the nodes. No try with this
    /// [`CommandId`] was applied, or ever will be. The session can go on with its next command.
    #[error(
        "the state machine has skipped this command; it was not applied, and must not be sent again"
    )]
    Skipped,
}

impl<M> Node<Sessions<M>>
where
    M: StateMachine<Response: Serialize + DeserializeOwned>,
{
    /// Opens a session, which is valid on all nodes. After an error, simply call this again: a session that nobody uses
    /// expires. Opening and closing have [`Priority::High`](crate::Priority::High), so they work while the disk is full.
    pub async fn open_session(&self, deadline: Instant) -> Result<SessionId, ProposeError> {
        let limit = self.read(Sessions::limit);
        self.sessions().open(limit, deadline).await
    }

    /// Like [`propose`](Self::propose), but the command is applied at most once for each `id`. A retry gets the first
    /// response again, with the log index of the retry.
    ///
    /// A session remembers only its newest command. So it carries one command at a time, and concurrent callers each
    /// need a session. The command itself is not compared: an `id` that is used again counts as a retry.
    pub async fn propose_in_session(
        &self,
        id: CommandId,
        command: M::Command,
        deadline: Instant,
    ) -> Result<Applied<M::Response>, SessionError> {
        self.sessions().in_session(id, command, deadline).await
    }

    /// Proposes a command that belongs to no session, so that each call can apply it once more.
    pub async fn propose_without_session(
        &self,
        command: M::Command,
        deadline: Instant,
    ) -> Result<Applied<M::Response>, ProposeError> {
        self.sessions().without_session(command, deadline).await
    }

    /// Closes a session, to make room for others. Succeeds even if the session is unknown.
    pub async fn close_session(
        &self,
        session: SessionId,
        deadline: Instant,
    ) -> Result<(), ProposeError> {
        self.sessions().close(session, deadline).await
    }

    fn sessions(&self) -> SessionProposer<'_, M::Command> {
        SessionProposer {
            node: self,
            priority: M::priority,
            version_of: M::version_of,
        }
    }
}
