//! The sequential specification of locks: which grants, releases and renewals are legal, and the state after
//! them.

use std::collections::BTreeMap;

use itertools::Itertools;
use rustc_hash::FxHashSet;

use super::call::{Action, Grant, LockCall, Returned};
use super::refusal::{LockHolder, LockName, Refusal, WrongToken};
use crate::models::intern::{Interner, abbreviate};
use crate::{Specification, Value};

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct LockTable {
    /// The current holds. The key is `(lock, holder)`.
    held: BTreeMap<(u32, u32), Held>,
    /// For each lock: the smallest fencing token that its next grant may have.
    next_tokens: BTreeMap<u32, u64>,
    leases: BTreeMap<u32, LeaseState>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Held {
    shared: bool,
    permits: Option<u64>,
    token: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum LeaseState {
    /// Live, with this deadline in nanoseconds.
    Live(u64),
    Ended,
}

impl LockTable {
    fn holders(&self, lock: u32) -> impl Iterator<Item = (u32, Held)> {
        let held = self.held.range((lock, 0)..=(lock, u32::MAX));
        held.map(|((_, holder), held)| (*holder, *held))
    }

    fn next_token(&self, lock: u32) -> u64 {
        self.next_tokens.get(&lock).copied().unwrap_or(0)
    }

    fn set_token(&mut self, lock: u32, token: Option<u64>) {
        let held = self.held.range_mut((lock, 0)..=(lock, u32::MAX));
        held.for_each(|(_, held)| held.token = token);
    }

    fn has_ended(&self, lease: u32) -> bool {
        self.leases.get(&lease) == Some(&LeaseState::Ended)
    }

    /// Sets the deadline of a lease. A renewal never makes the deadline earlier.
    fn renew(&mut self, holder: u32, deadline_ns: u64) {
        let latest = match self.leases.get(&holder) {
            Some(LeaseState::Live(before)) => deadline_ns.max(*before),
            _ => deadline_ns,
        };
        self.leases.insert(holder, LeaseState::Live(latest));
    }

    /// Returns the state after the lease `holder` has ended.
    fn remove_lease(&self, holder: u32) -> Self {
        let mut after = self.clone();
        after.held.retain(|(_, of), _| *of != holder);
        after.leases.insert(holder, LeaseState::Ended);
        after
    }
}

#[derive(Clone, Debug)]
pub struct LockSpecification {
    /// Whether a holder may acquire a lock that it already holds.
    pub(super) repeatable: bool,
    pub(super) fenced: bool,
    pub(super) leased: bool,
    /// Leases that acquire only once and are never revoked. The state forgets such a lease when it holds no lock.
    pub(super) single_use: FxHashSet<u32>,
    /// Leases that are renewed at least once. When such a lease expires, the state must remember that it has ended.
    pub(super) renewed: FxHashSet<u32>,
    pub(super) locks: Interner<Value>,
    pub(super) holders: Interner<LockHolder>,
}

impl LockSpecification {
    fn lock(&self, lock: u32) -> LockName<'_> {
        LockName(self.locks.value(lock))
    }

    fn holder(&self, holder: u32) -> &LockHolder {
        self.holders.value(holder)
    }

    /// Explains why a lock cannot be granted; `None` if the lock can be granted.
    fn obstacle(&self, table: &LockTable, holder: u32, grant: &Grant) -> Option<String> {
        let others = || table.holders(grant.lock);
        if !self.repeatable
            && let Some(held) = table.held.get(&(grant.lock, holder))
        {
            let token = with_token(held.token);
            return Some(format!("{} holds it already{token}", self.holder(holder)));
        }
        let fits = match grant.permits {
            None if grant.shared => others().all(|(_, held)| held.shared),
            None => others().next().is_none(),
            Some(permits) => {
                let taken: u64 = others().filter_map(|(_, held)| held.permits).sum();
                others().all(|(_, held)| held.permits.is_some())
                    && taken.saturating_add(permits) <= grant.limit
            }
        };
        if fits {
            return None;
        }
        let holds = |(other, held): (u32, Held)| {
            let mode = match held.permits {
                Some(permits) => format!(" {permits} of {} permits", grant.limit),
                None if held.shared => " a share".into(),
                None => String::new(),
            };
            let token = with_token(held.token);
            format!("{} holds{mode}{token}", self.holder(other))
        };
        Some(others().map(holds).join(", "))
    }

    /// Checks the fencing token of a grant. Returns it, and the smallest fencing token that the next grant may have.
    fn token(
        &self,
        table: &LockTable,
        grant: &Grant,
    ) -> Result<(Option<u64>, u64), WrongToken<'_>> {
        let next = table.next_token(grant.lock);
        let sharers = || table.holders(grant.lock).filter(|(_, held)| held.shared);
        let names = || sharers().map(|(sharer, _)| self.holder(sharer)).collect();
        let joined = sharers()
            .map(|(_, held)| held.token)
            .reduce(Option::or)
            .filter(|_| grant.shared);
        match (joined, grant.token) {
            // The grant joins no sharers: it is the first shared grant, or it is not shared.
            (None, None) => Ok((None, next.saturating_add(1))),
            (None, Some(token)) if token >= next => Ok((Some(token), token.saturating_add(1))),
            (None, Some(token)) => Err(WrongToken::NotAbove {
                token,
                last: next - 1,
            }),
            // A further sharer gets the same fencing token as the earlier sharers.
            (Some(shared), None) => Ok((shared, next)),
            (Some(None), Some(token)) if token.saturating_add(1) >= next => {
                Ok((Some(token), token.saturating_add(1)))
            }
            (Some(Some(shared)), Some(token)) if token == shared => Ok((Some(token), next)),
            (Some(Some(shared)), Some(token)) => Err(WrongToken::NotShared {
                token,
                shared,
                sharers: names(),
            }),
            (Some(None), Some(token)) => Err(WrongToken::Below {
                token,
                last: next - 1,
                sharers: names(),
            }),
        }
    }

    fn acquire(
        &self,
        table: &LockTable,
        holder: u32,
        grants: &[Grant],
        deadline_ns: u64,
    ) -> Result<LockTable, Refusal<'_>> {
        self.check_not_ended(table, holder)?;
        let mut after = table.clone();
        for grant in grants {
            let lock = self.lock(grant.lock);
            if let Some(obstacle) = self.obstacle(table, holder, grant) {
                return Err(Refusal::Taken { lock, obstacle });
            }
            let mut token = None;
            if self.fenced {
                let next;
                (token, next) = self
                    .token(table, grant)
                    .map_err(|wrong| Refusal::GrantedToken { lock, wrong })?;
                after.next_tokens.insert(grant.lock, next);
            }
            if grant.shared {
                // All sharers have the same fencing token, including sharers whose answer is unknown.
                after.set_token(grant.lock, token);
            }
            let key = (grant.lock, holder);
            let held = match after.held.get(&key) {
                // The holder adds permits. It now has several fencing tokens, so the state stores none.
                Some(had) => Held {
                    permits: had.permits.zip(grant.permits).map(|(had, more)| had + more),
                    token: None,
                    ..*had
                },
                None => Held {
                    shared: grant.shared,
                    permits: grant.permits,
                    token,
                },
            };
            after.held.insert(key, held);
        }
        if self.leased {
            after.renew(holder, deadline_ns);
        }
        Ok(after)
    }

    fn release(
        &self,
        table: &LockTable,
        holder: u32,
        (lock, token): (u32, Option<u64>),
        permits: Option<u64>,
    ) -> Result<LockTable, Refusal<'_>> {
        let not_held = || Refusal::NotHeld {
            holder: self.holder(holder),
            lock: self.lock(lock),
        };
        let held = *table.held.get(&(lock, holder)).ok_or_else(not_held)?;
        let mut after = table.clone();
        let next = table.next_token(lock);
        match (held.token, token) {
            (Some(granted), Some(presented)) if granted != presented => {
                return Err(Refusal::OtherToken {
                    holder: self.holder(holder),
                    lock: self.lock(lock),
                    granted,
                });
            }
            (None, Some(presented)) if held.permits.is_none() => {
                // The grant's answer was lost. The release reveals the fencing token, which is the newest of this lock.
                if presented.saturating_add(1) < next {
                    return Err(Refusal::OldToken {
                        holder: self.holder(holder),
                        lock: self.lock(lock),
                        lowest: next - 1,
                        presented,
                    });
                }
                after.next_tokens.insert(lock, presented.saturating_add(1));
                after.set_token(lock, Some(presented));
            }
            _ => {}
        }
        match (held.permits, permits) {
            (Some(had), Some(back)) if back < had => {
                let permits = Some(had - back);
                after.held.insert((lock, holder), Held { permits, ..held });
            }
            (Some(had), Some(back)) if back > had => {
                let holder = self.holder(holder);
                return Err(Refusal::TooManyPermits { holder, had, back });
            }
            _ => drop(after.held.remove(&(lock, holder))),
        }
        Ok(after)
    }

    fn check_not_ended(&self, table: &LockTable, holder: u32) -> Result<(), Refusal<'_>> {
        if table.has_ended(holder) {
            Err(Refusal::Ended(self.holder(holder)))
        } else {
            Ok(())
        }
    }

    fn release_all(
        &self,
        table: &LockTable,
        holder: u32,
        returned: &Returned,
    ) -> Result<LockTable, Refusal<'_>> {
        returned
            .locks
            .iter()
            .try_fold(table.clone(), |after, lock| {
                self.release(&after, holder, *lock, returned.permits)
            })
    }

    fn forget_if_single_use(&self, mut table: LockTable, holder: u32) -> LockTable {
        let holds = |table: &LockTable| table.held.keys().any(|(_, of)| *of == holder);
        if self.single_use.contains(&holder) && !holds(&table) {
            table.leases.remove(&holder);
        }
        table
    }

    fn apply(&self, table: &LockTable, call: &LockCall) -> Result<LockTable, Refusal<'_>> {
        let holder = call.holder;
        let name = self.holder(holder);
        match &call.action {
            Action::Acquire {
                grants,
                deadline_ns,
            } => return self.acquire(table, holder, grants, *deadline_ns),
            Action::Release(returned) => {
                let after = self.release_all(table, holder, returned)?;
                return Ok(self.forget_if_single_use(after, holder));
            }
            Action::FindHeld(grants) => {
                let is_free = |grant: &Grant| self.obstacle(table, holder, grant).is_none();
                if grants.iter().all(is_free) {
                    return Err(Refusal::AllFree);
                }
            }
            Action::FindOwn(grants) => {
                let has = |grant: &Grant| table.held.contains_key(&(grant.lock, holder));
                if !grants.iter().any(has) {
                    return Err(Refusal::HoldsNothing(name));
                }
            }
            Action::FindNotHeld(Returned { locks, permits }) => {
                let holds = |&lock| self.release(table, holder, lock, *permits).is_ok();
                if locks.iter().all(holds) {
                    return Err(Refusal::HoldsAll(name));
                }
            }
            // A lease without locks may have ended, although the state does not show it.
            Action::FindEnded => {
                if table.held.keys().any(|(_, of)| *of == holder) {
                    return Err(Refusal::Lives(name));
                }
            }
            Action::Renew { deadline_ns } => {
                self.check_not_ended(table, holder)?;
                let mut after = table.clone();
                after.renew(holder, *deadline_ns);
                return Ok(after);
            }
            Action::Expire { deadline_ns } => {
                self.check_not_ended(table, holder)?;
                match table.leases.get(&holder) {
                    None => return Err(Refusal::NotBegun(name)),
                    Some(state) if *state != LeaseState::Live(*deadline_ns) => {
                        return Err(Refusal::Renewed(name));
                    }
                    Some(_) => {
                        let after = table.remove_lease(holder);
                        let is_renewed = self.renewed.contains(&holder);
                        return Ok(if is_renewed {
                            after
                        } else {
                            self.forget_if_single_use(after, holder)
                        });
                    }
                }
            }
            Action::Revoke => return Ok(table.remove_lease(holder)),
        }
        Ok(table.clone())
    }
}

