//! The metrics of this crate: names, units and meanings.
//!
//! The metrics use the [`metrics`](https://docs.rs/metrics) facade. Install a recorder before the first
//! [`Node::open`](crate::Node::open), or nothing is recorded. Events are counted where they happen. One task of each
//! node updates the gauges four times a second. Labels name peers, outcomes and phases, never the contents of a
//! command. Several nodes in one process share one set of metrics.

use std::time::{Duration, Instant};

use ::metrics::{
    Counter, Gauge, Unit, counter, describe_counter, describe_gauge, describe_histogram, gauge,
    histogram,
};

use crate::error::ProposeError;
use crate::types::NodeId;

/// Declares each metric once: kind, constant, name, unit and meaning.
macro_rules! declare {
    ($($describe:ident $constant:ident = $name:literal, $unit:ident: $meaning:literal;)*) => {
        $(#[doc = $meaning]
        pub const $constant: &str = $name;)*

        /// Registers name, unit and meaning of every metric. [`Node::open`](crate::Node::open)
        /// calls it.
        pub fn describe() {
            $($describe!($constant, Unit::$unit, $meaning);)*
        }
    };
}

declare! {
    describe_gauge TERM = "raft_term", Count:
        "The newest term that this node knows.";
    describe_counter LEADER_CHANGES = "raft_leader_changes_total", Count:
        "Leader changes seen by this node; two changes within 250 ms count once.";
    describe_gauge IS_LEADER = "raft_is_leader", Count:
        "1 while this node is the leader and reaches a quorum, else 0.";
    describe_gauge HAS_QUORUM = "raft_has_quorum", Count:
        "1 while this node knows a leader that, as far as it knows, reaches a quorum, else 0.";
    describe_gauge LAST_LOG_INDEX = "raft_last_log_index", Count:
        "The last index in this node's log.";
    describe_gauge COMMITTED_INDEX = "raft_committed_index", Count:
        "The last index that this node knows to be committed.";
    describe_gauge APPLIED_INDEX = "raft_applied_index", Count:
        "The last index that this node has applied.";
    describe_gauge SNAPSHOT_INDEX = "raft_snapshot_index", Count:
        "The last index that this node's newest snapshot covers.";
    describe_gauge PURGED_INDEX = "raft_purged_index", Count:
        "The last index purged from this node's log.";

    describe_gauge VOTERS = "raft_voters", Count:
        "The number of voters, as far as this node knows.";
    describe_gauge SPARE_VOTERS = "raft_spare_voters", Count:
        "On the leader: how many more voters may fail. A voter counts if it is reachable, stores and applies entries, \
         and its disk is healthy. NaN when not leading.";
    describe_gauge COMMIT_STALL_SECONDS = "raft_commit_stall_seconds", Seconds:
        "For how long this node has been the leader with a quorum and with new entries, but has committed nothing.";
    describe_gauge APPLY_STALL_SECONDS = "raft_apply_stall_seconds", Seconds:
        "For how long this node has known of committed entries, but has applied none of them.";
    describe_gauge SMALL_PACKET_LINKS = "raft_small_packet_links", Count:
        "On the leader: members whose network link drops large packets. 0 when not leading.";
    describe_gauge NEEDED_ELECTION_TIMEOUT_SECONDS = "raft_needed_election_timeout_seconds", Seconds:
        "A sufficient election timeout, if a majority's syncs or round trips are too slow for the adaptive timeouts. \
         Otherwise 0.";

    describe_gauge OLDEST_WRITE_SECONDS = "raft_oldest_write_seconds", Seconds:
        "Age of the oldest write or sync of the log or of a snapshot that has not completed; 0 when there is none.";
    describe_histogram LOG_SYNC_SECONDS = "raft_log_sync_seconds", Seconds:
        "Time to write one batch of the log and sync it to disk.";
    describe_histogram LOG_SYNC_ENTRIES = "raft_log_sync_entries", Count:
        "Log entries in one synced batch.";
    describe_histogram LOG_SYNC_BYTES = "raft_log_sync_bytes", Bytes:
        "Bytes in one synced batch of the log.";
    describe_gauge LOG_QUEUE_JOBS = "raft_log_queue_jobs", Count:
        "Writes that wait for the log's writer thread, or that it is doing.";
    describe_gauge LOG_QUEUE_BYTES = "raft_log_queue_bytes", Bytes:
        "Bytes of entries that wait for the log's writer thread, or that it is writing.";
    describe_gauge FREE_SPACE_BYTES = "raft_free_space_bytes", Bytes:
        "Free space of the disk with the data directory, checked every second; absent without a floor.";
    describe_gauge FREE_SPACE_FLOOR_BYTES = "raft_free_space_floor_bytes", Bytes:
        "The free-space floor of this node plus the estimated size of its next snapshot; absent without a floor.";
    describe_histogram APPLY_SECONDS = "raft_apply_seconds", Seconds:
        "Time to apply one entry to the state machine, including the wait for readers.";

    describe_gauge PROPOSER_QUEUE_PROPOSALS = "raft_proposer_queue_proposals", Count:
        "Proposals that wait in the proposer's queue on this node.";
    describe_gauge PENDING_PROPOSALS = "raft_pending_proposals", Count:
        "Proposals of this node whose callers wait for the outcome.";
    describe_gauge IN_FLIGHT_PROPOSALS = "raft_in_flight_proposals", Count:
        "Proposals in flight at this node: its own, and on the leader what others forwarded.";
    describe_gauge IN_FLIGHT_BYTES = "raft_in_flight_bytes", Bytes:
        "Encoded bytes of the proposals in flight at this node.";
    describe_counter PROPOSALS = "raft_proposals_total", Count:
        "Proposals made on this node, by outcome: applied, not_proposed, overloaded, disk_full, unknown, \
         invalid.";
    describe_counter ADMISSION_REFUSALS = "raft_admission_refusals_total", Count:
        "Proposals rejected by this node because too many were in flight, by priority: normal (acquires), high \
         (releases, cancels, revocations), critical (renewals, ticks).";

    describe_gauge SNAPSHOT_DONE_BYTES = "raft_snapshot_done_bytes", Bytes:
        "Bytes done of the snapshot being built, sent (by peer) or received; 0 when there is none.";
    describe_gauge SNAPSHOT_TOTAL_BYTES = "raft_snapshot_total_bytes", Bytes:
        "Size of the snapshot being sent (by peer) or received; 0 when there is none.";
    describe_gauge SNAPSHOT_LAST_SECONDS = "raft_snapshot_last_seconds", Seconds:
        "How long the last snapshot took that was built, sent or received.";
    describe_gauge SNAPSHOT_LAST_BYTES = "raft_snapshot_last_bytes", Bytes:
        "Size of the last snapshot that was built, sent or received.";

    describe_gauge PEER_LAG_ENTRIES = "raft_peer_lag_entries", Count:
        "On the leader: entries of its log that this peer is not known to have. NaN when not leading.";
    describe_gauge PEER_ACKNOWLEDGED_SECONDS = "raft_peer_acknowledged_seconds", Seconds:
        "On the leader: time since this peer acknowledged anything, or since this node became the leader. NaN when \
         not leading.";
    describe_counter ROLLED_BACK_FOLLOWERS = "raft_rolled_back_followers_total", Count:
        "How often this node, as the leader, found that a follower had lost entries that it had stored.";
    describe_gauge DIVERGED_MEMBERS = "raft_diverged_members", Count:
        "Members that have told this node that they stop, because their data has diverged from the cluster's.";
    describe_gauge CERTIFICATE_EXPIRY = "raft_certificate_expiry_timestamp_seconds", Seconds:
        "When this node's peer certificate expires, in Unix time; absent without one.";
    describe_counter CONNECTION_FAILURES = "raft_connection_failures_total", Count:
        "Connections to this peer that could not be made.";
}

