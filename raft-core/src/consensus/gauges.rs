//! Updates the gauges of a node four times a second.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use ::metrics::{Counter, counter, gauge};
use openraft::Instant as _;
use openraft::async_runtime::watch::WatchReceiver;
use tokio::time::{Instant, MissedTickBehavior, interval};

use super::announcements::Announcements;
use super::proposal_router::ProposalRouter;
use crate::metrics as names;
use crate::status::ClusterView;
use crate::storage::log::Backlog;
use crate::types::NodeId;

const INTERVAL: Duration = Duration::from_millis(250);

/// The name and the id of a peer, which are labels of its metrics.
type Peer = (String, NodeId);

#[derive(Default)]
struct PreviousUpdate {
    leader: Option<NodeId>,
    peers: BTreeSet<Peer>,
    leading_since: Option<Instant>,
}

#[expect(clippy::cast_precision_loss, reason = "exact below 2^53")]
pub(crate) fn set(name: &'static str, value: u64) {
    gauge!(name).set(value as f64);
}

/// Runs for the life of the node.
pub(crate) async fn update_gauges(
    router: Arc<ProposalRouter>,
    backlog: Arc<Backlog>,
    view: impl Fn() -> ClusterView,
) {
    let leader_changes = counter!(names::LEADER_CHANGES);
    let mut previous = PreviousUpdate::default();
    let mut announcements = Announcements::default();
    let mut ticks = interval(INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        previous.update(&router, &backlog, &leader_changes);
        announcements.log_changes(&router.metrics.borrow_watched());
        let view = view();
        let (has_quorum, leader) = (view.has_quorum(), view.status.progress.leader);
        set(
            names::IS_LEADER,
            u64::from(leader == Some(view.status.node)),
        );
        set(names::HAS_QUORUM, u64::from(has_quorum));
        announcements.log_majority(has_quorum);
    }
}

impl PreviousUpdate {
    fn update(&mut self, router: &ProposalRouter, backlog: &Backlog, leader_changes: &Counter) {
        // The queues of this node.
        let in_flight = router.admission.in_flight();
        set(names::IN_FLIGHT_PROPOSALS, in_flight.proposals as u64);
        set(names::IN_FLIGHT_BYTES, in_flight.bytes as u64);
        set(names::PENDING_PROPOSALS, router.pending.len() as u64);
        let waiting = router.queue.max_capacity() - router.queue.capacity();
        set(names::PROPOSER_QUEUE_PROPOSALS, waiting as u64);
        set(names::LOG_QUEUE_JOBS, backlog.jobs() as u64);
        set(names::LOG_QUEUE_BYTES, backlog.bytes() as u64);

        // The Raft state and the log indexes of this node.
        let raft = router.metrics.borrow_watched();
        set(names::TERM, raft.current_term);
        set(names::LAST_LOG_INDEX, raft.last_log_index.unwrap_or(0));
        for (name, log_id) in [
            (names::COMMITTED_INDEX, raft.local_committed),
            (names::APPLIED_INDEX, raft.last_applied),
            (names::SNAPSHOT_INDEX, raft.snapshot),
            (names::PURGED_INDEX, raft.purged),
        ] {
            set(name, log_id.map_or(0, |log_id| log_id.index));
        }

        // Count changes of the leader. The first leader that this node sees does not count.
        if raft.current_leader.is_some() && raft.current_leader != self.leader {
            if self.leader.is_some() {
                leader_changes.increment(1);
            }
            self.leader = raft.current_leader;
        }

        // On the leader: how far each peer lags, and when it last answered.
        let leading_since = self.leading_since.unwrap_or_else(Instant::now);
        self.leading_since = raft.state.is_leader().then_some(leading_since);
        let mut peers = BTreeSet::new();
        for (&id, &matched) in raft.replication.iter().flatten() {
            if id == raft.id {
                continue;
            }
            let member = raft.membership_config.membership().get_node(&id);
            let peer = (member.map_or("", |member| &member.name).to_owned(), id);
            let last = raft.last_log_index.map_or(0, |last| last + 1);
            let lag = last.saturating_sub(matched.map_or(0, |matched| matched.index + 1));
            let acknowledged = raft
                .heartbeat
                .as_ref()
                .and_then(|heartbeat| *heartbeat.get(&id)?)
                .map_or_else(|| leading_since.elapsed(), |at| at.elapsed());
            #[expect(clippy::cast_precision_loss, reason = "exact below 2^53")]
            set_peer(&peer, lag as f64, acknowledged.as_secs_f64());
            peers.insert(peer);
        }
        // This node knows nothing about these peers now, because they are gone or it is no longer the leader.
        for gone in self.peers.difference(&peers) {
            set_peer(gone, f64::NAN, f64::NAN);
        }
        self.peers = peers;
    }
}

fn set_peer((name, id): &Peer, lag_entries: f64, acknowledged_seconds: f64) {
    let labels = [("peer", name.clone()), ("peer_id", id.to_string())];
    gauge!(names::PEER_LAG_ENTRIES, &labels).set(lag_entries);
    gauge!(names::PEER_ACKNOWLEDGED_SECONDS, &labels).set(acknowledged_seconds);
}
