//! Logs what operators look for first: elections, a lost and a regained majority, and members that come and go.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use crate::status::Metrics;
use crate::types::NodeId;

/// A majority counts as lost after this long. An ordinary election takes less.
const MAX_TIME_WITHOUT_MAJORITY: Duration = Duration::from_secs(2);

/// What this node has logged so far.
#[derive(Default)]
pub(super) struct Announcements {
    /// The last term whose leader was logged.
    term: u64,
    /// The names of the members in the committed membership.
    members: BTreeMap<NodeId, String>,
    without_majority_since: Option<Instant>,
    is_majority_lost: bool,
}

impl Announcements {
    pub fn log_changes(&mut self, raft: &Metrics) {
        let membership = raft.committed_membership_config.membership();
        let members: BTreeMap<NodeId, String> = membership
            .nodes()
            .map(|(node, member)| (*node, member.name.clone()))
            .collect();
        if let Some(leader) = raft.current_leader
            && raft.current_term > self.term
        {
            self.term = raft.current_term;
            let member = raft.membership_config.membership().get_node(&leader);
            let name = member.map(|member| member.name.as_str());
            tracing::info!(%leader, name, term = self.term, "a leader was elected");
        }
        // The first membership that this node sees is no change.
        if !self.members.is_empty() {
            for (node, name) in only_in(&self.members, &members) {
                tracing::info!(%node, name, "a member was removed");
            }
            for (node, name) in only_in(&members, &self.members) {
                tracing::info!(%node, name, "a member was added");
            }
        }
        self.members = members;
    }

    pub fn log_majority(&mut self, has_majority: bool) {
        if has_majority {
            if let Some(since) = self.without_majority_since.take()
                && std::mem::take(&mut self.is_majority_lost)
            {
                let after_seconds = since.elapsed().as_secs();
                tracing::info!(after_seconds, "this node has regained quorum");
            }
            return;
        }
        let since = self.without_majority_since.get_or_insert_with(Instant::now);
        if !self.is_majority_lost && since.elapsed() >= MAX_TIME_WITHOUT_MAJORITY {
            self.is_majority_lost = true;
            tracing::warn!("this node has no quorum: it cannot serve reads or writes");
        }
    }
}

fn only_in<'a>(
    these: &'a BTreeMap<NodeId, String>,
    others: &BTreeMap<NodeId, String>,
) -> impl Iterator<Item = (&'a NodeId, &'a String)> {
    these.iter().filter(|(node, _)| !others.contains_key(node))
}
