//! What a client knows about the locks that it has got.

use std::time::{Duration, Instant};

use jepsen_checker::Value;
use jepsen_checker::lock_operation::shortest_life_ns;

use crate::system::{HeldLock, Lease, LockRequest, held_locks, read_count};

/// The TTL of most leases: the shortest that Palisade allows by default, so that leases expire during a run.
pub(super) const TTL_MS: u64 = 2_000;

#[derive(Clone, Debug)]
pub(super) struct Grant {
    pub(super) lease: Lease,
    pub(super) locks: Vec<HeldLock>,
    /// When the request was sent.
    pub(super) asked: Instant,
    pub(super) requested_ttl_ms: u64,
    /// The TTL that the answer names.
    pub(super) ttl_ms: Option<u64>,
}

/// A lock that a client has left to expire.
#[derive(Debug)]
pub(super) struct Abandoned {
    pub(super) lock: String,
    /// `None` if the client does not know which of its leases has the lock.
    pub(super) grant: Option<Grant>,
    /// When the client begins to ask for the lock again.
    pub(super) due: Instant,
}

impl Grant {
    pub(super) fn new(
        lease: Lease,
        locks: &[LockRequest],
        (asked, requested_ttl_ms): (Instant, u64),
        answer: &Value,
    ) -> Self {
        Grant {
            lease,
            locks: held_locks(locks, answer),
            asked,
            requested_ttl_ms,
            ttl_ms: read_count(answer, "ttl_ms"),
        }
    }

    /// Whether a lease with this TTL that was never renewed may have expired by now.
    pub(super) fn may_have_expired(&self, ttl_ms: u64) -> bool {
        self.asked.elapsed() >= Duration::from_nanos(shortest_life_ns(Some(ttl_ms)))
    }
}
