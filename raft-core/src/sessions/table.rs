//! The sessions of a cluster, each with the response to its newest command.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::SessionId;

/// A session. Its encoding is a disk format.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Session {
    pub id: SessionId,
    pub newest: Option<AppliedCommand>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct AppliedCommand {
    pub sequence: u64,
    /// The encoded response, or why it could not be encoded.
    pub response: Result<Bytes, String>,
}

#[derive(Debug, Default)]
pub(crate) struct SessionTable {
    /// The sessions by the number of their last use. The first session expires next.
    by_use: BTreeMap<u64, Session>,
    last_uses: BTreeMap<SessionId, u64>,
    uses: u64,
}

impl SessionTable {
    pub fn len(&self) -> usize {
        self.by_use.len()
    }

    /// Adds a session, and removes the least recently used sessions until at most `limit` are left.
    pub fn open(&mut self, id: SessionId, limit: usize) {
        let session = self.remove(id).unwrap_or(Session { id, newest: None });
        self.insert(session);
        while self.len() > limit
            && let Some((_, expired)) = self.by_use.pop_first()
        {
            self.last_uses.remove(&expired.id);
        }
    }

    pub fn remove(&mut self, id: SessionId) -> Option<Session> {
        self.by_use.remove(&self.last_uses.remove(&id)?)
    }

    /// Returns a session, which now counts as the most recently used.
    pub fn touch(&mut self, id: SessionId) -> Option<&mut Session> {
        let session = self.remove(id)?;
        Some(self.insert(session))
    }

    fn insert(&mut self, session: Session) -> &mut Session {
        self.uses += 1;
        self.last_uses.insert(session.id, self.uses);
        self.by_use.entry(self.uses).or_insert(session)
    }

    /// The sessions, from the least to the most recently used.
    pub fn iter(&self) -> impl Iterator<Item = &Session> {
        self.by_use.values()
    }
}

impl From<Vec<Session>> for SessionTable {
    /// Reverses [`SessionTable::iter`].
    fn from(sessions: Vec<Session>) -> Self {
        let mut table = Self::default();
        for session in sessions {
            table.insert(session);
        }
        table
    }
}
