//! Lets nodes without data find their cluster, however its members have changed since their settings were written.
//!
//! The membership is the source. Each member copies the peer addresses in it [beside its data
//! directory](crate::cluster::bootstrap_permission), and each backup has them. A node without data asks the members
//! that it has recorded. If it has lost this record too, it may know nobody who still runs. So after a restore, the
//! first node also *invites* the members of the old cluster, until the new cluster is as large as the old one was, and
//! for at least a day.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::stream::{self, StreamExt};
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;

use super::{BootstrapState, CALL_TIMEOUT};
use crate::cluster::bootstrap_permission::{BootstrapPermission, peers_in_settings};
use crate::config::{Config, Start};
use crate::failure::{StartError, run_blocking};
use crate::network::{Dialer, LogThrottle, Reply, Request};
use crate::types::ClusterId;

const INVITATION_INTERVAL: Duration = Duration::from_millis(500);
/// The cluster may have grown since the backup. Its first nodes may then begin a cluster of their own, for about this long.
const SHORTEST_INVITATION: Duration = Duration::from_secs(24 * 3_600);

/// The nodes that a restored cluster waits for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Awaited {
    /// Where nodes of the old cluster may be, besides the addresses in the settings.
    pub addresses: BTreeSet<String>,
    /// The wait ends when the cluster has this many other members.
    others: usize,
}

impl Awaited {
    /// `remembered` are the members that this node has recorded. If this node was none of the `backup_members`, they
    /// are left alone: the backup may be restored for a rehearsal, while its cluster runs.
    pub fn new(own_address: &str, backup_members: &[String], remembered: BTreeSet<String>) -> Self {
        let mut addresses = remembered;
        if backup_members.iter().any(|member| member == own_address) {
            addresses.extend(backup_members.iter().cloned());
        }
        addresses.remove(own_address);
        Self {
            addresses,
            others: backup_members.len().saturating_sub(1).max(1),
        }
    }
}

impl Config {
    /// Returns the peer addresses of the other members, as this node has recorded them beside its data directory. They
    /// are newer than those in [`Config::start`]. `None` if the node has not been a member with these settings.
    /// Blocking.
    pub fn remembered_peers(&self) -> Option<Vec<String>> {
        let members = BootstrapPermission::read(self).members()?;
        Some(members.into_iter().collect())
    }

    /// Returns the id of the cluster that this node has recorded beside its data directory, as text for a message. If
    /// it is set and the data directory is empty, a disk is probably missing. Blocking.
    pub fn recorded_cluster(&self) -> Option<String> {
        BootstrapPermission::read(self).earlier_cluster
    }
}

impl BootstrapState {
    /// All addresses at which this node may find members. Those in the settings come first. If the settings name none,
    /// those through which this node has asked to join take their place.
    pub fn contacts(&self) -> Vec<String> {
        let given = match peers_in_settings(&self.config) {
            [] => self.joined_via(),
            peers => peers.to_vec(),
        };
        let remembered = self.permission.members().into_iter().flatten();
        let inviter = self.inviter.lock().clone();
        self.other_peers(given.into_iter().chain(remembered).chain(inviter))
    }

    /// The addresses at which this node asks to be added.
    pub fn members_to_join(&self) -> Vec<String> {
        self.other_peers(self.joined_via().into_iter().chain(self.contacts()))
    }

    pub(super) fn joined_via(&self) -> Vec<String> {
        let joined = self.identity().joined;
        joined.map_or(Vec::new(), |joined| joined.via)
    }

    /// The nodes that should join this one, if it has begun its cluster alone.
    pub(super) fn expected_peers(&self) -> Vec<String> {
        let awaited = self.awaited.lock().clone();
        let awaited = awaited.into_iter().flat_map(|awaited| awaited.addresses);
        self.other_peers(
            peers_in_settings(&self.config)
                .iter()
                .cloned()
                .chain(awaited),
        )
    }

    /// Leaves out repetitions and this node's own address, so that all nodes can use the same list.
    pub(super) fn other_peers(&self, addresses: impl IntoIterator<Item = String>) -> Vec<String> {
        let mut seen = BTreeSet::from([self.me.peer_address.clone()]);
        let addresses = addresses.into_iter();
        addresses.filter(|it| seen.insert(it.clone())).collect()
    }

    /// With [`Start::Alone`], only the record prevents a second bootstrap. So it must exist before the first write, which
    /// [`follow_members`](Self::follow_members) does not guarantee.
    pub async fn record_if_alone(self: &Arc<Self>, cluster: ClusterId) -> Result<(), StartError> {
        if self.config.start != Start::Alone {
            return Ok(());
        }
        let state = self.clone();
        run_blocking(move || {
            let others = state.permission.members().unwrap_or_default();
            state.permission.remember(cluster, others);
            Ok(())
        })
        .await
    }

