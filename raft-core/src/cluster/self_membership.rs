//! Keeps this node's own membership up to date: asks the leader to add and promote the node, updates the node's
//! addresses, and notices when the node is removed.
//!
//! The leader decides about each request. Repeating a request is harmless.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use openraft::async_runtime::watch::WatchReceiver;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::bootstrap::BootstrapState;
use super::membership_coordinator::{MembershipCoordinator, ask_for_memberships};
use crate::failure::{NodeFailure, StartError};
use crate::membership::{
    Membership, MembershipChange, MembershipError, MembershipRequest, MembershipVersion,
};
use crate::network::LogThrottle;
use crate::storage::identity::Joined;
use crate::types::Member;

/// How often the task checks whether there is something to request.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The same interval while the node is joining.
const JOINING_CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// How long a removed node waits for its disk before it reports the removal.
const MARK_TIMEOUT: Duration = Duration::from_millis(250);
/// How often the only member of a new cluster checks that its peers are not in a different cluster.
const SECOND_CLUSTER_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum State {
    /// Not added yet.
    Joining,
    Member,
    /// The node cannot join, for this reason. Asking again would not help.
    Refused(String),
    /// The cluster does not add the node. Asking again would not help.
    Rejected(MembershipError),
    /// The node was not added, and its peers now have a new cluster. It must start again to join that one.
    ClusterReplaced,
    /// The node must stop, for this reason: it was removed, or it has found a second cluster.
    Removed(NodeFailure),
}

pub(crate) struct SelfMembership {
    coordinator: Arc<MembershipCoordinator>,
    bootstrap: Arc<BootstrapState>,
    /// The name and addresses that the membership should have.
    member: Member,
    pub state: watch::Sender<State>,
    /// The newest membership that included this node.
    last_member_at: Option<MembershipVersion>,
    problems: LogThrottle,
    /// Whether the membership has had this node's configured addresses at some time since the start. If they differ
    /// later, an operator has changed them, and this node does not change them back.
    addresses_known: bool,
    /// When this node, as the only member, last checked for a second cluster.
    second_cluster_checked_at: Instant,
}

impl SelfMembership {
    pub fn new(
        coordinator: Arc<MembershipCoordinator>,
        bootstrap: Arc<BootstrapState>,
        member: Member,
    ) -> Self {
        let (state, last_member_at) = match bootstrap.identity().joined {
            // An initial member belongs to the cluster from the beginning.
            None => (State::Member, Some(MembershipVersion { term: 0, index: 0 })),
            Some(joined) if joined.added.is_some() => (State::Member, joined.added),
            Some(_) => (State::Joining, None),
        };
        Self {
            coordinator,
            bootstrap,
            member,
            state: watch::Sender::new(state),
            last_member_at,
            problems: LogThrottle::default(),
            addresses_known: false,
            second_cluster_checked_at: Instant::now(),
        }
    }

    pub async fn run(mut self) {
        loop {
            let known = self.facts_to_record();
            let pause = match self.take_next_step().await {
                Ok(pause) => pause,
                Err(error) => {
                    self.problems.warn(&error.to_string());
                    CHECK_INTERVAL
                }
            };
            if matches!(
                *self.state.borrow(),
                State::Refused(_) | State::Rejected(_) | State::ClusterReplaced | State::Removed(_)
            ) {
                return;
            }
            tokio::select! {
                biased;
                // A new cluster and new members are recorded at once, because this node may be stopped right after.
                () = self.wait_for_new_facts(&known) => {}
                () = sleep(pause) => {}
            }
        }
    }

    /// The peer addresses of the other members, with those that are just being added or removed.
    fn other_addresses(&self) -> BTreeSet<String> {
        let metrics = self.coordinator.raft.server_metrics();
        let metrics = metrics.borrow_watched();
        [
            &metrics.membership_config,
            &metrics.committed_membership_config,
        ]
        .into_iter()
        .flat_map(|stored| stored.membership().nodes())
        .filter(|(node, _)| **node != self.coordinator.identity.node)
        .map(|(_, member)| member.peer_address.clone())
        .collect()
    }

    /// Whether this node is known to be a member, and the addresses of the others.
    fn facts_to_record(&self) -> (bool, BTreeSet<String>) {
        let committed = self.coordinator.committed_membership();
        let is_member = committed.contains(self.coordinator.identity.node);
        (is_member, self.other_addresses())
    }

    async fn wait_for_new_facts(&self, known: &(bool, BTreeSet<String>)) {
        let mut metrics = self.coordinator.raft.server_metrics();
        while self.facts_to_record() == *known {
            if WatchReceiver::changed(&mut metrics).await.is_err() {
                // Raft has stopped.
                return std::future::pending().await;
            }
        }
    }

