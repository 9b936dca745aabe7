//! The state and its indexes. The methods here keep the indexes up to date. The rules are in `apply`.
//!
//! A map shares memory with its copies, so a snapshot begins in a microsecond. A change of a shared map also copies
//! some neighbours of the changed value. To make that cheap, leases and waits are in an `Arc`. Most locks are small, so
//! they need no `Arc`.

use std::sync::Arc;

use imbl::{OrdMap, OrdSet, Vector};
use serde::{Deserialize, Serialize};

use crate::command::Needs;
use crate::decided_requests::{AnswerKey, Decided, OlderAnswers, RecentAnswers};
use crate::deliveries::{Connections, Deliveries};
use crate::memory_use::{MemoryUse, trim};
use crate::old_runs::OldRuns;
use crate::recent_changes::RecentChanges;
use crate::waiters::{Pool, PoolId, Queue, Waiters};
use crate::{
    AccessTokens, BodyHash, ClusterId, Dated, Event, FencingToken, Grant, History, Job, LeaseEnd,
    LeaseId, LockHeldReason, LockName, LockRequest, Metadata, Mode, ModelVersion, Owner, Position,
    Principal, Quota, Refusal, RequestId, Settings, Timestamp, TokenHash, Usage, Value,
};

/// The state of the lock service, the same on every node.
///
/// A new table is empty, and accepts only [`Operation::Bootstrap`](crate::Operation::Bootstrap). Cloning is cheap.
#[derive(Debug, Clone, Default)]
pub struct LockTable {
    pub(crate) cluster: Option<Cluster>,
    /// Before the bootstrap, these are the default settings.
    pub(crate) settings: Settings,
    /// For each limit, the most permissive value that the cluster has ever had.
    pub(crate) loosest_settings: Settings,
    pub(crate) quota: Quota,
    pub(crate) clock: Timestamp,
    /// The last fencing token issued, or the `token_floor` if none has been issued yet.
    pub(crate) token_counter: FencingToken,
    /// The position of the last response or event.
    pub(crate) last_position: Position,
    /// The end of the time in which no lock is granted after a restore from a backup.
    pub(crate) restore_hold_until: Option<Timestamp>,
    /// Live leases, and overdue ones that have not been ended yet.
    pub(crate) leases: OrdMap<LeaseId, Arc<Lease>>,
    /// Waiting requests, by the position at which they were queued.
    pub(crate) waits: OrdMap<Position, Arc<Wait>>,
    pub(crate) tombstones: OrdMap<LeaseId, Arc<Tombstone>>,
    /// Empty before model version 9.
    pub(crate) older_answers: OlderAnswers,
    /// Empty before model version 9.
    pub(crate) recent_changes: RecentChanges,
    /// The newest events, oldest first. Only push at the back and pop at the front: other changes of an `imbl::Vector`
    /// can panic.
    pub(crate) events: Vector<Event>,
    /// The position of the newest event that has been removed from `events`.
    pub(crate) forgotten_events: Position,
    /// The locks that are held, waited for or delayed. Except for the delays, this is derived from `leases` and
    /// `waits`.
    pub(crate) locks: OrdMap<LockName, Lock>,
    /// Derived from `waits`. Empty before model version 9.
    pub(crate) pools: OrdMap<PoolId, Pool>,
    /// For each semaphore, the requests that may reserve or get permits. Derived from `waits`.
    pub(crate) contenders: OrdSet<(LockName, Position)>,
    /// For a delayed lock, the principal of the lease that caused the delay. Empty before model version 4.
    pub(crate) delay_principals: OrdMap<LockName, Principal>,
    /// How much of its quota each principal uses. Derived from the items that have a principal.
    pub(crate) usage: OrdMap<Principal, Usage>,
    /// Empty before model version 6.
    pub(crate) access_tokens: AccessTokens,
    pub(crate) restore_needs: RestoreNeeds,
    /// `None` before model version 9.
    pub(crate) late_clock: Option<LateClock>,
    /// Empty before model version 9.
    pub(crate) histories: OrdMap<LockName, Arc<History>>,
    /// The part of `memory` that `histories` take.
    pub(crate) history_memory: MemoryUse,
    /// Empty before model version 13.
    pub(crate) old_runs: OldRuns,
    /// How much memory `old_runs` take. Derived from them, and not a part of `memory`.
    pub(crate) old_run_memory: MemoryUse,
    /// See [`Operation::SetRestoreDate`](crate::Operation::SetRestoreDate).
    pub(crate) restored_unix_ms: Option<u64>,
    /// The last date that a command has told.
    pub(crate) date: Dated,
    /// Every deadline, earliest first. Derived from the other fields.
    pub(crate) deadlines: OrdSet<Deadline>,
    /// How many locks are delayed. Derived from `locks`.
    pub(crate) delays: DelayCounts,
    /// How much memory the items take. Derived from them.
    pub(crate) memory: MemoryUse,
}

