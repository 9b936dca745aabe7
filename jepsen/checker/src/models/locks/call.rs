//! The calls of the lock specification. Holders and locks are interned numbers.

use crate::TimedCall;

/// An action of a holder, or an observation that the holder makes when a request fails.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct LockCall {
    pub holder: u32,
    pub action: Action,
}

pub(super) type TimedLockCall = TimedCall<LockCall>;

/// `deadline_ns` is the earliest time at which the lease may expire. It is 0 in models without leases.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Action {
    /// The holder is granted all of these locks. They are sorted.
    Acquire {
        grants: Vec<Grant>,
        deadline_ns: u64,
    },
    /// An acquire fails, because one of these locks cannot be granted.
    FindHeld(Vec<Grant>),
    /// An acquire fails, because the holder already has one of these locks.
    FindOwn(Vec<Grant>),
    Release(Returned),
    /// A release fails, because the holder lacks one of these locks, or has fewer permits than it gives back.
    FindNotHeld(Returned),
    Renew {
        deadline_ns: u64,
    },
    /// A request fails, because the holder's lease has ended.
    FindEnded,
    Revoke,
    /// The holder's lease expires. This is legal only if `deadline_ns` is still the deadline of the lease.
    Expire {
        deadline_ns: u64,
    },
}

/// One lock of an acquire.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Grant {
    pub lock: u32,
    /// The number of permits requested; `None` for exclusive and shared grants.
    pub permits: Option<u64>,
    /// The number of permits that the lock has.
    pub limit: u64,
    pub shared: bool,
    /// The fencing token in the answer, if it is known.
    pub token: Option<u64>,
}

/// The locks and permits that a release gives back.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Returned {
    /// Each lock, with the fencing token that the holder presents for it.
    pub locks: Vec<(u32, Option<u64>)>,
    /// How many permits the holder gives back; `None` means all of its permits.
    pub permits: Option<u64>,
}