    /// Makes the request that is needed now, if any. Returns how long to wait before the next step.
    async fn take_next_step(&mut self) -> Result<Duration, StartError> {
        let me = self.coordinator.identity.node;
        // An uncommitted membership may be lost if its leader fails, so only the committed membership counts.
        let committed = self.coordinator.committed_membership();
        if committed.contains(me) {
            self.bootstrap.mark_added();
            self.last_member_at = self.last_member_at.max(committed.version);
            let (cluster, others) = (self.coordinator.identity.cluster, self.other_addresses());
            self.write_or_leave(self.bootstrap.follow_members(cluster, others))
                .await?;
            let is_joining = *self.state.borrow() == State::Joining;
            if is_joining {
                self.state.send_replace(State::Member);
            }
        } else if self.last_member_at.is_none() {
            return self.ask_to_be_added().await;
        }
        if committed.members.len() == 1
            && self.second_cluster_checked_at.elapsed() > SECOND_CLUSTER_INTERVAL
        {
            if let Some(found) = self.bootstrap.find_second_cluster().await {
                self.state
                    .send_replace(State::Removed(NodeFailure::SecondCluster(found)));
                return Ok(CHECK_INTERVAL);
            }
            self.second_cluster_checked_at = Instant::now();
        }
        let membership = self.coordinator.status().membership;
        if let Some(version) = self.find_removal(&membership).await {
            self.leave(version).await;
            return Ok(CHECK_INTERVAL);
        }
        let Some(known) = membership.members.get(&me) else {
            // This node was added, but the entry that says so has not arrived yet.
            return Ok(JOINING_CHECK_INTERVAL);
        };
        if *known == self.member {
            self.addresses_known = true;
        }
        if !self.addresses_known {
            let update = MembershipChange::Update {
                node: me,
                member: self.member.clone(),
            };
            match self.request_change(update).await {
                Ok(_) => {
                    self.addresses_known = true;
                    tracing::info!(member = %self.member, "the membership has this node's new addresses")
                }
                Err(error) => self.problems.warn(&format!(
                    "the membership still lists this node as {known}, not as {}: {error}",
                    self.member
                )),
            }
        }
        self.ask_to_promote(&membership).await
    }

    async fn ask_to_be_added(&mut self) -> Result<Duration, StartError> {
        // Stop if a disk was mounted meanwhile: the node must restart to use that disk.
        if let Err(error) = self.bootstrap.check_directory().await {
            self.state.send_replace(State::Refused(error.to_string()));
            return Ok(CHECK_INTERVAL);
        }
        let change = MembershipChange::AddLearner {
            node: self.coordinator.identity.node,
            member: self.member.clone(),
        };
        match self.ask_initial_contacts(change).await {
            Ok(membership) => {
                self.bootstrap.mark_added();
                self.last_member_at = membership.version;
                self.record_progress(move |joined| joined.added = membership.version)
                    .await?;
                tracing::info!("added as a learner; receiving the log");
                return Ok(JOINING_CHECK_INTERVAL);
            }
            Err(
                error @ (MembershipError::Duplicate { .. }
                | MembershipError::Invalid { .. }
                | MembershipError::OldBuild {
                    understood: Some(_),
                    ..
                }),
            ) => {
                self.state.send_replace(State::Rejected(error));
            }
            Err(_) if self.bootstrap.find_new_cluster().await.is_some() => {
                self.state.send_replace(State::ClusterReplaced);
            }
            Err(error) => self.problems.warn(&format!("waiting to be added: {error}")),
        }
        Ok(CHECK_INTERVAL)
    }

    /// Asks the leader to make this node a voter, unless the node is configured to stay a learner.
    async fn ask_to_promote(&mut self, membership: &Membership) -> Result<Duration, StartError> {
        let me = self.coordinator.identity.node;
        match self.bootstrap.identity().joined {
            Some(joined) if !joined.learner && !joined.promoted => {}
            _ => return Ok(CHECK_INTERVAL),
        }
        if !membership.is_voter(me) || membership.is_joint() {
            let promoted = self.request_change(MembershipChange::Promote { node: me });
            match promoted.await {
                Ok(_) => {}
                // The log is still arriving, or another change is in progress.
                Err(MembershipError::Lagging { .. } | MembershipError::InProgress) => {
                    return Ok(JOINING_CHECK_INTERVAL);
                }
                Err(error) => {
                    self.problems
                        .warn(&format!("waiting for promotion to voter: {error}"));
                    return Ok(CHECK_INTERVAL);
                }
            }
        }
        // The entry with the promotion may still be lost.
        if !self.coordinator.committed_membership().is_voter(me) {
            return Ok(JOINING_CHECK_INTERVAL);
        }
        self.record_progress(|joined| joined.promoted = true)
            .await?;
        tracing::info!("this node has a vote");
        Ok(CHECK_INTERVAL)
    }