/// The facts about the cluster that exist only after the bootstrap.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Cluster {
    pub(crate) id: ClusterId,
    pub(crate) model_version: ModelVersion,
}

/// What a restore and the Redis port must know of the past. Empty before model version 8.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RestoreNeeds {
    /// See [`Operation::SetTokenLead`](crate::Operation::SetTokenLead).
    pub(crate) token_lead: u64,
    /// The counter of fencing tokens when this cluster began, was restored, or got model version 8.
    pub(crate) first_token: FencingToken,
    /// The number of the period of 30 days in which a hold was last remembered.
    pub(crate) period: u64,
    /// The longest hold of that period, and of the period before it.
    pub(crate) longest_ms: [u64; 2],
    /// The end of the last delay that a grant from before model version 8 has caused.
    pub(crate) old_delays_until: Timestamp,
}

/// The first time that a leader's wall clock was behind the cluster's first fencing token.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LateClock {
    /// What a new cluster would have begun with by that clock.
    pub(crate) floor: FencingToken,
    pub(crate) token_counter: FencingToken,
}

/// How a lease was created. Every lease ends at its deadline, but some origins also end a lease earlier.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Origin {
    /// Created by `OpenLease`.
    #[default]
    Explicit,
    /// Created by an acquire, and still waiting for its first grant. The lease ends when it stops waiting.
    Waiting,
    /// Created by an acquire, and has had a grant. The lease ends when it neither holds a lock nor waits for one.
    Granted,
    /// Created by `CompareAndChange`, for Redis clients. The lease has no secret: whoever knows the value of the lock
    /// can change the lease. The lease ends when it neither holds a lock nor waits for one.
    Compared,
}

/// A lease that has not been ended. It may be overdue.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Lease {
    pub(crate) ttl_ms: u64,
    pub(crate) owner: Owner,
    pub(crate) metadata: Metadata,
    pub(crate) deadline: Timestamp,
    pub(crate) origin: Origin,
    /// Sorted by lock name.
    pub(crate) holds: Vec<Hold>,
    /// Oldest first. `LockTable::waits` has the details of these requests.
    pub(crate) waits: Vec<WaitingRequest>,
    pub(crate) decided: RecentAnswers,
    pub(crate) last_grant: Option<LastGrant>,
    /// The deliveries of the last granted request. A renewal clears them. Snapshots store this field separately,
    /// because older formats do not have it.
    #[serde(skip)]
    pub(crate) deliveries: Deliveries,
    /// The lease counts against this principal's quota. Snapshots store it separately, as older formats do not have it.
    #[serde(skip)]
    pub(crate) principal: Option<Principal>,
}

