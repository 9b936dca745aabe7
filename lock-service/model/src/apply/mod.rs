//! The transition function: how an entry changes the state. It never fails or panics, but it may refuse a command.
//!
//! An entry has four steps: it ends overdue items (`expiry`), grants locks to waiters (`grant`), runs the command
//! (`acquire`, `deliveries`, `release`, `lease`, `compare`, `jobs`, `outdated`, `admin`), and grants to waiters again.

mod acquire;
mod admin;
mod compare;
mod deliveries;
mod expiry;
mod grant;
mod jobs;
mod lease;
mod outdated;
mod release;
mod tokens;

pub use self::acquire::WAIT_WITHOUT_CLIENT_MS;

use std::collections::BTreeSet;

use crate::decided_requests::{Decided, RequestEnd};
use crate::recent_changes::Subject;
use crate::state::{
    Delay, DelayReason, Hold, LastGrant, Lease, LockTable, Origin, Tombstone, Wait,
};
use crate::waiters::PoolId;
use crate::{
    Command, EndedSpan, Entry, EntryOutcome, Event, EventKind, HoldEnd, LeaseEnd, LeaseId,
    LockName, Operation, Position, Principal, Refusal, ReleasedBy, Response, Span, SpanEnd,
    Timestamp, WaitEnd,
};

/// An entry may have `expiry_cap` expiries, and as many grants.
const POSITIONS_PER_EXPIRY_CAP: u64 = 2;

impl LockTable {
    /// Applies one command of the log.
    ///
    /// The same commands in the same order give the same state and the same outcomes on every node. If an entry has
    /// several commands, call this for each command, with the same index. Log indexes start at 1. A command whose index
    /// is smaller than the last index is [refused](Refusal::EntryOutOfOrder) and has no effect.
    pub fn apply(&mut self, at: Entry, command: &Command) -> EntryOutcome {
        self.apply_and_report(at, command, &mut Vec::new())
    }

    /// Like [`Self::apply`], and appends the holds and waits that end to `ended`.
    pub fn apply_and_report(
        &mut self,
        at: Entry,
        command: &Command,
        ended: &mut Vec<EndedSpan>,
    ) -> EntryOutcome {
        let last = self.last_position;
        if at.index < last.index.max(1) {
            let refusal = Refusal::EntryOutOfOrder {
                index: at.index,
                last: last.index,
            };
            let response = Response::Refused(refusal);
            return EntryOutcome {
                position: last,
                response,
                events: Vec::new(),
                more_due: self.is_anything_overdue(),
            };
        }
        self.clock = self.clock.max(at.now);
        self.leave_version_1(command);
        self.advance_fencing_counter(command);
        self.set_wall_clock(command);
        self.recent_changes.forget_old(self.clock);
        self.expire_old_runs();
        let continues_entry = at.index == last.index;
        let mut transition = Transition::new(self, at.index, command.principal.clone(), ended);
        transition.end_overdue(command, !continues_entry);
        transition.grant_waiters();
        let position = transition.next_position();
        let response = transition
            .check(command)
            .and_then(|()| transition.run(&command.operation, position))
            .inspect(|response| transition.record_changes(&command.operation, response))
            .unwrap_or_else(Response::Refused);
        transition.report_refusal(command, &response, position);
        transition.grant_waiters();
        let outcome = transition.finish(position, response);
        self.correct_version_1(&command.operation, &outcome.response);
        outcome
    }
}

/// The working state while one command is applied.
struct Transition<'a> {
    table: &'a mut LockTable,
    next_position: Position,
    last_position: Position,
    events: Vec<Event>,
    ended: &'a mut Vec<EndedSpan>,
    /// The leases and tombstones that the command creates count against this principal's quota.
    principal: Option<Principal>,
    /// Locks whose first waiter may now be grantable, because a holder, a waiter or a delay has gone. The list is not
    /// sorted, and may contain a lock more than once.
    changed_queues: Vec<LockName>,
    /// The pools whose locks are all in `changed_queues`.
    changed_pools: BTreeSet<PoolId>,
    /// Whether the entry had no room for the overdue items that the command uses.
    meets_overdue_items: bool,
}

impl<'a> Transition<'a> {
    fn new(
        table: &'a mut LockTable,
        index: u64,
        principal: Option<Principal>,
        ended: &'a mut Vec<EndedSpan>,
    ) -> Self {
        let last = table.last_position;
        let ordinal = if last.index == index {
            last.ordinal.saturating_add(1)
        } else {
            0
        };
        let first = Position { index, ordinal };
        Self {
            table,
            next_position: first,
            last_position: first,
            events: Vec::new(),
            ended,
            principal,
            changed_queues: Vec::new(),
            changed_pools: BTreeSet::new(),
            meets_overdue_items: false,
        }
    }

