//! Lets a *newcomer* follow its peers into another cluster.
//!
//! A newcomer has asked to join a cluster, but was not added and has stored nothing: no vote, no entry, no snapshot. If
//! that cluster has lost its majority, it never adds the newcomer, and an operator restores a new cluster in its place.
//! A newcomer has promised nothing, so it does not count as a second cluster, and it joins the new one.
//!
//! A node changes its cluster only while it starts, when nobody can write to its log. A running newcomer starts again.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures::future::join_all;

use super::{BootstrapState, joined_bootstrap};
use crate::failure::StartError;
use crate::network::{Acceptor, serve_bootstrap};
use crate::types::ClusterId;

impl BootstrapState {
    /// Call this at the start if the node has stored nothing. If it is a newcomer and its peers have a new cluster,
    /// records this cluster and returns it.
    pub async fn follow_peers(
        self: &Arc<Self>,
        acceptor: &Acceptor,
    ) -> Result<Option<ClusterId>, StartError> {
        // If the node has joined during this start, it has just asked its peers.
        let has_just_joined = self.is_newcomer();
        if has_just_joined
            || self
                .identity()
                .joined
                .is_none_or(|joined| joined.added.is_some())
        {
            return Ok(None);
        }
        self.is_newcomer.store(true, Ordering::SeqCst);
        let found = tokio::select! {
            biased;
            found = self.find_new_cluster() => found,
            // Answer questions meanwhile, so that peers that start at the same time need not wait.
            () = serve_bootstrap(acceptor, &self.dialer, self.clone()) => None,
        };
        let Some(cluster) = found else {
            return Ok(None);
        };
        let via = self.members_to_join();
        self.change_identity(move |identity| {
            if let Some(joined) = &mut identity.joined {
                joined.cluster = cluster;
                joined.via = via;
            }
        })
        .await?;
        self.agreed.send_replace(Some(joined_bootstrap(cluster)));
        tracing::info!(%cluster, "joining the peers' new cluster; their earlier cluster had not added this node");
        Ok(Some(cluster))
    }

    /// If this node is a newcomer, returns the cluster of its peers, unless one of them is still in the cluster that
    /// this node has asked to join.
    pub async fn find_new_cluster(&self) -> Option<ClusterId> {
        if !self.is_newcomer() {
            return None;
        }
        let asked = self.identity().cluster()?;
        let mut clusters = self.clusters_of(&self.contacts()).await;
        if clusters.is_empty() {
            // A restored node that has invited this one may be known only here.
            let mut others = self.joined_via();
            let contacts = self.contacts();
            others.retain(|peer| !contacts.contains(peer));
            clusters = self.clusters_of(&others).await;
        }
        clusters
            .first()
            .copied()
            .filter(|_| !clusters.contains(&asked))
    }

    async fn clusters_of(&self, peers: &[String]) -> Vec<ClusterId> {
        let answers = join_all(peers.iter().map(|peer| self.identity_of(peer))).await;
        let agreed = answers
            .into_iter()
            .flatten()
            .filter_map(|(_, agreed)| agreed);
        agreed.map(|agreed| agreed.cluster).collect()
    }

    pub(super) fn is_newcomer(&self) -> bool {
        self.is_newcomer.load(Ordering::SeqCst)
    }

    /// Notes that the cluster has added this node.
    pub fn mark_added(&self) {
        self.is_newcomer.store(false, Ordering::SeqCst);
        *self.inviter.lock() = None;
    }
}