/// A granted lock, until its release or loss.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Hold {
    pub(crate) lock: LockName,
    pub(crate) mode: Mode,
    pub(crate) token: FencingToken,
    pub(crate) request: RequestId,
    pub(crate) body: BodyHash,
    /// How many locks the request was granted. If the lease now holds fewer of them, the grant has ended.
    pub(crate) granted_locks: u64,
    pub(crate) granted_at: Timestamp,
    pub(crate) queued_position: Position,
    pub(crate) value: Option<Value>,
    pub(crate) lock_delay_ms: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct WaitingRequest {
    pub(crate) request: RequestId,
    pub(crate) queued_position: Position,
    /// The number of locks that the request waits for.
    pub(crate) locks: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Wait {
    pub(crate) lease: LeaseId,
    pub(crate) request: RequestId,
    pub(crate) body: BodyHash,
    /// Sorted by name.
    pub(crate) locks: Vec<LockRequest>,
    pub(crate) deadline: Timestamp,
    pub(crate) value: Option<Value>,
    pub(crate) lock_delay_ms: u64,
    /// Snapshots store this field separately, because older formats do not have it.
    #[serde(skip)]
    pub(crate) deliveries: Deliveries,
    /// Snapshots store this field separately, because older formats do not have it.
    #[serde(skip)]
    pub(crate) connections: Connections,
    /// Snapshots store this field separately, because older formats do not have it.
    #[serde(skip)]
    pub(crate) additions: WaitAdditions,
    /// Snapshots store this field separately, because older formats do not have it.
    #[serde(skip)]
    pub(crate) needs: Needs,
    /// Snapshots store this field separately, because older formats do not have it.
    #[serde(skip)]
    pub(crate) job: Option<Arc<Job>>,
    /// Snapshots store this field separately, because older formats do not have it.
    #[serde(skip)]
    pub(crate) pool: Option<PoolId>,
}

/// Fields that were added to waiting requests after the encoding of `Wait` could no longer change.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct WaitAdditions {
    pub(crate) minimum_hold_ms: u64,
    /// `None` if the request was queued by an older build, which did not record the time.
    pub(crate) queued_at: Option<Timestamp>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LastGrant {
    pub(crate) request: RequestId,
    pub(crate) body: BodyHash,
    pub(crate) token: FencingToken,
    /// The other fencing tokens, if the request was for several locks.
    pub(crate) more: Vec<FencingToken>,
}

/// The record of an ended lease, by which the model recognises a repeat of the lease's last request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Tombstone {
    /// When the tombstone is removed.
    pub(crate) deadline: Timestamp,
    pub(crate) how: LeaseEnd,
    pub(crate) last_grant: Option<LastGrant>,
    /// The last request that was refused, cancelled or timed out.
    pub(crate) last_refused: Option<Decided>,
    /// The tombstone counts against this principal's quota. Stored separately: older snapshot formats do not have it.
    #[serde(skip)]
    pub(crate) principal: Option<Principal>,
}

/// A lock that is held, waited for or delayed.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Lock {
    /// The number of permits; `None` for an exclusive or shared lock. It cannot change while the lock exists.
    pub(crate) limit: Option<u32>,
    pub(crate) held: Held,
    /// Without those in the pools.
    pub(crate) waiters: Waiters,
    /// The ids of the pools whose lists have this lock.
    pub(crate) pools: Queue,
    pub(crate) delay: Option<Delay>,
}

#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) enum Held {
    #[default]
    Free,
    Exclusive(LeaseId),
    Shared {
        /// The fencing token of the first holder. All later holders get the same fencing token.
        token: FencingToken,
        leases: OrdSet<LeaseId>,
    },
    Permits {
        used: u32,
        leases: OrdSet<LeaseId>,
    },
}

/// Until when a lock cannot be granted, and why.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Delay {
    /// The end of the delay, in cluster time.
    pub until: Timestamp,
    pub reason: DelayReason,
}

/// Why a lock is blocked. If two delays of a lock end at the same time, the reason that is later in this list is kept.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum DelayReason {
    /// The lease of a holder expired, and the holder had asked for a lock delay.
    LockDelay,
    /// An administrator ended the lease of a holder, or the cluster was restored from a backup.
    HeldBack,
    /// The last granted request had a minimum hold, which begins at the grant. The lock may still be held.
    MinimumHold,
}

/// How many locks are blocked, by reason.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct DelayCounts {
    pub lock_delay: u64,
    pub held_back: u64,
    pub minimum_hold: u64,
}

impl DelayCounts {
    pub(crate) fn count(&mut self, reason: DelayReason) -> &mut u64 {
        match reason {
            DelayReason::LockDelay => &mut self.lock_delay,
            DelayReason::HeldBack => &mut self.held_back,
            DelayReason::MinimumHold => &mut self.minimum_hold,
        }
    }
}

/// A moment, and the item that ends at this moment.
pub(crate) type Deadline = (Timestamp, Due);

/// The item that ends at a deadline. Items with the same deadline end in the order of these variants: waits (oldest
/// first), leases (by id), delays (by lock name), tombstones (by id). So if a request and its lease have the same
/// deadline, the request times out before the lease expires.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Due {
    Wait(Position),
    Lease(LeaseId),
    Delay(LockName),
    Tombstone(LeaseId),
    /// The time without grants after a restore.
    RestoreHold,
    /// An access token that was replaced.
    OldToken(TokenHash),
    Answer(AnswerKey),
}

impl Due {
    /// Whether the item only remembers a finished request or lease.
    pub(crate) fn is_memory(&self) -> bool {
        matches!(self, Self::Tombstone(_) | Self::Answer(_))
    }
}

