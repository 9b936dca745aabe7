//! Reads the state: locks, leases, fencing tokens, deadlines. An overdue lease or wait is not shown, even if no entry
//! has ended it yet.

use std::collections::BinaryHeap;
use std::ops::Bound::{Excluded, Included, Unbounded};
use std::sync::Arc;

use serde::Serialize;

use crate::state::{Delay, DelayCounts, Held, Hold, Lease, Lock, LockTable, Wait};
use crate::{
    ClusterId, Delivery, Event, FencingToken, Grant, LeaseId, LockHeldReason, LockName,
    LockRequest, Metadata, Mode, ModelVersion, NodeNumber, Origin, Owner, Position, Principal,
    Quota, RequestId, Settings, Timestamp, Usage, Value,
};

/// A lock that is held, waited for or delayed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LockView {
    pub lock: LockName,
    /// The number of permits; `None` for an exclusive or shared lock.
    pub limit: Option<u32>,
    /// The first holders, sorted by lease id.
    pub holders: Vec<HolderView>,
    pub holder_count: u64,
    /// The first waiting requests, in the order in which they will be granted. Requests of absent clients come last.
    pub queue: Vec<WaiterView>,
    /// The number of all requests that wait for the lock.
    pub queue_length: u64,
    pub delay: Option<Delay>,
    /// Why the first request in the queue is still waiting. Requests whose clients are away do not count.
    pub first_waits_for: Option<ObstacleView>,
}

/// What the lock table says of a [`Delivery`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum InTable {
    /// It is open, and its request waits.
    Waiting,
    /// Its request waits, but is skipped in its queues because its client is away.
    Skipped,
    /// It is open, and its request has locks of which the client may not know.
    Granted,
    /// No report of it can change anything.
    Gone,
}

const SKIPPED_DEADLINES_MAX: usize = 32;

/// Why a request is still waiting.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ObstacleView {
    /// The first lock that the request cannot get yet.
    pub lock: LockName,
    /// [`LockHeldReason::Queued`] if other requests are ahead, or if an overdue item has to be ended first.
    pub reason: LockHeldReason,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct HolderView {
    pub lease: LeaseId,
    pub owner: Owner,
    pub mode: Mode,
    pub token: FencingToken,
    pub value: Option<Value>,
    pub granted_at: Timestamp,
    pub deadline: Timestamp,
    pub ttl_ms: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct WaiterView {
    pub lease: LeaseId,
    pub owner: Owner,
    pub request: RequestId,
    pub mode: Mode,
    pub queued_position: Position,
    /// When the request entered the queue, in cluster time. `None` if an older build queued it, which recorded no time.
    pub queued_at: Option<Timestamp>,
    pub deadline: Timestamp,
    /// Whether the request is skipped in the queue, because its client is away.
    pub is_client_away: bool,
}

/// A lock that is held, waited for or delayed. It borrows from the state, so a search copies nothing.
#[derive(Debug, Clone, Copy)]
pub struct LockSummary<'a> {
    pub name: &'a LockName,
    lock: &'a Lock,
    table: &'a LockTable,
}

impl<'a> LockSummary<'a> {
    /// For each holder, the time of its grant and its lease.
    pub fn holders(self) -> impl Iterator<Item = (Timestamp, LeaseSummary<'a>)> {
        self.lock.holders().filter_map(move |id| {
            let lease = self.table.live_lease(id)?;
            Some((lease.hold(self.name)?.granted_at, lease.summary(id)))
        })
    }

    /// How the lock is held; `None` without a holder. With permits, all that are taken.
    pub fn mode(self) -> Option<Mode> {
        match self.lock.held {
            Held::Free => None,
            Held::Exclusive(_) => Some(Mode::Exclusive),
            Held::Shared { .. } => Some(Mode::Shared),
            Held::Permits { used: permits, .. } => self
                .lock
                .limit
                .map(|limit| Mode::Permits { permits, limit }),
        }
    }

