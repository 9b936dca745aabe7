//! Changes locks for clients that have no lease secret. It reads the locks, lets the caller decide on changes, and
//! makes these changes only if the locks are still as they were read.

use std::time::Instant;

use lock_api::{Consistency, LockValue};
use lock_model::{
    Command, ComparedLock, LeaseId, LockChange, LockName, LockTable, Mode, Origin, Owner,
    Principal, Refusal, Response, SeenHolder,
};

use super::{Service, unexpected};
use crate::problem::{Failure, refused};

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
    /// Milliseconds until the holder's lease expires; `NEVER_MS` if the lease never expires.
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

impl SeenLock {
    fn read(table: &LockTable, name: &LockName) -> Self {
        let view = table.lock(name, 1);
        let is_unavailable = view.as_ref().is_some_and(|view| view.holders.is_empty())
            && table.obstacle([(name, Mode::Exclusive)]).is_some();
        let holder = view.and_then(|view| view.holders.into_iter().next());
        let holder = holder.map(|holder| Holder {
            lease: holder.lease,
            seen: SeenHolder {
                token: holder.token,
                deadline: holder.deadline,
            },
            remaining_ms: table.clock().ms_until(holder.deadline),
            has_secret: holder.mode != Mode::Exclusive
                || table
                    .lease(holder.lease)
                    .is_none_or(|lease| lease.origin != Origin::Compared),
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
    /// Calls `decide` with the locks in `names`, and makes the changes that `decide` returns, one for each lock. If
    /// another client changes a lock first, `decide` is called again. The answer is linearizable.
    pub async fn change_locks<T>(
        &self,
        names: &[LockName],
        taker: &Taker,
        deadline: Instant,
        decide: impl Fn(&[SeenLock]) -> (T, Vec<Option<LockChange>>),
    ) -> Result<T, Failure> {
        // This node's state can be stale. If `decide` changes a lock based on a stale state, the lock table refuses the
        // change. If `decide` changes nothing, a linearizable read must confirm the state.
        let mut is_fresh = false;
        loop {
            let see = |table: &LockTable| {
                let seen = names.iter().map(|name| SeenLock::read(table, name));
                seen.collect::<Vec<SeenLock>>()
            };
            let locks = self.read(see);
            let (answer, changes) = decide(&locks);
            if changes.iter().all(Option::is_none) {
                if is_fresh {
                    return Ok(answer);
                }
                self.wait_for_consistency(Consistency::Linearizable, None, deadline)
                    .await?;
                is_fresh = true;
                continue;
            }
            let compared = locks.into_iter().zip(changes);
            let compared = compared.map(|(seen, change)| ComparedLock {
                lock: seen.lock,
                holder: seen.holder.map(|holder| holder.seen),
                change,
            });
            let command = Command::CompareAndChange {
                principal: taker.principal.clone(),
                owner: taker.owner.clone(),
                locks: compared.collect(),
            };
            let outcome = self.node.propose(&command, deadline).await?.response;
            match outcome.response {
                Response::LocksChanged => return Ok(answer),
                Response::Refused(Refusal::LockDiffers { .. } | Refusal::LockHeld { .. })
                    if Instant::now() < deadline =>
                {
                    // This node has applied the refusal, so it has the state that caused the refusal.
                    is_fresh = true;
                }
                Response::Refused(refusal) => return Err(refused(&refusal, outcome.position)),
                other => return Err(unexpected(&other)),
            }
        }
    }
}
