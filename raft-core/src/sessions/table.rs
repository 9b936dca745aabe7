//! The sessions of a cluster, each with the response to its newest command.

use std::collections::{BTreeMap, BTreeSet};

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
    /// The sessions that have changed or ended, if the table is stored piece by piece.
    changed: Option<BTreeSet<SessionId>>,
}

impl SessionTable {
    /// A table for [`Self::take_changes`]. Each session follows the number of its last use.
    pub fn tracking_changes(sessions: impl IntoIterator<Item = (u64, Session)>) -> Self {
        let by_use: BTreeMap<u64, Session> = sessions.into_iter().collect();
        Self {
            last_uses: by_use.iter().map(|(used, it)| (it.id, *used)).collect(),
            uses: by_use.last_key_value().map_or(0, |(used, _)| *used),
            by_use,
            changed: Some(BTreeSet::new()),
        }
    }

    /// Returns the sessions that have changed since the last call, with `None` for those that have ended.
    pub fn take_changes(&mut self) -> Vec<(SessionId, Option<(u64, Session)>)> {
        let changed = self
            .changed
            .as_mut()
            .map(std::mem::take)
            .unwrap_or_default();
        let find = |id| {
            let used = *self.last_uses.get(&id)?;
            Some((used, self.by_use.get(&used)?.clone()))
        };
        changed.into_iter().map(|id| (id, find(id))).collect()
    }

    fn note_change(&mut self, id: SessionId) {
        if let Some(changed) = &mut self.changed {
            changed.insert(id);
        }
    }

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
            self.note_change(expired.id);
        }
    }

    pub fn remove(&mut self, id: SessionId) -> Option<Session> {
        self.note_change(id);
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
