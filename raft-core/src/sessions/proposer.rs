//! Proposes the commands of sessions, for both [`Node`](crate::Node) and [`DiskNode`](crate::disk::DiskNode).

use std::num::NonZeroU32;
use std::time::Instant;

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::machine::Action;
use super::{CommandId, SessionCommand, SessionError, SessionId, SessionResponse};
use crate::consensus::pending::Applied;
use crate::error::ProposeError;
use crate::machine::{ErasedResponse, Priority};
use crate::node::{RaftNode, encode};

/// `C` is the command of the user's machine. Each `R` must be its response.
pub(crate) struct SessionProposer<'a, C> {
    pub node: &'a RaftNode,
    pub priority: fn(&C) -> Priority,
    pub version_of: fn(&C) -> u32,
}

impl<C: Serialize + DeserializeOwned> SessionProposer<'_, C> {
    pub async fn open(
        self,
        limit: NonZeroU32,
        deadline: Instant,
    ) -> Result<SessionId, ProposeError> {
        let session = SessionId(rand::random());
        self.submit(Action::Open { session, limit }, deadline)
            .await?;
        Ok(session)
    }

    pub async fn in_session<R: 'static>(
        self,
        id: CommandId,
        command: C,
        deadline: Instant,
    ) -> Result<Applied<R>, SessionError> {
        let applied = self.submit(Action::InSession(id, command), deadline);
        let Applied { index, response } = applied.await?.into_typed();
        match response {
            SessionResponse::Applied(response) | SessionResponse::Repeated(response) => {
                Ok(Applied { index, response })
            }
            SessionResponse::Refused(error) => Err(error),
            SessionResponse::Done => Err(ProposeError::Unknown.into()),
        }
    }

    pub async fn without_session<R: 'static>(
        self,
        command: C,
        deadline: Instant,
    ) -> Result<Applied<R>, ProposeError> {
        let applied = self.submit(Action::WithoutSession(command), deadline);
        let Applied { index, response } = applied.await?.into_typed();
        match response {
            SessionResponse::Applied(response) => Ok(Applied { index, response }),
            _ => Err(ProposeError::Unknown),
        }
    }

    pub async fn close(self, session: SessionId, deadline: Instant) -> Result<(), ProposeError> {
        let applied = self.submit(Action::Close(session), deadline);
        applied.await.map(drop)
    }

    async fn submit(
        self,
        action: Action<C>,
        deadline: Instant,
    ) -> Result<Applied<ErasedResponse>, ProposeError> {
        let command = SessionCommand::new(action);
        let priority = command.priority(self.priority);
        let version = command.version(self.version_of);
        self.node
            .propose(priority.into(), version, encode(&command)?, deadline, None)
            .await
    }
}
