//! Keeps commands out of the log until every member understands them.
//!
//! The cluster has a version of commands, which is in the log and in snapshots, and never falls. Before a node proposes
//! a command of a higher version, it asks the leader to raise the cluster's version. The leader does so if every member
//! says that it understands this version, and their states agree. From then on, nobody is asked, so members may be down;
//! and no node of an older build is added.
//!
//! The version rises as late as possible, because until then a member can go back to its older build.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::future::try_join_all;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::raft::ClientWriteResult;
use tokio::sync::{OwnedMutexGuard, oneshot};
use tokio::time::{Instant, sleep, timeout_at};

use super::membership_coordinator::{MembershipCoordinator, RefusedVersion};
use crate::error::ProposeError;
use crate::membership::{MembershipError, MembershipRequest};
use crate::network::{Reply, Request};
use crate::types::{Callback, FIRST_COMMAND_VERSION, Member, NodeId, Proposal, TypeConfig};

/// How long a new cluster tries to begin with the version of its members.
const NEW_CLUSTER_TIMEOUT: Duration = Duration::from_secs(60);
const NEW_CLUSTER_PAUSE: Duration = Duration::from_millis(100);

impl MembershipCoordinator {
    /// The cluster's version, as far as this node has applied the log.
    pub fn command_version(&self) -> u32 {
        self.router.applied.borrow_watched().command_version
    }

    /// Makes sure that a command of `version` may be proposed.
    pub async fn require_version(
        self: &Arc<Self>,
        version: u32,
        deadline: Instant,
    ) -> Result<(), ProposeError> {
        if version <= self.command_version() {
            return Ok(());
        }
        // Each request opens connections. So only one proposal asks at a time, and those that wait share a refusal.
        let began = Instant::now();
        let turn = timeout_at(deadline, self.refused_version.lock()).await;
        let mut refused = turn.map_err(|_| ProposeError::NotProposed)?;
        if let Some(refused) = &*refused
            && refused.version == version
            && refused.at > began
        {
            return Err(refused.error.clone());
        }
        let (node, understood) = match self.raise_version(version, deadline).await {
            Ok(()) => return Ok(()),
            Err(MembershipError::OldBuild {
                node, understood, ..
            }) => (node, understood),
            Err(_) => return Err(ProposeError::NotProposed),
        };
        let member = self.status().membership.members.remove(&node);
        let error = ProposeError::NotUnderstood {
            version,
            member: member.map_or_else(|| node.to_string(), |member| member.name),
            understood,
        };
        *refused = Some(RefusedVersion {
            version,
            at: Instant::now(),
            error: error.clone(),
        });
        Err(error)
    }

    /// Asks the leader to raise the cluster's version to `version`, unless it is that high already.
    pub async fn raise_version(
        self: &Arc<Self>,
        version: u32,
        deadline: Instant,
    ) -> Result<(), MembershipError> {
        if version > self.command_version() {
            let request = MembershipRequest::RaiseCommandVersion { version };
            self.send_to_leader(request, deadline).await?;
        }
        Ok(())
    }

    /// Lets a new cluster begin with the version of its members, which have no older build to go back to.
    pub async fn raise_version_of_new_cluster(self: Arc<Self>) {
        let deadline = Instant::now() + NEW_CLUSTER_TIMEOUT;
        let version = self.machine.command_version();
        while let Err(error) = self.raise_version(version, deadline).await {
            let has_old_member = matches!(
                error,
                MembershipError::OldBuild {
                    understood: Some(_),
                    ..
                }
            );
            if has_old_member || Instant::now() >= deadline {
                tracing::info!(%error, version, "the new cluster starts with an older command version");
                return;
            }
            sleep(NEW_CLUSTER_PAUSE).await;
        }
    }

    /// Raises the cluster's version if every member understands `version`, and all have the same state. Only for the
    /// leader.
    pub(super) async fn raise_version_as_leader(
        self: &Arc<Self>,
        version: u32,
        deadline: Instant,
    ) -> Result<(), MembershipError> {
        let turn = timeout_at(deadline, self.raising_version.clone().lock_owned()).await;
        let turn = turn.map_err(|_| MembershipError::InProgress)?;
        let coordinator = self.clone();
        // This goes on if the caller stops waiting, because a large state takes longer to hash than a proposal may wait.
        let raising = tokio::spawn(async move {
            let _turn = turn;
            // No node may be added until the entry is applied.
            let (term, _changing) = coordinator.confirm(version).await?;
            let is_raised = version <= coordinator.command_version()
                || coordinator.commit_version(version, term).await;
            // The next leader can still commit the entry.
            is_raised.then_some(()).ok_or(MembershipError::Unknown)
        });
        match timeout_at(deadline, raising).await {
            Ok(Ok(raised)) => raised,
            Ok(Err(_)) | Err(_) => Err(MembershipError::Unknown),
        }
    }

    /// Checks that all members are ready for `version`. Returns this leader's term, and the lock for changes of the members.
    async fn confirm(&self, version: u32) -> Result<(u64, OwnedMutexGuard<()>), MembershipError> {
        let mut confirmed = BTreeSet::new();
        loop {
            // The lock is free while members are asked. Otherwise a dead member could keep itself from being removed.
            let changing = self.changing.clone().lock_owned().await;
            let term = self.leading_term()?;
            let mut members = self.status().membership.members;
            members.retain(|node, _| !confirmed.contains(node));
            if members.is_empty() || version <= self.command_version() {
                return Ok((term, changing));
            }
            drop(changing);
            let asked = members
                .iter()
                .map(|(node, member)| self.check_understands(*node, member, version));
            try_join_all(asked).await?;
            self.comparisons.check_all_agree().await?;
            confirmed.extend(members.into_keys());
        }
    }

    /// Commits the entry that raises the version, but only in `term`: another leader may have added members.
    async fn commit_version(&self, version: u32, term: u64) -> bool {
        tracing::info!(version, "increasing the command version");
        let (done, outcome) = oneshot::channel();
        let callback = Callback {
            traced: Vec::new(),
            call: Box::new(move |result: ClientWriteResult<TypeConfig>| {
                // The receiver waits below, unless the runtime ends.
                let _ = done.send(result.is_ok());
            }),
        };
        let write = self.raft.write(Proposal::command_version(version));
        write.with_leader(term).responder(callback).await.is_ok() && outcome.await == Ok(true)
    }

    /// Checks that a node which wants to be added understands the cluster's commands. Only for the leader.
    pub(super) async fn check_new_member(
        &self,
        node: NodeId,
        member: &Member,
    ) -> Result<(), MembershipError> {
        match self.command_version() {
            FIRST_COMMAND_VERSION => Ok(()),
            needed => self.check_understands(node, member, needed).await,
        }
    }

    async fn check_understands(
        &self,
        node: NodeId,
        member: &Member,
        needed: u32,
    ) -> Result<(), MembershipError> {
        let understood = if node == self.identity.node {
            Some(self.machine.command_version())
        } else {
            let (address, request) = (&member.peer_address, Request::CommandVersion);
            let reply = self.dialer.call(
                address,
                Some(node),
                &request,
                self.dialer.timing.for_member(node).version_timeout,
            );
            match reply.await {
                Ok(Reply::CommandVersion(version)) => Some(version),
                Ok(_) | Err(_) => None,
            }
        };
        if understood < Some(needed) {
            return Err(MembershipError::OldBuild {
                node,
                needed,
                understood,
            });
        }
        Ok(())
    }
}
