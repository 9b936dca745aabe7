//! Stops a node whose data contradicts the data of the other members. Such a node has *diverged*.
//!
//! Raft assumes that no disk forgets what it has synced. If a disk is restored from a snapshot, a leader can be elected
//! that lacks committed entries. A node that still has these entries would then apply two histories, one after the
//! other. `log_check` finds this when the leader first speaks to the node. `state_check` finds differences of every
//! origin, such as faulty memory, by comparing hashes of the state.
//!
//! A node that has diverged leaves Raft at once, and writes the reason into its data directory, so that it does not
//! start again. It also tells the other members, because they can still show the reason to operators. A node that
//! cannot tell whether it or the leader is wrong stops too, but may start again.
//!
//! A log that differs proves that the data is wrong. A state that differs may also be the fault of the machine's code,
//! so it keeps only the same build from starting.

pub(crate) mod log_check;
mod state_check;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use openraft::async_runtime::watch::WatchReceiver;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use super::bootstrap::BootstrapState;
use super::membership_coordinator::MembershipCoordinator;
use crate::consensus::gauges::set;
use crate::failure::{NodeFailure, StartError, run_blocking};
use crate::metrics::DIVERGED_MEMBERS;
use crate::network::Request;
use crate::status::other_members;
use crate::storage::diverged_builds;
use crate::types::NodeId;

/// The time limit for each thing that a diverged node does before it reports its failure.
const STOP_TIMEOUT: Duration = Duration::from_secs(2);
const GAUGE_INTERVAL: Duration = Duration::from_secs(1);

/// What this node knows about itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Finding {
    None,
    /// The node has diverged, and has not finished stopping.
    Stopping(NodeFailure, Option<Mark>),
    Stopped(NodeFailure),
}

/// What keeps a node from starting again, with the reason.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Mark {
    AllBuilds(String),
    OneBuild(u32, String),
    /// Any build may start, but compares its state first.
    NoBuild(String),
}

pub(crate) struct Divergence {
    coordinator: Arc<MembershipCoordinator>,
    data_directory: PathBuf,
    finding: watch::Sender<Finding>,
    /// The other nodes that have said that they have diverged.
    peers: Mutex<BTreeSet<NodeId>>,
    /// When this node, as the leader, appends the next comparison entry.
    comparison_due: Mutex<Instant>,
}

impl Divergence {
    pub fn new(coordinator: Arc<MembershipCoordinator>, data_directory: PathBuf) -> Self {
        Self {
            coordinator,
            data_directory,
            finding: watch::Sender::new(Finding::None),
            peers: Mutex::default(),
            comparison_due: Mutex::new(Instant::now()),
        }
    }

    pub fn finding(&self) -> Finding {
        self.finding.borrow().clone()
    }

    pub fn is_found(&self) -> bool {
        *self.finding.borrow() != Finding::None
    }

    /// Stops this node for good.
    fn report(&self, why: String) {
        self.begin_to_stop(
            NodeFailure::Diverged(why.clone()),
            Some(Mark::AllBuilds(why)),
        );
    }

    /// Only the first reason counts.
    fn begin_to_stop(&self, failure: NodeFailure, mark: Option<Mark>) {
        self.finding.send_if_modified(|finding| {
            let is_first = *finding == Finding::None;
            if is_first {
                *finding = Finding::Stopping(failure, mark);
            }
            is_first
        });
    }

    /// Notes that `peer` has diverged and stops.
    pub fn note_peer(&self, peer: NodeId) {
        if let Some(member) = self.coordinator.status().member(peer)
            && self.peers.lock().insert(peer)
        {
            tracing::error!(
                %peer,
                name = member.member.name,
                "this member has stopped, because its data has diverged from the cluster's. Acknowledged changes may \
                 be lost. Its log says what to do"
            );
        }
    }

    /// The other members that have diverged since this node started, unless their state has been right since.
    pub fn members(&self) -> Vec<NodeId> {
        let membership = self.coordinator.status().membership;
        let mut peers = self.peers.lock();
        peers.retain(|peer| membership.contains(*peer));
        peers.iter().copied().collect()
    }

    /// Runs for the life of the node.
    pub async fn update_gauge(self: Arc<Self>) {
        loop {
            set(DIVERGED_MEMBERS, self.members().len() as u64);
            tokio::time::sleep(GAUGE_INTERVAL).await;
        }
    }

    /// Waits until this node has diverged, and then stops it.
    pub async fn stop_when_found(self: Arc<Self>, directory: Arc<BootstrapState>) {
        let mut findings = self.finding.subscribe();
        // The sender belongs to `self`, so waiting cannot fail.
        let _ = findings.wait_for(|it| *it != Finding::None).await;
        let Finding::Stopping(failure, mark) = self.finding() else {
            return;
        };
        let telling = async {
            // The members would report that acknowledged changes may be lost.
            if !matches!(failure, NodeFailure::Machine(_)) {
                self.tell_members().await;
            }
        };
        let (_, recorded, ()) = tokio::join!(
            timeout(STOP_TIMEOUT, self.coordinator.raft.shutdown()),
            timeout(STOP_TIMEOUT, self.write_mark(mark, &directory)),
            telling,
        );
        let recorded = match recorded {
            Ok(recorded) => recorded.map_err(|error| error.to_string()),
            Err(elapsed) => Err(elapsed.to_string()),
        };
        if let Err(error) = recorded {
            tracing::error!(
                error,
                "cannot mark the data directory; do not start this node again"
            );
        }
        self.finding.send_replace(Finding::Stopped(failure));
    }

    async fn write_mark(
        &self,
        mark: Option<Mark>,
        directory: &Arc<BootstrapState>,
    ) -> Result<(), StartError> {
        match mark {
            Some(Mark::AllBuilds(why)) => {
                directory
                    .change_identity(|identity| identity.diverged = Some(why))
                    .await
            }
            Some(Mark::OneBuild(code, why)) => self.add_build(Some(code), why).await,
            Some(Mark::NoBuild(why)) => self.add_build(None, why).await,
            None => Ok(()),
        }
    }

    async fn add_build(&self, code: Option<u32>, why: String) -> Result<(), StartError> {
        let path = self.data_directory.clone();
        run_blocking(move || Ok(diverged_builds::add(&path, code, &why)?)).await
    }

    async fn tell_members(&self) {
        let peers = &self.coordinator.router.peers;
        let others = other_members(&self.coordinator.router.metrics.borrow_watched());
        let told = others.into_iter().map(async |member| {
            if let Err(error) = peers
                .call_apart(member, &Request::Diverged, STOP_TIMEOUT)
                .await
            {
                tracing::debug!(%member, %error, "cannot tell this member why this node stops");
            }
        });
        join_all(told).await;
    }
}