/// Records a batch of the log that was written and synced in the time `took`.
#[expect(
    clippy::cast_precision_loss,
    reason = "a histogram's buckets are coarser"
)]
pub(crate) fn record_sync(took: Duration, entries: usize, bytes: usize) {
    histogram!(LOG_SYNC_SECONDS).record(took);
    histogram!(LOG_SYNC_ENTRIES).record(entries as f64);
    histogram!(LOG_SYNC_BYTES).record(bytes as f64);
}

/// Creates the counter of each outcome with the value 0, so that monitoring sees the first event as an increase.
pub(crate) fn register_outcomes() {
    for outcome in [
        "applied",
        "not_proposed",
        "overloaded",
        "disk_full",
        "unknown",
        "invalid",
    ] {
        counter!(PROPOSALS, "outcome" => outcome).increment(0);
    }
}

/// Counts a proposal on the node that made it.
pub(crate) fn count_outcome<T>(result: &Result<T, ProposeError>) {
    let outcome = match result {
        Ok(_) => "applied",
        Err(ProposeError::NotProposed | ProposeError::NotUnderstood { .. }) => "not_proposed",
        Err(ProposeError::Overloaded) => "overloaded",
        Err(ProposeError::DiskFull) => "disk_full",
        Err(ProposeError::Unknown) => "unknown",
        Err(
            ProposeError::TooLarge { .. } | ProposeError::Encoding(_) | ProposeError::Unreadable(_),
        ) => "invalid",
    };
    counter!(PROPOSALS, "outcome" => outcome).increment(1);
}

/// Returns the counters of rejected proposals, in the order of [`Priority`](crate::Priority).
pub(crate) fn refusal_counters() -> [Counter; 3] {
    ["normal", "high", "critical"].map(|name| counter!(ADMISSION_REFUSALS, "priority" => name))
}

pub(crate) fn count_failed_connection(peer: NodeId) {
    counter!(CONNECTION_FAILURES, "peer_id" => peer.to_string()).increment(1);
}

/// Reports the progress of a snapshot that is being built, sent or received. The metrics of the last snapshot change
/// only when [`finish`](Self::finish) is called.
#[derive(Debug)]
pub(crate) struct SnapshotProgress {
    phase: &'static str,
    began: Instant,
    bytes: u64,
    done: Gauge,
    total: Gauge,
}

#[expect(clippy::cast_precision_loss, reason = "exact up to 8 PiB")]
impl SnapshotProgress {
    /// `phase` is a label of the metrics: build, send or receive. `peer` is the receiver of a snapshot that is sent.
    pub fn begin(phase: &'static str, peer: Option<NodeId>, total_bytes: u64) -> Self {
        let mut labels = vec![("phase", phase.to_owned())];
        labels.extend(peer.map(|peer| ("peer_id", peer.to_string())));
        let total = gauge!(SNAPSHOT_TOTAL_BYTES, &labels);
        total.set(total_bytes as f64);
        Self {
            phase,
            began: Instant::now(),
            bytes: 0,
            done: gauge!(SNAPSHOT_DONE_BYTES, &labels),
            total,
        }
    }

    pub fn add(&mut self, bytes: usize) {
        self.bytes += bytes as u64;
        self.done.set(self.bytes as f64);
    }

    pub fn finish(&self) {
        gauge!(SNAPSHOT_LAST_SECONDS, "phase" => self.phase).set(self.began.elapsed());
        gauge!(SNAPSHOT_LAST_BYTES, "phase" => self.phase).set(self.bytes as f64);
    }
}

impl Drop for SnapshotProgress {
    fn drop(&mut self) {
        self.done.set(0.0);
        self.total.set(0.0);
    }
}