    /// Call this regularly while this node is a member, with the peer addresses of the other members. Records them
    /// outside the data directory. After a restore, invites the nodes that are missing.
    pub async fn follow_members(
        self: &Arc<Self>,
        cluster: ClusterId,
        mut others: BTreeSet<String>,
    ) -> Result<(), StartError> {
        let awaited = self.awaited.lock().clone();
        let keeps_inviting = awaited.is_some() || self.started_at.elapsed() < SHORTEST_INVITATION;
        self.invitations
            .lock()
            .retain(|peer, _| keeps_inviting && !others.contains(peer));
        match awaited {
            Some(awaited) if others.len() < awaited.others => {
                self.invite_missing(cluster, &others);
                // The record must keep these addresses, in case this node starts again.
                others.extend(awaited.addresses);
            }
            Some(_) => {
                *self.awaited.lock() = None;
                let state = self.clone();
                run_blocking(move || Ok(state.directory.lock().forget_backup_members()?)).await?;
            }
            None => {}
        }
        if self.remembered.lock().replace(others.clone()).as_ref() == Some(&others) {
            return Ok(());
        }
        let state = self.clone();
        run_blocking(move || {
            state.permission.remember(cluster, others);
            Ok(())
        })
        .await
    }

    /// Each node is invited by a task of its own, so that addresses that are gone for good delay nothing.
    pub(super) fn invite_missing(&self, cluster: ClusterId, members: &BTreeSet<String>) {
        let mut invitations = self.invitations.lock();
        let expected = self.expected_peers().into_iter();
        for peer in expected.filter(|peer| !members.contains(peer)) {
            invitations.entry(peer.clone()).or_insert_with(|| {
                let invitation = Request::Invite {
                    cluster,
                    peer_address: self.me.peer_address.clone(),
                };
                let inviting = invite(self.dialer.clone(), peer, invitation);
                AbortOnDropHandle::new(tokio::spawn(inviting))
            });
        }
    }

    /// Handles the invitation of the restored node at `peer_address`. This node then asks it like any other contact.
    pub(super) async fn accept_invitation(
        self: &Arc<Self>,
        cluster: ClusterId,
        peer_address: String,
    ) -> Result<(), StartError> {
        let own_cluster = self.agreed.borrow().as_ref().map(|agreed| agreed.cluster);
        match own_cluster {
            None => *self.inviter.lock() = Some(peer_address),
            Some(own) if own == cluster => {}
            // A newcomer starts again to change its cluster, so it must store the address.
            Some(_) if self.is_newcomer() => {
                let stored = self.change_identity(move |identity| {
                    if let Some(joined) = &mut identity.joined
                        && !joined.via.contains(&peer_address)
                    {
                        joined.via.insert(0, peer_address);
                    }
                });
                stored.await?;
            }
            Some(own) => {
                return Err(StartError::Configuration(format!(
                    "it has data of cluster {own}; stop it, and move its data aside"
                )));
            }
        }
        Ok(())
    }
}

/// Repeats the invitation, because the node may start, or be emptied, at any time. Never returns.
async fn invite(dialer: Dialer, peer: String, invitation: Request) {
    let refusals = LogThrottle::default();
    let send = |()| async {
        match dialer.call(&peer, None, &invitation, CALL_TIMEOUT).await {
            Ok(Reply::Failed(why)) => {
                refusals.warn(&format!("{peer} does not join the restored cluster: {why}"));
            }
            Ok(_) => {}
            Err(error) => tracing::debug!(peer, %error, "cannot invite a node"),
        }
    };
    // A call to a machine that is off hangs. The next does not wait for it, because a new node waits only briefly.
    let later = stream::repeat(INVITATION_INTERVAL).then(sleep);
    let times = stream::iter([()]).chain(later);
    times.for_each_concurrent(None, send).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn restored_node_awaits_the_members_of_its_own_cluster_only() {
        let list = |text: &str| {
            text.split_whitespace()
                .map(str::to_owned)
                .collect::<Vec<_>>()
        };
        for (in_backup, remembered, expected, others) in [
            ("a b d", "", "a b", 2),
            ("a b d", "b e", "a b e", 2),
            ("a b c", "a b", "a b", 2),
            ("a b c", "", "", 2),
            ("d", "e", "e", 1),
        ] {
            let awaited = Awaited::new(
                "d",
                &list(in_backup),
                list(remembered).into_iter().collect(),
            );
            let addresses = list(expected).into_iter().collect();
            assert_eq!(awaited, Awaited { addresses, others }, "{in_backup}");
        }
    }
}