    /// Includes overdue holders that have not been ended yet.
    pub fn holder_count(self) -> usize {
        self.lock.holder_count()
    }

    /// Includes overdue requests that have not been ended yet.
    pub fn queue_length(self) -> usize {
        self.table.waiter_count(self.lock)
    }

    /// Until when the lock is blocked, and why.
    pub fn delay(self) -> Option<Delay> {
        self.table.live_delay(self.lock)
    }
}

/// A live lease. It borrows from the state, so a search copies nothing.
#[derive(Debug, Clone, Copy)]
pub struct LeaseSummary<'a> {
    pub id: LeaseId,
    pub owner: &'a Owner,
    pub ttl_ms: u64,
    pub deadline: Timestamp,
    lease: &'a Lease,
}

impl Lease {
    fn summary(&self, id: LeaseId) -> LeaseSummary<'_> {
        LeaseSummary {
            id,
            owner: &self.owner,
            ttl_ms: self.ttl_ms,
            deadline: self.deadline,
            lease: self,
        }
    }
}

impl<'a> LeaseSummary<'a> {
    pub fn holds(self) -> impl ExactSizeIterator<Item = &'a LockName> {
        self.lease.holds.iter().map(|hold| &hold.lock)
    }

    pub fn wait_count(self) -> usize {
        self.lease.waits.len()
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct LeaseView {
    pub lease: LeaseId,
    pub ttl_ms: u64,
    pub owner: Owner,
    pub metadata: Metadata,
    pub principal: Option<Principal>,
    pub origin: Origin,
    pub deadline: Timestamp,
    pub holds: Vec<Grant>,
    pub waits: Vec<WaitView>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct WaitView {
    pub request: RequestId,
    pub locks: Vec<LockRequest>,
    pub queued_position: Position,
    pub deadline: Timestamp,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct QueuePlace {
    pub ahead: u64,
    pub length: u64,
}

/// Whether a fencing token is valid.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Fence {
    /// A live lease holds the lock with this fencing token. This can change before the client gets the response.
    Current,
    /// The lock is not held with this fencing token, and never will be again.
    Superseded,
    /// The fencing token has not been issued yet, as far as this state knows.
    Unknown,
}

/// Numbers for metrics. They include overdue items that have not been ended yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Counts {
    pub leases: u64,
    /// Locks that are held, waited for or delayed.
    pub locks: u64,
    pub waits: u64,
    pub tombstones: u64,
    pub events: u64,
    pub delays: DelayCounts,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct HeldSince {
    granted_at: Timestamp,
    lock: LockName,
    lease: LeaseId,
}

impl LockTable {
    /// The id of the cluster; `None` before the bootstrap.
    pub fn cluster_id(&self) -> Option<ClusterId> {
        self.cluster.map(|cluster| cluster.id)
    }

    /// The version of the rules; `None` before the bootstrap.
    pub fn model_version(&self) -> Option<ModelVersion> {
        self.cluster.map(|cluster| cluster.model_version)
    }

    /// The settings; the defaults before the bootstrap.
    pub fn settings(&self) -> &Settings {
        &self.settings
    }

    /// The logical cluster clock as of the last entry.
    pub fn clock(&self) -> Timestamp {
        self.clock
    }

    /// The last fencing token issued, or the `token_floor` if none has been issued yet.
    pub fn token_counter(&self) -> FencingToken {
        self.token_counter
    }

    /// The position of the last response or event; `0.0` before the first entry.
    pub fn last_position(&self) -> Position {
        self.last_position
    }

    /// The earliest deadline. Until then, only commands change the state. While an item is overdue, this is in the
    /// past.
    pub fn next_deadline(&self) -> Option<Timestamp> {
        let next = self.deadlines.get_min().map(|(at, _)| *at);
        next.filter(|at| *at < Timestamp::NEVER)
    }

    /// Like [`Self::next_deadline`], but skips the ends of tombstones and answers, for which nobody waits. The search is
    /// short: after a few dozen of those, it returns the next.
    pub fn next_urgent_deadline(&self) -> Option<Timestamp> {
        let mut deadlines = self.deadlines.iter().enumerate();
        let (_, (at, _)) = deadlines
            .find(|(skipped, (_, due))| !due.is_memory() || *skipped == SKIPPED_DEADLINES_MAX)?;
        Some(*at).filter(|at| *at < Timestamp::NEVER)
    }

    pub fn quota(&self) -> Quota {
        self.quota
    }

    /// How much of its quota each principal uses, sorted by name. Principals that use nothing are left out.
    pub fn usage(&self) -> impl Iterator<Item = (&Principal, Usage)> {
        self.usage.iter().map(|(name, usage)| (name, *usage))
    }

    /// Counts leases, locks and the other items, in constant time.
    pub fn counts(&self) -> Counts {
        Counts {
            leases: self.leases.len() as u64,
            locks: self.locks.len() as u64,
            waits: self.waits.len() as u64,
            tombstones: self.tombstone_count(),
            events: self.events.len() as u64,
            delays: self.delays,
        }
    }

    /// How long the oldest waiting request has been waiting, in milliseconds. `None` if nothing waits.
    pub fn longest_wait_ms(&self) -> Option<u64> {
        let (_, oldest) = self.waits.get_min()?;
        Some(oldest.additions.queued_at?.ms_until(self.clock))
    }

    /// The `count` locks that have been held longest, oldest first. This visits all leases, so call it on a copy of the
    /// state.
    pub fn oldest_holds(&self, count: usize) -> Vec<HeldSince> {
        let mut oldest = BinaryHeap::new();
        let holds = self
            .leases
            .iter()
            .flat_map(|(id, lease)| lease.holds.iter().map(move |hold| (*id, hold)));
        for (lease, hold) in holds {
            let youngest: Option<&HeldSince> = oldest.peek();
            if oldest.len() == count && youngest.is_some_and(|it| it.granted_at <= hold.granted_at)
            {
                continue;
            }
            oldest.push(HeldSince {
                granted_at: hold.granted_at,
                lock: hold.lock.clone(),
                lease,
            });
            if oldest.len() > count {
                oldest.pop();
            }
        }
        oldest.into_sorted_vec()
    }

    /// How long a lock has been held, in milliseconds; `None` if this grant has ended.
    pub fn held_ms(&self, held: &HeldSince) -> Option<u64> {
        let hold = self.live_lease(held.lease)?.hold(&held.lock)?;
        (hold.granted_at == held.granted_at).then(|| held.granted_at.ms_until(self.clock))
    }

    /// The newest events, oldest first. The setting `events_max` limits their number.
    pub fn events(&self) -> impl DoubleEndedIterator<Item = &Event> {
        self.events.iter()
    }

    /// The events after the position `after`, oldest first, without a gap. If some of these events are no longer kept,
    /// the error is the smallest `after` that would succeed.
    pub fn events_after(&self, after: Position) -> Result<impl Iterator<Item = &Event>, Position> {
        if after < self.forgotten_events {
            return Err(self.forgotten_events);
        }
        let first = self
            .events
            .binary_search_by_key(&after, |event| event.position)
            .map_or_else(|first| first, |same| same + 1);
        Ok(self.events.focus().narrow(first..).into_iter())
    }

    /// The oldest position after which all events are kept.
    pub fn oldest_event_position(&self) -> Position {
        self.forgotten_events
    }

    /// A lock with up to `most` holders and `most` waiting requests; `None` if it is not held, waited for or delayed.
    pub fn lock(&self, name: &LockName, most: usize) -> Option<LockView> {
        self.view_lock(name, self.locks.get(name)?, most)
    }

    /// Why a new request for these locks could not be granted now; `None` if it could.
    pub fn obstacle<'a>(
        &self,
        locks: impl IntoIterator<Item = (&'a LockName, Mode)>,
    ) -> Option<ObstacleView> {
        self.obstacle_at(locks, None)
    }

    /// The place of a request in the queue of a lock. Overdue requests count until they are ended. Requests whose
    /// clients are away do not count.
    pub fn place_in_queue(&self, name: &LockName, queued_position: Position) -> QueuePlace {
        match self.locks.get(name) {
            None => QueuePlace::default(),
            Some(lock) => QueuePlace {
                ahead: self.ahead_in_queue(lock, queued_position) as u64,
                length: self.queue_length(lock) as u64,
            },
        }
    }

    /// The locks whose names start with `prefix` and come after the name `after`, sorted by name. Each lock shows up to
    /// `most` holders and `most` waiting requests.
    pub fn locks<'a>(
        &'a self,
        prefix: &'a str,
        after: Option<&LockName>,
        most: usize,
    ) -> impl Iterator<Item = LockView> + 'a {
        let first = match after.map(LockName::as_str) {
            Some(after) if after >= prefix => Excluded(after),
            _ => Included(prefix),
        };
        self.locks
            .range::<_, str>((first, Unbounded))
            .take_while(move |(name, _)| name.as_str().starts_with(prefix))
            .filter_map(move |(name, lock)| self.view_lock(name, lock, most))
    }

    /// All locks, sorted by name, for searches.
    pub fn lock_summaries(&self) -> impl Iterator<Item = LockSummary<'_>> {
        self.locks.iter().map(|(name, lock)| LockSummary {
            name,
            lock,
            table: self,
        })
    }

    /// How many holders and waiting requests a lock has, including overdue ones that have not been ended yet.
    pub fn holders_and_waiters(&self, name: &LockName) -> usize {
        let count = |lock: &Lock| lock.holder_count() + self.waiter_count(lock);
        self.locks.get(name).map_or(0, count)
    }

    /// Whether this principal has created the lease. `None` if the lease neither lives nor is remembered.
    pub fn is_lease_of(&self, id: LeaseId, principal: &Principal) -> Option<bool> {
        let live = self.leases.get(&id).map(|lease| &lease.principal);
        let creator = live.or_else(|| self.tombstones.get(&id).map(|ended| &ended.principal));
        creator.map(|creator| creator.as_ref() == Some(principal))
    }

    pub fn origin_of(&self, id: LeaseId) -> Option<Origin> {
        self.leases.get(&id).map(|lease| lease.origin)
    }

    /// The holder of the lock with the smallest lease id.
    pub fn first_holder(&self, name: &LockName) -> Option<HolderView> {
        let lock = self.locks.get(name)?;
        self.view_holders(name, lock).next()
    }

    /// Whether an acquire created the lease, and the lease still waits for its first grant.
    pub fn only_waits(&self, id: LeaseId) -> bool {
        self.origin_of(id) == Some(Origin::Waiting)
    }

    /// The known deliveries of this lease that have not ended. They belong to the lease's waiting requests and to its
    /// last granted request. A renewal clears the deliveries of the granted request.
    pub fn open_deliveries(&self, id: LeaseId) -> impl Iterator<Item = Delivery> {
        let lease = self.leases.get(&id).into_iter();
        lease.flat_map(move |lease| {
            let waits = lease.waits.iter().filter_map(|waiting| {
                let wait = self.waits.get(&waiting.queued_position)?;
                Some((wait.request, &wait.deliveries))
            });
            let granted = lease
                .last_grant
                .iter()
                .map(|grant| (grant.request, &lease.deliveries));
            waits.chain(granted).flat_map(move |(request, deliveries)| {
                let positions = deliveries.open();
                positions.map(move |position| Delivery {
                    lease: id,
                    request,
                    position,
                })
            })
        })
    }

    /// The deliveries through which clients count as connected, each with its node. Before model version 8, this is the
    /// last delivery of each waiting request, and its node is not known.
    pub fn waiting_deliveries(&self) -> impl Iterator<Item = (Delivery, Option<NodeNumber>)> {
        self.waits.values().flat_map(|wait| {
            let has_node = |last: &Position| wait.connections.iter().any(|(it, _)| it == *last);
            let without_node = wait.deliveries.last_open().filter(|last| !has_node(last));
            wait.connections
                .iter()
                .map(|(position, node)| (position, Some(node)))
                .chain(without_node.map(|position| (position, None)))
                .map(|(position, node)| {
                    let delivery = Delivery {
                        lease: wait.lease,
                        request: wait.request,
                        position,
                    };
                    (delivery, node)
                })
        })
    }

    pub fn find_delivery(&self, delivery: Delivery) -> InTable {
        let Some(lease) = self.leases.get(&delivery.lease) else {
            return InTable::Gone;
        };
        let is_it = |position: Position| position == delivery.position;
        match self.wait_of(lease, &delivery.request) {
            Some(wait) if wait.is_client_away() => InTable::Skipped,
            Some(wait) if wait.deliveries.open().any(is_it) => InTable::Waiting,
            Some(wait) if wait.connections.iter().any(|(it, _)| is_it(it)) => InTable::Waiting,
            None if lease.deliveries.open().any(is_it) => InTable::Granted,
            _ => InTable::Gone,
        }
    }

    /// The total length, in bytes, of the names of the locks that the lease holds.
    pub fn held_bytes(&self, id: LeaseId) -> usize {
        let holds = self.leases.get(&id).map(|lease| lease.holds.iter());
        holds
            .into_iter()
            .flatten()
            .map(|hold| hold.lock.as_str())
            .map(str::len)
            .sum()
    }

    /// All live leases, sorted by id, for searches.
    pub fn lease_summaries(&self) -> impl Iterator<Item = LeaseSummary<'_>> {
        self.leases
            .iter()
            .filter(|(_, lease)| !self.is_past(lease.deadline))
            .map(|(id, lease)| lease.summary(*id))
    }

    pub fn lease(&self, id: LeaseId) -> Option<LeaseView> {
        self.live_lease(id).map(|lease| self.view_lease(id, lease))
    }

    /// The live leases whose ids come after `after`, sorted by id.
    pub fn leases(&self, after: Option<LeaseId>) -> impl Iterator<Item = LeaseView> {
        self.leases
            .range((after.map_or(Unbounded, Excluded), Unbounded))
            .filter(|(_, lease)| !self.is_past(lease.deadline))
            .map(|(id, lease)| self.view_lease(*id, lease))
    }

    pub fn fence(&self, lock: &LockName, token: FencingToken) -> Fence {
        if token > self.token_counter {
            return Fence::Unknown;
        }
        let Some(locked) = self.locks.get(lock) else {
            return Fence::Superseded;
        };
        // All holders of a shared lock have the same fencing token. If `token` differs, none of them needs a check.
        let is_of_another_generation =
            matches!(&locked.held, Held::Shared { token: of, .. } if *of != token);
        let holds = |id: LeaseId| {
            self.live_lease(id)
                .and_then(|lease| lease.hold(lock))
                .is_some_and(|hold| hold.token == token)
        };
        if !is_of_another_generation && locked.holders().any(holds) {
            Fence::Current
        } else {
            Fence::Superseded
        }
    }

    fn view_holders(&self, name: &LockName, lock: &Lock) -> impl Iterator<Item = HolderView> {
        lock.holders().filter_map(|id| {
            let lease = self.live_lease(id)?;
            lease.hold(name).map(|hold| view_holder(id, lease, hold))
        })
    }

    fn view_lock(&self, name: &LockName, lock: &Lock, most: usize) -> Option<LockView> {
        let waiter = |queued_position: Position| {
            let wait = self.live_wait(queued_position)?;
            let lease = self.live_lease(wait.lease)?;
            let request = wait.request_for(name)?;
            Some(WaiterView {
                lease: wait.lease,
                owner: lease.owner.clone(),
                request: wait.request,
                mode: request.mode,
                queued_position,
                queued_at: wait.additions.queued_at,
                deadline: wait.deadline,
                is_client_away: wait.is_client_away(),
            })
        };
        // If `most` cut the list, use the stored total. This total includes overdue items that have not been ended yet.
        let count = |shown: usize, all: usize| (if shown < most { shown } else { all }) as u64;
        let holders: Vec<_> = self.view_holders(name, lock).take(most).collect();
        let mut queue: Vec<_> = self
            .waiters_of(lock)
            .flat_map(|waiters| waiters.iter().filter_map(waiter).take(most))
            .collect();
        queue.sort_by_key(|waiter| (waiter.is_client_away, waiter.queued_position));
        queue.truncate(most);
        let first = queue.first().filter(|first| !first.is_client_away);
        let first_waits_for = first.and_then(|first| self.obstacle_of(first, name));
        let delay = self.live_delay(lock);
        let exists = !holders.is_empty() || !queue.is_empty() || delay.is_some();
        exists.then(|| LockView {
            lock: name.clone(),
            limit: lock.limit,
            holder_count: count(holders.len(), lock.holder_count()),
            holders,
            first_waits_for,
            queue_length: count(queue.len(), self.waiter_count(lock)),
            queue,
            delay,
        })
    }

    /// The lock's delay, unless it is overdue.
    fn live_delay(&self, lock: &Lock) -> Option<Delay> {
        lock.delay.filter(|delay| !self.is_past(delay.until))
    }

    /// What keeps a request in the queue of `lock` from getting this lock.
    fn obstacle_of(&self, waiter: &WaiterView, lock: &LockName) -> Option<ObstacleView> {
        let wait = self.live_wait(waiter.queued_position)?;
        let locks = wait.locks_with(lock)?.iter().map(|it| (&it.lock, it.mode));
        self.obstacle_at(locks, Some(waiter.queued_position))
    }

    fn obstacle_at<'a>(
        &self,
        locks: impl IntoIterator<Item = (&'a LockName, Mode)>,
        place: Option<Position>,
    ) -> Option<ObstacleView> {
        locks.into_iter().find_map(|(name, mode)| {
            let reason = self.locks.get(name)?.obstacle(name, mode, place, self)?;
            Some(ObstacleView {
                lock: name.clone(),
                reason,
            })
        })
    }

    fn view_lease(&self, id: LeaseId, lease: &Lease) -> LeaseView {
        let waits = lease.waits.iter().filter_map(|waiting| {
            let wait = self.live_wait(waiting.queued_position)?;
            Some(WaitView {
                request: wait.request,
                locks: wait.locks.to_vec(),
                queued_position: waiting.queued_position,
                deadline: wait.deadline,
            })
        });
        LeaseView {
            lease: id,
            ttl_ms: lease.ttl_ms,
            owner: lease.owner.clone(),
            metadata: lease.metadata.clone(),
            principal: lease.principal.clone(),
            origin: lease.origin,
            deadline: lease.deadline,
            holds: lease.holds.iter().map(Grant::from).collect(),
            waits: waits.collect(),
        }
    }

    fn live_wait(&self, queued_position: Position) -> Option<&Wait> {
        self.waits
            .get(&queued_position)
            .map(Arc::as_ref)
            .filter(|wait| !self.is_past(wait.deadline))
    }
}

fn view_holder(lease: LeaseId, of: &Lease, hold: &Hold) -> HolderView {
    HolderView {
        lease,
        owner: of.owner.clone(),
        mode: hold.mode,
        token: hold.token,
        value: hold.value.clone(),
        granted_at: hold.granted_at,
        deadline: of.deadline,
        ttl_ms: of.ttl_ms,
    }
}
