//! Changes locks for clients that have no lease secret. It reads the locks, lets the caller decide on changes, and
//! makes these changes only if the locks are still as they were read.

use std::time::Instant;

use lock_api::{Consistency, LockValue};
use lock_model::{
    Command, ComparedLock, LeaseId, LockChange, LockName, LockTable, Mode, Operation, Origin,
    Owner, Principal, Refusal, Response, SeenHolder,
};
use raft_core::ReadError;
use tokio::time::timeout_at;

use super::{Service, unexpected};
use crate::http::problem::{Failure, refused};

/// A lock as it was read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SeenLock {
    pub lock: LockName,
    /// `None` if nobody holds the lock. If the lock has several holders, this is the first holder.
    pub holder: Option<Holder>,
    /// Nobody holds the lock, but it cannot be granted, because other requests wait for it or it is blocked.
    pub is_unavailable: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Holder {
    pub lease: LeaseId,
    pub seen: SeenHolder,
    pub value: Option<LockValue>,
    /// Milliseconds from the last applied entry until the holder's lease expires; `NEVER_MS` if it never expires.
    pub remaining_ms: u64,
    /// Whether a client needs the lease secret to change this lock.
    pub has_secret: bool,
}

/// The owner and principal of the leases that a change creates.
#[derive(Clone, Debug, Default)]
pub struct Taker {
    pub owner: Owner,
    pub principal: Option<Principal>,
}

/// What the caller of [`Service::change_locks`] makes of the locks that it was shown.
pub struct Decision<T> {
    pub answer: T,
    /// One for each lock.
    pub changes: Vec<Option<LockChange>>,
    /// Whether the decision depends on [`Holder::remaining_ms`].
    pub uses_remaining_time: bool,
}

impl<T> Decision<T> {
    /// A decision that changes nothing.
    pub fn only(answer: T) -> Self {
        Self {
            answer,
            changes: Vec::new(),
            uses_remaining_time: false,
        }
    }
}

impl SeenLock {
    pub fn read(table: &LockTable, name: &LockName) -> Self {
        let holder = table.first_holder(name);
        let is_unavailable = holder.is_none()
            && table.obstacle([(name, Mode::Exclusive)]).is_some()
            && table.lock(name, 1).is_some();
        let holder = holder.map(|holder| Holder {
            lease: holder.lease,
            seen: SeenHolder {
                token: holder.token,
                deadline: holder.deadline,
            },
            remaining_ms: table.clock().ms_until(holder.deadline),
            has_secret: holder.mode != Mode::Exclusive
                || table.origin_of(holder.lease) != Some(Origin::Compared),
            value: holder.value,
        });
        Self {
            lock: name.clone(),
            holder,
            is_unavailable,
        }
    }
}

impl Service {
    /// Waits until this node has applied an entry that was stamped after this call began. Calls that wait together share
    /// one entry.
    async fn advance_clock(&self, deadline: Instant) -> Result<(), ReadError> {
        let called_at = Instant::now();
        let locked = timeout_at(deadline.into(), self.ticked_at.lock()).await;
        let mut ticked_at = locked.map_err(|_| ReadError::NoLeader)?;
        if *ticked_at <= Some(called_at) {
            let began = Instant::now();
            let ticked = self.node.propose(&Operation::Tick.into(), deadline).await;
            ticked.map_err(|_| ReadError::NoLeader)?;
            *ticked_at = Some(began);
        }
        Ok(())
    }

    /// Calls `decide` with the locks that `see` reads, and makes the changes that `decide` returns, one for each lock.
    /// If another client changes a lock first, both are called again. The answer is linearizable.
    ///
    /// `decide` must find its client still there: see `delayed_requests`.
    pub async fn change_locks<Seen: AsRef<[SeenLock]>, T>(
        &self,
        see: impl Fn(&LockTable) -> Seen,
        taker: &Taker,
        deadline: Instant,
        decide: impl Fn(&Seen) -> Decision<T>,
    ) -> Result<T, Failure> {
        // This node's state can be stale. If `decide` changes a lock based on a stale state, the lock table refuses the
        // change. If `decide` only reads some lock, a linearizable read must confirm the state.
        let (mut is_fresh, mut is_clock_fresh) = (false, false);
        loop {
            let (locks, since) = self.read(|table| (see(table), table.moment()));
            let Decision {
                answer,
                changes,
                uses_remaining_time,
            } = decide(&locks);
            if uses_remaining_time && !is_clock_fresh {
                // The last entry can be 400 ms old, and a client would count with this much too much time.
                self.advance_clock(deadline).await?;
                (is_fresh, is_clock_fresh) = (true, true);
                continue;
            }
            let changed = changes.iter().flatten().count();
            if !is_fresh && (changed == 0 || changed < changes.len()) {
                self.wait_for_consistency(Consistency::Linearizable, None, deadline)
                    .await?;
                is_fresh = true;
                continue;
            }
            if changed == 0 {
                return Ok(answer);
            }
            let compared = locks
                .as_ref()
                .iter()
                .zip(changes)
                .map(|(seen, change)| ComparedLock {
                    lock: seen.lock.clone(),
                    holder: seen.holder.as_ref().map(|holder| holder.seen),
                    change,
                });
            let operation = Operation::CompareAndChange {
                owner: taker.owner.clone(),
                locks: compared.collect(),
            };
            let command =
                Command::new(taker.principal.clone(), operation).if_unchanged_since(since);
            let _turn = self.wait_to_propose(&command, deadline).await?;
            let _reserved = self.reserve_memory(&command, deadline).await?;
            let outcome = self.node.propose(&command, deadline).await?.response;
            match outcome.response {
                Response::LocksChanged => return Ok(answer),
                Response::Refused(
                    Refusal::LockDiffers { .. } | Refusal::LockHeld { .. } | Refusal::Outdated,
                ) if Instant::now() < deadline => {
                    // This node has applied the refusal, so it has the state that caused the refusal.
                    is_fresh = true;
                }
                Response::Refused(refusal) => return Err(refused(&refusal, outcome.position)),
                other => return Err(unexpected(&other)),
            }
        }
    }
}