fn describe_mode(permits: Option<u64>, shared: bool) -> String {
    match permits {
        Some(permits) => format!(" ({permits} permits)"),
        None if shared => " (shared)".into(),
        None => String::new(),
    }
}

fn with_token(token: Option<u64>) -> String {
    token.map_or_else(String::new, |token| format!(" with token {token}"))
}

impl Specification for LockSpecification {
    type Call = LockCall;
    type State = LockTable;

    fn initial(&mut self) -> LockTable {
        LockTable::default()
    }

    fn step(&mut self, state: &LockTable, call: &LockCall) -> Option<LockTable> {
        self.apply(state, call).ok()
    }

    fn is_read_only(&self, call: &LockCall) -> bool {
        matches!(
            call.action,
            Action::FindHeld(_) | Action::FindOwn(_) | Action::FindNotHeld(_) | Action::FindEnded
        )
    }

    /// Fencing tokens only rise, and a lease that ended never comes back.
    fn can_become_legal(&mut self, state: &LockTable, call: &LockCall) -> bool {
        let is_past = |grant: &Grant| {
            let next = state.next_token(grant.lock);
            let past = |token: u64| token < next && !(grant.shared && token + 1 == next);
            self.fenced && grant.token.is_some_and(past)
        };
        let lives = !state.has_ended(call.holder);
        match &call.action {
            Action::Acquire { grants, .. } => lives && !grants.iter().any(is_past),
            Action::Renew { .. } => lives,
            _ => true,
        }
    }

