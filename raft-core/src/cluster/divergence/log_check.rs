//! Checks that a leader has the entries that this node knows to be committed. openraft takes this for granted.
//!
//! There are two checks. The first compares the log ids in each message with the last committed one, before openraft
//! sees the message. This is not enough if rolled-back nodes have elected a leader in a term that had a leader before,
//! because then different entries have the same id. So a node also asks each new leader for hashes of entries.

use std::io;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use openraft::raft::AppendEntriesRequest;
use sha2::{Digest, Sha256};

use super::Divergence;
use crate::network::{CallError, LeadersEntry, Reply, Request};
use crate::storage::log::LogStore;
use crate::types::format::HasFormat;
use crate::types::{LogId, TypeConfig, Vote};

const ASK_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Why a leader's message is not passed to openraft.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Refusal {
    #[error("this node has diverged from the cluster")]
    Diverged,
    #[error("this node follows another leader")]
    SecondLeader,
}

/// The log ids that an append shows to be in the leader's log.
pub(crate) fn log_ids(request: &AppendEntriesRequest<TypeConfig>) -> impl Iterator<Item = LogId> {
    request
        .entries
        .iter()
        .map(|entry| entry.log_id)
        .chain(request.prev_log_id)
        .chain(request.leader_commit)
}

/// Whether no log can have both entries. In a log, terms never decrease.
fn contradict(one: LogId, other: LogId) -> bool {
    let (one_term, other_term) = (one.leader_id.term, other.leader_id.term);
    (one.index <= other.index && one_term > other_term)
        || (one.index >= other.index && one_term < other_term)
}

fn describe(log_id: LogId) -> String {
    format!("entry {} of term {}", log_id.index, log_id.leader_id.term)
}

impl Divergence {
    /// Checks a message of the leader with `vote`, whose log has `log_ids`. Returns the last committed entry of this
    /// node, if that leader must have it.
    pub fn check_message(
        &self,
        vote: Vote,
        mut log_ids: impl Iterator<Item = LogId>,
    ) -> Result<Option<LogId>, Refusal> {
        if self.is_found() {
            return Err(Refusal::Diverged);
        }
        // These values must be from the same moment.
        let (term, own_vote, committed) = {
            let metrics = self.coordinator.router.metrics.borrow_watched();
            (metrics.current_term, metrics.vote, metrics.local_committed)
        };
        let (sender, own) = (vote.leader_id(), own_vote.leader_id());
        // The leader of an earlier term may lack entries. openraft rejects it.
        if sender.term < term {
            return Ok(None);
        }
        if own_vote.committed && own.term == sender.term && own.voted_for != sender.voted_for {
            // Of the two groups, only the one without a majority stops.
            if self.coordinator.has_leader() {
                return Err(Refusal::SecondLeader);
            }
            self.report(format!(
                "both node {} and node {} were elected in term {}",
                own.voted_for, sender.voted_for, own.term
            ));
            return Err(Refusal::Diverged);
        }
        if let Some(committed) = committed
            && let Some(theirs) = log_ids.find(|theirs| contradict(*theirs, committed))
        {
            // Removed nodes that come back from snapshots can elect a leader. They must not stop a member.
            let is_member = self
                .coordinator
                .status()
                .membership
                .contains(sender.voted_for);
            if !is_member && self.coordinator.has_leader() {
                return Err(Refusal::SecondLeader);
            }
            self.report(format!(
                "it has committed {}, but the leader {} has {}",
                describe(committed),
                sender.voted_for,
                describe(theirs)
            ));
            return Err(Refusal::Diverged);
        }
        Ok(committed)
    }

    /// Compares the last committed entry of this node, and its last entry, with the log of the leader with `vote`. The
    /// last entry matters because openraft keeps an entry if the leader has one with the same id.
    pub async fn check_entries(&self, log: &LogStore, vote: Vote, committed: LogId) {
        let leader = vote.leader_id();
        let last = log.last_log_id().filter(|last| *last > committed);
        for log_id in [Some(committed), last].into_iter().flatten() {
            let own = match hashed_entry(log, log_id.index).await {
                Ok(own) => own.filter(|(id, _)| *id == log_id),
                Err(error) => return tracing::warn!(%error, %log_id, "cannot read this entry"),
            };
            // Only a leader makes entries of its term, so it has all of them.
            let is_needed = log_id == committed || log_id.leader_id.term == leader.term;
            let problem = match self.ask_for_entry(vote, log_id.index).await {
                LeadersEntry::Found(id, hash)
                    if id == log_id && own.is_none_or(|own| own.1 == hash) =>
                {
                    continue;
                }
                LeadersEntry::Found(id, _) if is_needed || id == log_id => {
                    "has another entry there"
                }
                LeadersEntry::Missing if is_needed => "lacks that entry",
                _ => continue,
            };
            let verb = if log_id == committed {
                "committed"
            } else {
                "stored"
            };
            return self.report(format!(
                "it has {verb} {}, but the leader {} {problem}",
                describe(log_id),
                leader.voted_for
            ));
        }
    }

    /// Asks until the request reaches the leader. The caller is dropped when the leader's connection ends.
    async fn ask_for_entry(&self, vote: Vote, index: u64) -> LeadersEntry {
        let (peers, leader) = (&self.coordinator.router.peers, vote.leader_id().voted_for);
        let request = Request::Entry { vote, index };
        loop {
            match peers.call_apart(leader, &request, ASK_TIMEOUT).await {
                Ok(Reply::Entry(entry)) => return entry,
                Ok(_) | Err(CallError::Lost) => return LeadersEntry::Unknown,
                Err(error) => tracing::debug!(%error, "cannot compare the log with the leader's"),
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    /// Answers [`Request::Entry`].
    pub async fn leaders_entry(
        &self,
        log: &LogStore,
        vote: Vote,
        index: u64,
    ) -> io::Result<LeadersEntry> {
        self.hasten_comparison();
        let entry = hashed_entry(log, index).await?;
        // Check these after reading. A node changes its vote before it lets another leader remove entries. A leader that
        // has restarted still has its vote, but may have lost entries that only its followers had synced.
        let has_vote = log
            .vote()
            .is_some_and(|own| own.leader_id() == vote.leader_id());
        let leader = self.coordinator.raft.as_leader();
        let leads = has_vote && leader.is_ok_and(|it| it.term() == vote.leader_id().term);
        Ok(match entry {
            Some((log_id, hash)) if leads => LeadersEntry::Found(log_id, hash),
            None if leads && !log.is_purged(index) => LeadersEntry::Missing,
            _ => LeadersEntry::Unknown,
        })
    }
}

async fn hashed_entry(log: &LogStore, index: u64) -> io::Result<Option<(LogId, [u8; 32])>> {
    let Some(entry) = log.entry(index).await? else {
        return Ok(None);
    };
    let bytes = postcard::to_vec(&entry.to_format()).map_err(io::Error::other)?;
    Ok(Some((entry.log_id, Sha256::digest(bytes).into())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn contradict_is_true_if_terms_would_decrease() {
        let id = |term: u64, index| LogId::new(term.into(), index);
        for (other, expected) in [
            (id(5, 10), false),
            (id(5, 3), false),
            (id(5, 11), false),
            (id(4, 9), false),
            (id(6, 11), false),
            (id(6, 10), true),
            (id(6, 2), true),
            (id(4, 10), true),
            (id(4, 20), true),
        ] {
            assert_eq!(contradict(other, id(5, 10)), expected, "{other}");
            assert_eq!(contradict(id(5, 10), other), expected, "{other}");
        }
    }
}