    async fn record_progress(
        &self,
        change: impl FnOnce(&mut Joined) + Send + 'static,
    ) -> Result<(), StartError> {
        let recorded = self.bootstrap.change_identity(|identity| {
            if let Some(joined) = &mut identity.joined {
                change(joined);
            }
        });
        self.write_or_leave(recorded).await
    }

    async fn request_change(
        &self,
        change: MembershipChange,
    ) -> Result<Membership, MembershipError> {
        let deadline = Instant::now() + self.coordinator.timing().own_change_timeout;
        let asked = self.coordinator.request_change(change, None, deadline);
        asked.await
    }

    /// Sends a change to the nodes that this node knows of. It has no membership yet.
    async fn ask_initial_contacts(
        &self,
        change: MembershipChange,
    ) -> Result<Membership, MembershipError> {
        let what = MembershipRequest::Change {
            change,
            expected: None,
        };
        let mut outcome = MembershipError::NoLeader;
        for address in self.bootstrap.members_to_join() {
            let deadline = Instant::now() + self.coordinator.timing().own_change_timeout;
            let asked = self
                .coordinator
                .call(None, &address, what.clone(), deadline, true);
            match asked.await.membership() {
                Err(MembershipError::NoLeader) => {}
                Err(MembershipError::Unknown) => outcome = MembershipError::Unknown,
                done => return done,
            }
        }
        Err(outcome)
    }

    fn initial_contacts(&self) -> Vec<String> {
        let joined = self.bootstrap.identity().joined;
        joined.map_or(Vec::new(), |joined| joined.via)
    }

    /// Returns the version of a committed membership from which this node was removed. Checks this node's log, and asks
    /// other members if the leader is silent. Memberships older than `last_member_at` are ignored.
    async fn find_removal(&self, membership: &Membership) -> Option<MembershipVersion> {
        let me = self.coordinator.identity.node;
        let removal_in = |theirs: &Membership| {
            let version = theirs.version.filter(|_| !theirs.contains(me))?;
            (Some(version) > self.last_member_at).then_some(version)
        };
        if let Some(version) = removal_in(&self.coordinator.committed_membership()) {
            return Some(version);
        }
        // Heartbeats wait for no disk, so slow disks are no reason to ask later.
        let timing = self.coordinator.timing();
        if self.leads_quorum()
            || self.coordinator.liveness.leader_silent_for() < timing.heartbeat_timeout
        {
            return None;
        }
        // An initial member can be removed before its first entry arrives.
        let given = match membership.version {
            Some(_) => self.initial_contacts(),
            None => self.bootstrap.members_to_join(),
        };
        let asked = membership
            .members
            .iter()
            .filter(|(node, _)| **node != me)
            .map(|(node, member)| (Some(*node), member.peer_address.clone()))
            .chain(given.into_iter().map(|address| (None, address)));
        let limit = timing.removal_check_timeout;
        // One answer is enough, so a silent member does not delay it.
        let mut answers: FuturesUnordered<_> = asked
            .map(|member| ask_for_memberships(&self.coordinator.dialer, [member], limit))
            .collect();
        while let Some(answer) = answers.next().await {
            if let Some(version) = answer.iter().find_map(|(_, theirs)| removal_in(theirs)) {
                return Some(version);
            }
        }
        None
    }

    /// openraft's role is not enough: while the disk hangs, a deposed leader keeps it.
    fn leads_quorum(&self) -> bool {
        self.coordinator.leader() == Some(self.coordinator.identity.node)
    }

    /// Waits for a write, which can hang. If this node is removed meanwhile, it leaves, and this never returns.
    async fn write_or_leave<T>(&self, write: impl Future<Output = T>) -> T {
        tokio::select! {
            biased;
            written = write => written,
            version = self.wait_for_removal() => {
                self.leave(version).await;
                std::future::pending().await
            }
        }
    }

    async fn wait_for_removal(&self) -> MembershipVersion {
        loop {
            sleep(CHECK_INTERVAL).await;
            let membership = self.coordinator.status().membership;
            if let Some(version) = self.find_removal(&membership).await {
                return version;
            }
        }
    }

    /// Steps down, marks the data directory, and reports the removal.
    async fn leave(&self, version: MembershipVersion) {
        if self.leads_quorum() {
            self.coordinator.step_down_after_removal().await;
        }
        // A node is often removed because of its disk. Without the mark, it learns of its removal again at its next start.
        let marked = self
            .bootstrap
            .change_identity(|identity| identity.removed = true);
        // A slow write goes on, and the node's stop waits for it.
        if let Ok(Err(error)) = timeout(MARK_TIMEOUT, marked).await {
            tracing::warn!(%error, "cannot mark the data directory as that of a removed node");
        }
        let why = NodeFailure::Removed {
            cluster: self.coordinator.identity.cluster,
            version,
        };
        self.state.send_replace(State::Removed(why));
    }
}