    /// For how many more responses and events the entry has room. `None` if there is no limit.
    fn room_in_entry(&self) -> Option<u64> {
        self.room_up_to(POSITIONS_PER_EXPIRY_CAP)
    }

    /// Grants of one lock have twice the room, so that they need not wait until many large grants are over.
    fn has_room_for_grant(&self, locks: usize) -> bool {
        let factor = if locks == 1 { 2 } else { 1 };
        self.room_up_to(factor * POSITIONS_PER_EXPIRY_CAP) != Some(0)
    }

    fn room_up_to(&self, expiry_caps: u64) -> Option<u64> {
        let positions = self.table.settings.expiry_cap * expiry_caps;
        let room = positions.saturating_sub(self.next_position.ordinal.into());
        self.table.rules().limits_work_of_entries().then_some(room)
    }

    fn next_position(&mut self) -> Position {
        self.last_position = self.next_position;
        self.next_position.ordinal = self.next_position.ordinal.saturating_add(1);
        self.last_position
    }

    fn event(&mut self, kind: EventKind) {
        let position = self.next_position();
        self.events.push(Event { position, kind });
    }

    fn report(&mut self, span: Option<Span>, end: SpanEnd, position: Position) {
        self.ended.extend(span.map(|span| EndedSpan {
            span,
            end,
            ended: self.table.clock,
            position,
        }));
    }

    fn report_refusal(&mut self, command: &Command, response: &Response, position: Position) {
        if let Operation::Acquire(acquire) = &command.operation
            && let Response::Refused(Refusal::LockHeld { lock, .. }) = response
        {
            let principal = command.principal.as_ref();
            let span = self
                .table
                .span_of_refusal(acquire, principal, lock, position);
            self.report(span, SpanEnd::Refused, position);
        }
    }

    /// Stores the new events in the table, removes the oldest events beyond `events_max`, and returns the outcome.
    fn finish(self, position: Position, response: Response) -> EntryOutcome {
        let (table, events) = (self.table, self.events);
        table.last_position = self.last_position;
        let events_max = usize::try_from(table.settings.events_max).unwrap_or(usize::MAX);
        table.events.extend(events.iter().cloned());
        while table.events.len() > events_max
            && let Some(oldest) = table.events.pop_front()
        {
            table.forgotten_events = oldest.position;
        }
        EntryOutcome {
            position,
            response,
            events,
            more_due: table.is_anything_overdue(),
        }
    }

    /// Refuses a command that the cluster does not have yet, or whose conditions are not met. The order of the checks
    /// decides the refusal, so it must not change.
    fn check(&self, command: &Command) -> Result<(), Refusal> {
        let (conditions, operation) = (command.conditions, &command.operation);
        if matches!(operation, Operation::Bootstrap { .. }) {
            return Ok(());
        }
        self.table.check_version(conditions.needed_version())?;
        if conditions.must_be_repeat && !self.is_repeat(operation) {
            return Err(Refusal::NotRepeated);
        }
        if let Some(since) = conditions.unchanged_since {
            self.check_not_outdated(operation, since)?;
        }
        self.table.check_version(command.version_of_operation())
    }

    fn run(&mut self, operation: &Operation, position: Position) -> Result<Response, Refusal> {
        use Operation::*;

        match operation {
            OpenLease {
                lease,
                ttl_ms,
                owner,
                metadata,
            } => self.open_lease(*lease, *ttl_ms, owner, metadata),
            Renew { leases } => Ok(self.renew(leases, position)),
            Revoke { lease } => self.revoke(*lease),
            Acquire(acquire) => self.acquire(acquire, position),
            Release { lease, tokens } => self.release(*lease, tokens),
            Cancel { lease, request } => self.cancel(*lease, request),
            Update {
                lease,
                token,
                value,
            } => self.update(*lease, *token, value),
            ReportDeliveries { deliveries, state } => {
                Ok(self.report_deliveries(deliveries, *state))
            }
            CompareAndChange { owner, locks } => self.compare_and_change(owner, locks, position),

            Finish {
                lock,
                lease,
                token,
                report,
                ..
            } => self.finish_job(lock, *lease, *token, report),
            Note {
                lock,
                lease,
                token,
                note,
            } => self.set_note(lock, *lease, *token, note),
            Retire { lock } => Ok(self.retire(lock)),
            SetTimeZone { lock, zone } => Ok(self.set_time_zone(lock, zone)),
            Forget { lock, run } => self.forget(lock, run.as_ref()),
            ForgetAll { locks } => Ok(self.forget_all(locks)),

            ForceRelease {
                lock,
                token,
                lease,
                release_immediately,
            } => self.force_release(lock, *token, *lease, *release_immediately),
            RevokeById {
                lease,
                release_immediately,
            } => self.revoke_by_id(*lease, *release_immediately),
            EndDelay { lock } => self.end_delay(lock),
            EndRestoreHold => Ok(self.end_restore_hold()),
            ChangeSettings { settings } => self.change_settings(settings),
            ChangeQuota(change) => Ok(self.change_quota(*change)),
            ChangeAccessToken { change, terms } => {
                self.change_access_token(change, terms.as_deref())
            }
            RaiseModelVersion { model_version } => self.raise_model_version(*model_version),

            Bootstrap {
                cluster_id,
                token_floor,
                settings,
                model_version,
            } => self.bootstrap(*cluster_id, *token_floor, settings, *model_version),
            Restore {
                cluster_id,
                token_floor,
                hold_ms,
            } => self.restore(*cluster_id, *token_floor, *hold_ms),
            SetTokenLead { lead } => Ok(self.set_token_lead(*lead)),
            SetRestoreDate { unix_ms } => Ok(self.set_restore_date(*unix_ms)),
            // These three have had their effects before the first step.
            Tick => Ok(Response::Ticked),
            SetWallClock { .. } => Ok(Response::DateSet),
            AdvanceFencingCounter { .. } => Ok(Response::TokensRaised),
        }
    }