impl From<&Hold> for Grant {
    fn from(hold: &Hold) -> Self {
        Self {
            lock: hold.lock.clone(),
            token: hold.token,
            mode: hold.mode,
        }
    }
}

impl Lease {
    /// Creates a lease without holds, waits or a principal.
    pub(crate) fn new(ttl_ms: u64, owner: Owner, deadline: Timestamp, origin: Origin) -> Self {
        Self {
            ttl_ms,
            owner,
            deadline,
            origin,
            ..Self::default()
        }
    }

    fn find_hold_index(&self, lock: &LockName) -> Result<usize, usize> {
        self.holds.binary_search_by(|hold| hold.lock.cmp(lock))
    }

    pub(crate) fn hold(&self, lock: &LockName) -> Option<&Hold> {
        self.holds.get(self.find_hold_index(lock).ok()?)
    }

    pub(crate) fn put_hold(&mut self, hold: Hold) {
        let at = self.find_hold_index(&hold.lock).unwrap_or_else(|at| at);
        self.holds.insert(at, hold);
    }

    /// The number of locks that the lease holds or waits for.
    pub(crate) fn lock_count(&self) -> u64 {
        let waited = self.waits.iter().map(|waiting| waiting.locks);
        waited.fold(self.holds.len() as u64, u64::saturating_add)
    }

    pub(crate) fn waiting(&self, request: &RequestId) -> Option<&WaitingRequest> {
        self.waits.iter().find(|it| it.request == *request)
    }

    pub(crate) fn is_last_grant(&self, request: &RequestId) -> bool {
        let last = self.last_grant.as_ref();
        last.is_some_and(|grant| grant.request == *request)
    }

    /// Whether the lease is known to have held a lock with `token`, and has released or lost it.
    pub(crate) fn has_released(&self, token: FencingToken) -> bool {
        let last = self.last_grant.iter().flat_map(LastGrant::tokens);
        let ended = self.decided.iter().flat_map(Decided::tokens);
        last.chain(ended).any(|ended| ended == token)
    }
}

impl WaitingRequest {
    pub(crate) fn new(queued_position: Position, wait: &Wait) -> Self {
        Self {
            request: wait.request,
            queued_position,
            locks: wait.locks.len() as u64,
        }
    }
}

impl Wait {
    /// Whether the last delivery is over, and the client waits through no earlier delivery.
    pub(crate) fn is_client_away(&self) -> bool {
        self.deliveries.is_last_over() && self.connections.is_empty()
    }

    pub(crate) fn request_for(&self, lock: &LockName) -> Option<&LockRequest> {
        let found = self.locks.binary_search_by(|it| it.lock.cmp(lock));
        self.locks.get(found.ok()?)
    }

    /// The locks that the request gets if it gets `lock`.
    pub(crate) fn locks_with(&self, lock: &LockName) -> Option<&[LockRequest]> {
        match self.needs {
            Needs::All => Some(&self.locks),
            Needs::One => self.request_for(lock).map(std::slice::from_ref),
        }
    }
}

impl LastGrant {
    pub(crate) fn tokens(&self) -> impl Iterator<Item = FencingToken> {
        self.more.iter().copied().chain([self.token])
    }

    pub(crate) fn has(&self, token: FencingToken) -> bool {
        self.token == token || self.more.contains(&token)
    }
}

impl Tombstone {
    /// If the tombstone remembers `request`, returns the hash of the request's body and the response to a repeat.
    pub(crate) fn decided(&self, request: &RequestId) -> Option<(Option<BodyHash>, Refusal)> {
        if let Some(grant) = &self.last_grant
            && grant.request == *request
        {
            let refusal = Refusal::GrantEnded { token: grant.token };
            return Some((Some(grant.body), refusal));
        }
        let decided = self.last_refused.as_ref()?;
        (decided.request == *request).then(|| (decided.body, decided.refusal()))
    }
}

impl Lock {
    pub(crate) fn is_free(&self) -> bool {
        matches!(self.held, Held::Free)
    }

    pub(crate) fn is_unused(&self) -> bool {
        self.is_free() && !self.has_waiters() && self.delay.is_none()
    }

    /// Including requests whose clients are away.
    fn has_waiters(&self) -> bool {
        self.waiters.len() > 0 || !self.pools.is_empty()
    }

    /// Whether `mode` has the same limit of permits as the lock, or both have no permits.
    pub(crate) fn has_limit_of(&self, mode: Mode) -> bool {
        self.limit == mode.limit()
    }

