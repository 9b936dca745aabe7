//! Spans: who held a lock or waited for it, and since when. They are derived from the state and are no part of it, so a
//! node can keep a record of the past.

use std::ops::Bound::{Included, Unbounded};

use serde::{Deserialize, Serialize};

use crate::command::Needs;
use crate::state::{Hold, Lease, Lock, LockTable, Wait};
use crate::{
    Acquire, FencingToken, LeaseEnd, LeaseId, LockName, LockRequest, Mode, Owner, Position,
    Principal, Timestamp, WaitEnd,
};

/// The time during which a lease holds one lock, or waits for it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Span {
    pub lock: LockName,
    pub mode: Mode,
    pub lease: LeaseId,
    pub owner: Owner,
    pub principal: Option<Principal>,
    pub queued_position: Position,
    pub began: Timestamp,
    /// `None` for a wait.
    pub hold: Option<SpanOfHold>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SpanOfHold {
    pub token: FencingToken,
    /// The lease's TTL, and when it last began. `None` if the lease never expires.
    pub renewal: Option<(u64, Timestamp)>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EndedSpan {
    pub span: Span,
    pub end: SpanEnd,
    pub ended: Timestamp,
    /// The position of the event or the refusal that ended the span.
    pub position: Position,
}

/// The encoding is a disk format: variants are append-only.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum SpanEnd {
    Released,
    Expired,
    Forced,
    Cancelled,
    Granted,
    TimedOut,
    /// The lock was not free, and the request did not wait.
    Refused,
    RunOver,
}

impl SpanEnd {
    /// Whether the lease ended without its owner's consent.
    pub fn is_loss(self) -> bool {
        matches!(self, Self::Expired | Self::Forced)
    }

    /// `None` if the owner has ended the lease.
    pub(crate) fn of_loss(how: LeaseEnd) -> Option<Self> {
        match how {
            LeaseEnd::Expired => Some(Self::Expired),
            LeaseEnd::Forced | LeaseEnd::RevokedById | LeaseEnd::Restored => Some(Self::Forced),
            LeaseEnd::Revoked | LeaseEnd::Unused | LeaseEnd::CancelledBefore => None,
        }
    }

    /// `None` if the grant of another lock has ended the span.
    pub(crate) fn of_wait(reason: WaitEnd) -> Option<Self> {
        match reason {
            WaitEnd::TimedOut => Some(Self::TimedOut),
            WaitEnd::Cancelled => Some(Self::Cancelled),
            WaitEnd::LeaseEnded { how } => Self::of_loss(how).or(Some(Self::Cancelled)),
            WaitEnd::RunOver(_) => Some(Self::RunOver),
            WaitEnd::GotOtherLock => None,
        }
    }
}

impl Span {
    pub(crate) fn of_hold(id: LeaseId, lease: &Lease, hold: &Hold) -> Self {
        let renewed = Timestamp(lease.deadline.0.saturating_sub(lease.ttl_ms));
        Self {
            lock: hold.lock.clone(),
            mode: hold.mode,
            lease: id,
            owner: lease.owner.clone(),
            principal: lease.principal.clone(),
            queued_position: hold.queued_position,
            began: hold.granted_at,
            hold: Some(SpanOfHold {
                token: hold.token,
                renewal: (lease.deadline < Timestamp::NEVER).then_some((lease.ttl_ms, renewed)),
            }),
        }
    }

    /// `None` if an older build has queued the request, and recorded no time.
    pub(crate) fn of_wait(
        lease: &Lease,
        wait: &Wait,
        queued_position: Position,
        request: &LockRequest,
    ) -> Option<Self> {
        Some(Self {
            lock: request.lock.clone(),
            mode: request.mode,
            lease: wait.lease,
            owner: lease.owner.clone(),
            principal: lease.principal.clone(),
            queued_position,
            began: wait.additions.queued_at?,
            hold: None,
        })
    }
}

impl LockTable {
    /// The spans that have not ended, of the locks whose names begin with `prefix`, sorted by lock. A request for one
    /// of several locks has a span only for the first.
    pub fn open_spans<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = Span> + 'a {
        self.locks
            .range::<_, str>((Included(prefix), Unbounded))
            .take_while(move |(name, _)| name.as_str().starts_with(prefix))
            .flat_map(|(name, lock)| self.open_spans_of(name, lock))
    }

    fn open_spans_of<'a>(
        &'a self,
        name: &'a LockName,
        lock: &'a Lock,
    ) -> impl Iterator<Item = Span> + 'a {
        let holds = lock.holders().filter_map(move |id| {
            let lease = self.leases.get(&id)?;
            Some(Span::of_hold(id, lease, lease.hold(name)?))
        });
        let places = self.waiters_of(lock).flat_map(|waiters| waiters.iter());
        let waits = places.filter_map(move |place| {
            let wait = self.waits.get(&place)?;
            let request = match wait.needs {
                Needs::All => wait.request_for(name),
                Needs::One => wait.locks.first().filter(|first| first.lock == *name),
            };
            Span::of_wait(self.leases.get(&wait.lease)?, wait, place, request?)
        });
        holds.chain(waits)
    }

    /// The span of a request that was refused at `position`, because `lock` was not free.
    pub(crate) fn span_of_refusal(
        &self,
        acquire: &Acquire,
        principal: Option<&Principal>,
        lock: &LockName,
        position: Position,
    ) -> Option<Span> {
        let lease = self.leases.get(&acquire.lease);
        Some(Span {
            lock: lock.clone(),
            mode: acquire.locks.iter().find(|it| it.lock == *lock)?.mode,
            lease: acquire.lease,
            owner: lease.map_or(&acquire.owner, |it| &it.owner).clone(),
            principal: principal.cloned(),
            queued_position: position,
            began: self.clock,
            hold: None,
        })
    }
}