    /// Stores a finished request in its lease. If the lease then has too many such requests, the oldest moves out.
    fn remember_request(&mut self, id: LeaseId, decided: Decided) {
        let decided_max = self.table.settings.decided_max;
        if let Some(lease) = self.table.lease_mut(id) {
            let bytes_before = lease.changing_bytes();
            let dropped = lease.decided.push(decided, decided_max);
            let (principal, bytes) = (lease.principal.clone(), lease.changing_bytes());
            self.table
                .memory
                .resize(principal.as_ref(), bytes_before, bytes);
            self.table.keep_answers(id, dropped);
        }
    }

    /// Notes that the request has left its queues, or has come back to them.
    fn note_changed_queues(&mut self, wait: &Wait) {
        if wait.pool.is_none_or(|id| self.changed_pools.insert(id)) {
            let locks = wait.locks.iter().map(|request| request.lock.clone());
            self.changed_queues.extend(locks);
        }
    }

    /// Ends a wait without a grant.
    fn end_wait(&mut self, queued_position: Position, reason: WaitEnd) {
        self.end_wait_of(None, queued_position, reason);
    }

    /// `ended` is the request's lease, if that has left the table.
    fn end_wait_of(&mut self, ended: Option<&Lease>, queued_position: Position, reason: WaitEnd) {
        let Some(wait) = self.table.take_wait(queued_position) else {
            return;
        };
        let refusal = match reason {
            WaitEnd::TimedOut => Some(Refusal::WaitTimedOut),
            WaitEnd::Cancelled => Some(Refusal::Cancelled),
            WaitEnd::RunOver(last) => Some(Refusal::RunOver(last)),
            // If the lease has ended, its tombstone remembers the request.
            WaitEnd::LeaseEnded { .. } | WaitEnd::GotOtherLock => None,
        };
        let (lease, request) = (wait.lease, wait.request);
        self.note_changed_queues(&wait);
        self.announce_end(ended, &wait, queued_position, reason);
        if let Some(refusal) = refusal {
            let decided = Decided {
                request,
                body: Some(wait.body),
                end: RequestEnd::Refused(Box::new(refusal)),
            };
            self.remember_request(lease, decided);
            self.end_lease_if_unused(lease);
        }
    }

    fn announce_end(
        &mut self,
        ended: Option<&Lease>,
        wait: &Wait,
        queued_position: Position,
        reason: WaitEnd,
    ) {
        for locked in wait.needs.announced(&wait.locks) {
            self.event(EventKind::WaitEnded {
                lock: locked.lock.clone(),
                lease: wait.lease,
                request: wait.request,
                queued_position,
                reason,
            });
            if let Some(end) = SpanEnd::of_wait(reason) {
                let lease = ended.or_else(|| self.table.leases.get(&wait.lease).map(AsRef::as_ref));
                let span = lease.and_then(|it| Span::of_wait(it, wait, queued_position, locked));
                self.report(span, end, self.last_position);
            }
        }
    }