    fn state_bytes(&self, state: &LockTable) -> usize {
        size_of::<LockTable>()
            + state.held.len() * size_of::<((u32, u32), Held)>()
            + state.next_tokens.len() * size_of::<(u32, u64)>()
            + state.leases.len() * size_of::<(u32, LeaseState)>()
    }

    fn describe_state(&self, state: &LockTable) -> String {
        if state.held.is_empty() {
            return "nobody holds anything".into();
        }
        let describe = |((lock, holder), held): (&(u32, u32), &Held)| {
            let (holder, lock) = (self.holder(*holder), self.lock(*lock));
            let mode = describe_mode(held.permits, held.shared);
            format!("{holder} holds {lock}{mode}{}", with_token(held.token))
        };
        let held = state.held.iter().map(describe).join(", ");
        abbreviate(&held)
    }

    fn describe_call(&self, call: &LockCall) -> String {
        let requested = |grants: &[Grant]| {
            let describe = |grant: &Grant| {
                let mode = describe_mode(grant.permits, grant.shared);
                format!("{}{mode}{}", self.lock(grant.lock), with_token(grant.token))
            };
            grants.iter().map(describe).join(" and ")
        };
        let presented = |returned: &Returned| {
            let lock = |(lock, token): &(u32, Option<u64>)| {
                format!("{}{}", self.lock(*lock), with_token(*token))
            };
            returned.locks.iter().map(lock).join(" and ")
        };
        let what = match &call.action {
            Action::Acquire { grants, .. } => format!("acquires {}", requested(grants)),
            Action::FindHeld(grants) => format!("fails to acquire {}: held", requested(grants)),
            Action::FindOwn(grants) => {
                format!("fails to acquire {}: already its own", requested(grants))
            }
            Action::Release(returned) => format!("releases {}", presented(returned)),
            Action::FindNotHeld(returned) => {
                format!("fails to release {}: not held", presented(returned))
            }
            Action::Renew { .. } => "is renewed".into(),
            Action::FindEnded => "fails: the lease has expired or was revoked".into(),
            Action::Revoke => "is revoked".into(),
            Action::Expire { .. } => "expires".into(),
        };
        format!("{} {what}", self.holder(call.holder))
    }

    fn refusal(&self, state: &LockTable, call: &LockCall) -> String {
        self.apply(state, call).err().map_or_else(
            || "nothing is against it".into(),
            |refusal| refusal.to_string(),
        )
    }
}