    pub(crate) fn has_room_for(&self, mode: Mode) -> bool {
        match (&self.held, mode) {
            (Held::Free, _) | (Held::Shared { .. }, Mode::Shared) => true,
            (Held::Permits { used, .. }, Mode::Permits { permits, limit }) => {
                used.checked_add(permits).is_some_and(|sum| sum <= limit)
            }
            _ => false,
        }
    }

    /// Why the request at `place` in the queue cannot get the lock in this mode; `None` if it can. A new request has no
    /// `place`. If the only obstacle is an overdue lease or delay that has not been ended yet, the reason is `Queued`.
    pub(crate) fn obstacle(
        &self,
        name: &LockName,
        mode: Mode,
        place: Option<Position>,
        table: &LockTable,
    ) -> Option<LockHeldReason> {
        if !self.has_room_for(mode) {
            let held_by = |lease: LeaseId| {
                let owner = table.live_lease(lease)?.owner.clone();
                Some(LockHeldReason::Held { lease, owner })
            };
            let holder = self.holders().find_map(held_by);
            return Some(holder.unwrap_or(LockHeldReason::Queued));
        }
        if let Some(delay) = self.delay {
            let remaining_ms = table.clock.ms_until(delay.until);
            return Some(match delay.reason {
                _ if remaining_ms == 0 => LockHeldReason::Queued,
                DelayReason::LockDelay => LockHeldReason::Delayed { remaining_ms },
                DelayReason::HeldBack => LockHeldReason::HeldBack { remaining_ms },
                DelayReason::MinimumHold => LockHeldReason::MinimumHold { remaining_ms },
            });
        }
        let has_turn = table.has_turn((name, self), mode, place, &mut Default::default());
        (!has_turn || !self.has_limit_of(mode)).then_some(LockHeldReason::Queued)
    }

    /// Whether the first request in the queue can get the lock in this mode.
    pub(crate) fn is_grantable(&self, mode: Mode) -> bool {
        self.delay.is_none() && self.has_room_for(mode)
    }

    pub(crate) fn holder_count(&self) -> usize {
        match &self.held {
            Held::Free => 0,
            Held::Exclusive(_) => 1,
            Held::Shared { leases, .. } | Held::Permits { leases, .. } => leases.len(),
        }
    }

    /// The holders, sorted by lease id.
    pub(crate) fn holders(&self) -> impl Iterator<Item = LeaseId> + '_ {
        let (one, many) = match &self.held {
            Held::Free => (None, None),
            Held::Exclusive(id) => (Some(*id), None),
            Held::Shared { leases, .. } | Held::Permits { leases, .. } => (None, Some(leases)),
        };
        one.into_iter().chain(many.into_iter().flatten().copied())
    }

    /// Adds a holder and returns its fencing token. This is `next`, unless the lock is already shared.
    pub(crate) fn add_holder(
        &mut self,
        id: LeaseId,
        mode: Mode,
        next: FencingToken,
    ) -> FencingToken {
        self.limit = mode.limit();
        match (&mut self.held, mode) {
            (Held::Shared { token, leases }, Mode::Shared) => {
                leases.insert(id);
                return *token;
            }
            (Held::Permits { used, leases }, Mode::Permits { permits, .. }) => {
                leases.insert(id);
                *used = used.saturating_add(permits);
                return next;
            }
            _ => {}
        }
        self.held = match mode {
            Mode::Exclusive => Held::Exclusive(id),
            Mode::Shared => Held::Shared {
                token: next,
                leases: OrdSet::unit(id),
            },
            Mode::Permits { permits, .. } => Held::Permits {
                used: permits,
                leases: OrdSet::unit(id),
            },
        };
        next
    }

    pub(crate) fn remove_holder(&mut self, id: LeaseId, mode: Mode) {
        let is_last = match (&mut self.held, mode) {
            (Held::Exclusive(holder), _) => *holder == id,
            (Held::Shared { leases, .. }, _) => {
                leases.remove(&id);
                leases.is_empty()
            }
            (Held::Permits { used, leases }, Mode::Permits { permits, .. }) => {
                leases.remove(&id);
                *used = used.saturating_sub(permits);
                leases.is_empty()
            }
            _ => false,
        };
        if is_last {
            self.held = Held::Free;
        }
    }
}