    /// Ends a lease with all its holds and waits, and leaves a tombstone. Returns when all its locks can be acquired.
    /// If an administrator ends the lease, its locks stay blocked until the lease would have expired. They are not
    /// blocked if `release_immediately` is set, or, before model version 13, if the lease never expires.
    fn end_lease(&mut self, id: LeaseId, how: LeaseEnd, release_immediately: bool) -> Timestamp {
        let mut all_free_at = self.table.clock;
        let Some(lease) = self.table.take_lease(id) else {
            return all_free_at;
        };
        let release_immediately = release_immediately || lease.deadline == Timestamp::NEVER;
        for hold in &lease.holds {
            let free_at = self.lose_lock(id, &lease, hold, how, release_immediately);
            all_free_at = all_free_at.max(free_at);
            let end = SpanEnd::of_loss(how).unwrap_or(SpanEnd::Released);
            self.report(
                Some(Span::of_hold(id, &lease, hold)),
                end,
                self.last_position,
            );
            self.record_end(&hold.lock, HoldEnd::LeaseEnded(how));
        }
        for waiting in &lease.waits {
            let reason = WaitEnd::LeaseEnded { how };
            self.end_wait_of(Some(&lease), waiting.queued_position, reason);
        }
        let is_refused = |decided: &&Decided| matches!(decided.end, RequestEnd::Refused(_));
        let last_refused = lease.decided.iter().rev().find(is_refused).cloned();
        // The tombstone must last until the holder's next renewal, which tells the holder who ended its lease.
        let min_ttl_ms = match how {
            LeaseEnd::Forced | LeaseEnd::RevokedById => {
                lease.ttl_ms.min(self.table.settings.ttl_max_ms)
            }
            _ => 0,
        };
        let (last_grant, principal) = (lease.last_grant, lease.principal);
        self.leave_tombstone(id, how, last_grant, last_refused, principal, min_ttl_ms);
        all_free_at
    }

    /// Takes a lock from a lease that has ended, and blocks the lock if needed. Returns when the lock can be acquired.
    fn lose_lock(
        &mut self,
        id: LeaseId,
        lease: &Lease,
        hold: &Hold,
        how: LeaseEnd,
        release_immediately: bool,
    ) -> Timestamp {
        let lock = &hold.lock;
        if self.table.unlink_holder(id, lock, hold.mode) {
            self.changed_queues.push(lock.clone());
        }
        let reason = match how {
            LeaseEnd::Expired => Some(DelayReason::LockDelay),
            LeaseEnd::Forced | LeaseEnd::RevokedById if release_immediately => {
                self.end_minimum_hold(lock);
                None
            }
            LeaseEnd::Forced | LeaseEnd::RevokedById => Some(DelayReason::HeldBack),
            LeaseEnd::Restored if self.table.is_protected(lease) => Some(DelayReason::HeldBack),
            _ => None,
        };
        let minimum_hold_until = self.table.minimum_hold_until(lock).unwrap_or_default();
        let mut free_at = minimum_hold_until.max(self.table.clock);
        if let Some(reason) = reason {
            let until = lease.deadline.plus_ms(hold.lock_delay_ms);
            let (delay, principal) = (Delay { until, reason }, lease.principal.as_ref());
            self.table
                .delay_lock(lock, hold.mode.limit(), delay, principal);
            self.table.remember_old_delay(hold.token, until);
            if !self.table.is_past(until) {
                self.record_change(Subject::Delay(lock.clone()));
            }
            free_at = free_at.max(until);
        }
        let (lock, lease, token) = (lock.clone(), id, hold.token);
        self.event(match how {
            LeaseEnd::Expired => EventKind::Expired { lock, lease, token },
            LeaseEnd::Forced | LeaseEnd::RevokedById | LeaseEnd::Restored => EventKind::Forced {
                lock,
                lease,
                token,
                how,
                held_back_until: free_at,
            },
            LeaseEnd::Revoked | LeaseEnd::Unused | LeaseEnd::CancelledBefore => {
                EventKind::Released {
                    lock,
                    lease,
                    token,
                    by: ReleasedBy::Revoke,
                }
            }
        });
        free_at
    }

    fn end_minimum_hold(&mut self, lock: &LockName) {
        if self.table.minimum_hold_until(lock).is_some() {
            self.table.end_delay(lock);
            self.changed_queues.push(lock.clone());
        }
    }

    /// Ends a lease that neither holds a lock nor waits for one, unless `OpenLease` created the lease.
    fn end_lease_if_unused(&mut self, id: LeaseId) {
        let is_unused = self.table.leases.get(&id).is_some_and(|lease| {
            lease.origin != Origin::Explicit && lease.holds.is_empty() && lease.waits.is_empty()
        });
        if is_unused {
            self.end_lease(id, LeaseEnd::Unused, true);
        }
    }

    /// Creates the tombstone of an ended lease. It lasts for the setting `tombstone_ttl_ms`, but at least `min_ttl_ms`.
    fn leave_tombstone(
        &mut self,
        id: LeaseId,
        how: LeaseEnd,
        last_grant: Option<LastGrant>,
        last_refused: Option<Decided>,
        principal: Option<Principal>,
        min_ttl_ms: u64,
    ) {
        let ttl_ms = self.table.settings.tombstone_ttl_ms.max(min_ttl_ms);
        let tombstone = Tombstone {
            deadline: self.table.clock.plus_ms(ttl_ms),
            how,
            last_grant,
            last_refused,
            principal,
        };
        self.table.put_tombstone(id, tombstone);
    }
}