/// Applies `change` to a lock. Creates the lock if it does not exist, and removes the lock if it is unused afterwards.
pub(crate) fn change_lock<R>(
    locks: &mut OrdMap<LockName, Lock>,
    name: &LockName,
    change: impl FnOnce(&mut Lock) -> R,
) -> R {
    let Some(lock) = locks.get_mut(name) else {
        let mut lock = Lock::default();
        let result = change(&mut lock);
        if !lock.is_unused() {
            locks.insert(name.clone(), lock);
        }
        return result;
    };
    let result = change(lock);
    if lock.is_unused() {
        locks.remove(name);
    }
    result
}

impl LockTable {
    pub fn new() -> Self {
        Self::default()
    }

    pub(crate) fn is_past(&self, deadline: Timestamp) -> bool {
        deadline <= self.clock
    }

    /// The lease, unless it is overdue.
    pub(crate) fn live_lease(&self, id: LeaseId) -> Option<&Lease> {
        self.leases
            .get(&id)
            .map(Arc::as_ref)
            .filter(|lease| !self.is_past(lease.deadline))
    }

    /// Whether only an explicit request may free the locks of the lease.
    pub(crate) fn is_protected(&self, lease: &Lease) -> bool {
        lease.deadline == Timestamp::NEVER && self.rules().protects_endless_holds()
    }

    /// The request of a lease, if it waits.
    pub(crate) fn wait_of(&self, lease: &Lease, request: &RequestId) -> Option<&Wait> {
        let place = lease.waiting(request)?.queued_position;
        self.waits.get(&place).map(Arc::as_ref)
    }

    /// The requests of a lease that wait, and are not overdue.
    pub(crate) fn live_waits(&self, lease: &Lease) -> impl Iterator<Item = RequestId> {
        let waits = lease.waits.iter();
        waits
            .filter_map(|waiting| self.waits.get(&waiting.queued_position))
            .filter(|wait| !self.is_past(wait.deadline))
            .map(|wait| wait.request)
    }

    /// The end of the time in which no lock is granted after a restore; `None` outside that time.
    pub fn restore_hold_until(&self) -> Option<Timestamp> {
        self.restore_hold_until
            .filter(|until| !self.is_past(*until))
    }

    pub(crate) fn set_restore_hold(&mut self, until: Option<Timestamp>) {
        let due = |until| (until, Due::RestoreHold);
        if let Some(before) = std::mem::replace(&mut self.restore_hold_until, until) {
            self.deadlines.remove(&due(before));
        }
        self.deadlines.extend(until.map(due));
    }

    /// The locks that the request at `place` can be granted now. Of a request that needs one lock, only `lock` is tried.
    pub(crate) fn grantable_locks<'w>(
        &self,
        place: Position,
        wait: &'w Wait,
        lock: &LockName,
    ) -> Option<&'w [LockRequest]> {
        let locks = wait.locks_with(lock)?;
        let can_be_granted = |request: &LockRequest| {
            let lock = self.locks.get(&request.lock);
            lock.is_some_and(|it| it.is_grantable(request.mode) && self.head(it) == Some(place))
        };
        (self.is_live(wait) && locks.iter().all(can_be_granted)).then_some(locks)
    }

    /// Whether neither the request nor its lease is overdue.
    pub(crate) fn is_live(&self, wait: &Wait) -> bool {
        !self.is_past(wait.deadline) && self.live_lease(wait.lease).is_some()
    }

    pub(crate) fn lease_mut(&mut self, id: LeaseId) -> Option<&mut Lease> {
        self.leases.get_mut(&id).map(Arc::make_mut)
    }

    pub(crate) fn usage_of(&self, principal: &Principal) -> Usage {
        self.usage.get(principal).copied().unwrap_or_default()
    }

    pub(crate) fn change_usage(
        &mut self,
        principal: Option<&Principal>,
        change: impl FnOnce(&mut Usage),
    ) {
        let Some(principal) = principal else { return };
        let mut usage = self.usage_of(principal);
        change(&mut usage);
        if usage == Usage::default() {
            self.usage.remove(principal);
        } else {
            self.usage.insert(principal.clone(), usage);
        }
    }

    pub(crate) fn put_lease(&mut self, id: LeaseId, lease: Lease) {
        self.index_lease(id, &lease);
        self.leases.insert(id, Arc::new(lease));
    }

    /// Adds the lease to `deadlines` and to the usage of its principal.
    pub(crate) fn index_lease(&mut self, id: LeaseId, lease: &Lease) {
        self.deadlines.insert((lease.deadline, Due::Lease(id)));
        self.memory.add(lease.principal.as_ref(), lease.bytes());
        self.change_usage(lease.principal.as_ref(), |usage| {
            usage.leases += 1;
            usage.locks += lease.holds.len() as u64;
        });
    }

    /// Removes the lease. The caller must still remove it from the holders of its locks, and end its waits.
    pub(crate) fn take_lease(&mut self, id: LeaseId) -> Option<Lease> {
        let lease = Arc::unwrap_or_clone(self.leases.remove(&id)?);
        self.deadlines.remove(&(lease.deadline, Due::Lease(id)));
        self.memory.remove(lease.principal.as_ref(), lease.bytes());
        let mut places = 0;
        for waiting in &lease.waits {
            if let Some(wait) = self.waits.get(&waiting.queued_position) {
                places += wait.places();
                self.memory
                    .transfer(lease.principal.as_ref(), None, wait.bytes());
            }
        }
        self.change_usage(lease.principal.as_ref(), |usage| {
            usage.leases -= 1;
            usage.queue_places -= places;
            usage.locks -= lease.holds.len() as u64;
        });
        Some(lease)
    }

    /// Updates the index after the deadline of a lease has changed.
    pub(crate) fn move_deadline(&mut self, id: LeaseId, before: Timestamp, after: Timestamp) {
        if before != after {
            self.deadlines.remove(&(before, Due::Lease(id)));
            self.deadlines.insert((after, Due::Lease(id)));
        }
    }

    pub(crate) fn put_tombstone(&mut self, id: LeaseId, tombstone: Tombstone) {
        self.index_tombstone(id, &tombstone);
        self.tombstones.insert(id, Arc::new(tombstone));
    }

    /// Adds the tombstone to `deadlines` and to the usage of its principal.
    pub(crate) fn index_tombstone(&mut self, id: LeaseId, tombstone: &Tombstone) {
        let deadline = (tombstone.deadline, Due::Tombstone(id));
        self.deadlines.insert(deadline);
        self.memory
            .add(tombstone.principal.as_ref(), tombstone.bytes());
        self.change_usage(tombstone.principal.as_ref(), |usage| usage.tombstones += 1);
    }

    pub(crate) fn remove_tombstone(&mut self, id: LeaseId) {
        if let Some(tombstone) = self.tombstones.remove(&id) {
            self.deadlines
                .remove(&(tombstone.deadline, Due::Tombstone(id)));
            self.memory
                .remove(tombstone.principal.as_ref(), tombstone.bytes());
            self.change_usage(tombstone.principal.as_ref(), |usage| usage.tombstones -= 1);
        }
    }

    /// Removes the lease from the holders of the lock, and returns whether requests wait for the lock. The caller
    /// removes the hold from the lease.
    pub(crate) fn unlink_holder(&mut self, id: LeaseId, lock: &LockName, mode: Mode) -> bool {
        change_lock(&mut self.locks, lock, |lock| {
            lock.remove_holder(id, mode);
            lock.has_waiters()
        })
    }

    fn principal_of(&self, wait: &Wait) -> Option<Principal> {
        self.leases.get(&wait.lease)?.principal.clone()
    }

    /// Adds the wait to its queues, to `deadlines` and to the usage of its principal.
    pub(crate) fn index_wait(&mut self, queued_position: Position, wait: &Wait) {
        let principal = self.principal_of(wait);
        self.join_queues(queued_position, wait, principal.as_ref());
        self.deadlines
            .insert((wait.deadline, Due::Wait(queued_position)));
        self.memory.add(principal.as_ref(), wait.bytes());
        self.change_usage(principal.as_ref(), |it| it.queue_places += wait.places());
    }

    pub(crate) fn put_wait(&mut self, queued_position: Position, wait: Wait) {
        self.index_wait(queued_position, &wait);
        if let Some(lease) = self.lease_mut(wait.lease) {
            lease
                .waits
                .push(WaitingRequest::new(queued_position, &wait));
        }
        self.waits.insert(queued_position, Arc::new(wait));
    }

    /// Removes the wait from its queues, from `deadlines` and from its lease, if the lease still exists.
    pub(crate) fn take_wait(&mut self, queued_position: Position) -> Option<Wait> {
        let wait = Arc::unwrap_or_clone(self.waits.remove(&queued_position)?);
        self.leave_queues(queued_position, &wait);
        self.deadlines
            .remove(&(wait.deadline, Due::Wait(queued_position)));
        let principal = self.principal_of(&wait);
        self.memory.remove(principal.as_ref(), wait.bytes());
        self.change_usage(principal.as_ref(), |it| it.queue_places -= wait.places());
        if let Some(lease) = self.lease_mut(wait.lease) {
            lease
                .waits
                .retain(|waiting| waiting.queued_position != queued_position);
            trim(&mut lease.waits);
        }
        Some(wait)
    }

    /// Blocks the lock, unless `delay` is already over or the lock has a longer delay. The delay counts against the
    /// quota of `principal`.
    pub(crate) fn delay_lock(
        &mut self,
        name: &LockName,
        limit: Option<u32>,
        delay: Delay,
        principal: Option<&Principal>,
    ) {
        if !self.is_past(delay.until) {
            self.put_delay(name, limit, delay, principal);
        }
    }

    /// Gives the lock a delay that is overdue at once. The entry that ends this delay serves the lock's queue.
    pub(crate) fn postpone_grants(&mut self, request: &LockRequest) {
        let (until, reason) = (self.clock, DelayReason::LockDelay);
        let delay = Delay { until, reason };
        self.put_delay(&request.lock, request.mode.limit(), delay, None);
    }

    fn put_delay(
        &mut self,
        name: &LockName,
        limit: Option<u32>,
        delay: Delay,
        principal: Option<&Principal>,
    ) {
        let before = change_lock(&mut self.locks, name, |lock| {
            lock.limit = limit;
            let before = lock.delay;
            lock.delay = before.max(Some(delay));
            before
        });
        if before < Some(delay) {
            if let Some(before) = before {
                self.deadlines
                    .remove(&(before.until, Due::Delay(name.clone())));
                *self.delays.count(before.reason) -= 1;
            } else {
                self.memory.add(None, Self::delay_bytes(name));
            }
            self.deadlines
                .insert((delay.until, Due::Delay(name.clone())));
            *self.delays.count(delay.reason) += 1;
            let is_counted = self.rules().has_quota_of_locks();
            self.count_delay_for(name, principal.filter(|_| is_counted));
        }
    }

    /// Counts the delay of a lock against the quota of `principal`, and no longer against any other quota.
    pub(crate) fn count_delay_for(&mut self, name: &LockName, principal: Option<&Principal>) {
        let before = match principal {
            Some(principal) => self
                .delay_principals
                .insert(name.clone(), principal.clone()),
            None => self.delay_principals.remove(name),
        };
        self.change_usage(before.as_ref(), |usage| usage.locks -= 1);
        self.change_usage(principal, |usage| usage.locks += 1);
        self.memory
            .transfer(before.as_ref(), principal, Self::delay_bytes(name));
    }

    /// The delayed locks, except for those that only an administrator can free.
    pub(crate) fn locks_with_passing_delays(&self) -> Vec<LockName> {
        let stays =
            |delay: Delay| delay.until == Timestamp::NEVER && self.rules().protects_endless_holds();
        self.locks
            .iter()
            .filter(|(_, lock)| lock.delay.is_some_and(|delay| !stays(delay)))
            .map(|(name, _)| name.clone())
            .collect()
    }

    /// Makes the passing delays overdue. The next entries end them, a few at a time.
    pub(crate) fn shorten_delays(&mut self) {
        let now = self.clock;
        for name in &self.locks_with_passing_delays() {
            if let Some(delay) = self
                .locks
                .get_mut(name)
                .and_then(|lock| lock.delay.as_mut())
            {
                self.deadlines
                    .remove(&(delay.until, Due::Delay(name.clone())));
                delay.until = now.min(delay.until);
                self.deadlines
                    .insert((delay.until, Due::Delay(name.clone())));
            }
        }
    }

    pub(crate) fn minimum_hold_until(&self, name: &LockName) -> Option<Timestamp> {
        let delay = self.locks.get(name)?.delay?;
        (delay.reason == DelayReason::MinimumHold).then_some(delay.until)
    }

    pub(crate) fn end_delay(&mut self, name: &LockName) -> Option<Delay> {
        let ended = change_lock(&mut self.locks, name, |lock| lock.delay.take())?;
        self.deadlines
            .remove(&(ended.until, Due::Delay(name.clone())));
        *self.delays.count(ended.reason) -= 1;
        self.count_delay_for(name, None);
        self.memory.remove(None, Self::delay_bytes(name));
        Some(ended)
    }
}
