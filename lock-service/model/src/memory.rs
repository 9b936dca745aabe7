//! Estimates how much memory the state takes, and how much a command would add. No response depends on the estimate, so
//! any build may change it. A node uses it to decide whether it proposes a command.
//!
//! Each number covers an item, its entries in the indexes, and the unused room in half-full tree nodes and arrays. A
//! text counts each time that it is used, because a state that was read from a snapshot shares few texts. Events and
//! access tokens do not count: clients cannot make them grow.

use crate::command::Needs;
use crate::decided_requests::{Decided, OlderAnswer, RequestEnd};
use crate::old_runs::Generation;
use crate::recent_changes::Subject;
use crate::state::{LastGrant, Lease, LockTable, Tombstone, Wait};
use crate::{
    Acquire, Command, History, LeaseId, LockChange, LockHeldReason, LockName, LockRequest,
    Metadata, Mode, Operation, Owner, Principal, RUNS_MAX, RecordedHold, Refusal, RequestId, Value,
};

const LEASE: u64 = 550;
/// A hold or a place in a queue, with its lock.
const HOLD: u64 = 520;
/// The set of holders of a lock that is not exclusive.
const HOLDERS: u64 = 330;
const WAIT: u64 = 950;
/// A lock in the list of a request that waits in a pool.
const LISTED: u64 = 64;
const DELAY: u64 = 440;
const TOMBSTONE: u64 = 500;
/// The lists of a lease that has finished requests.
const RECENT_ANSWERS: u64 = 450;
/// A finished request in its lease.
const RECENT_ANSWER: u64 = 260;
const OLDER_ANSWER: u64 = 420;
const REFUSAL: u64 = 130;
/// A fencing token in a list.
const TOKEN: u64 = 16;
const INDEXED_TOKEN: u64 = 80;
const METADATA: u64 = 600;
const METADATA_ENTRY: u64 = 80;
const RECENT_CHANGE: u64 = 220;
const HISTORY: u64 = 1_300;
const RECORDED_HOLD: u64 = 300;
const RUN: u64 = 80;
const OLD_RUN: u64 = 14;
const GENERATION: u64 = 1_000;
/// What a job can add to a history, with the longest run, message and note, and an owner that the default settings allow.
const JOB: u64 = 2_600;

/// About how much memory a command would add, and whose it would be.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Growth<'a> {
    pub bytes: u64,
    pub principal: Option<&'a Principal>,
    pub history: Option<HistoryGrowth>,
    /// The history that would have one more old run. Old runs are not a part of `bytes`.
    pub old_run_of: Option<&'a History>,
}

/// What a request would do to the history of its lock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HistoryGrowth {
    Begins,
    Extends,
}

impl LockTable {
    /// About how many bytes of memory the state takes.
    pub fn memory_bytes(&self) -> u64 {
        self.memory.total() + self.recent_changes.bytes()
    }

    /// The part of [`Self::memory_bytes`] that belongs to the leases of a principal.
    pub fn memory_bytes_of(&self, principal: &Principal) -> u64 {
        self.memory.of(principal)
    }

    /// The principal that uses the most memory, and its bytes.
    pub fn largest_memory_user(&self) -> Option<(&Principal, u64)> {
        self.memory.largest()
    }

    /// The part of [`Self::memory_bytes`] that histories take: all of them, or those that a principal has begun.
    pub fn history_bytes(&self, principal: Option<&Principal>) -> u64 {
        let all = &self.history_memory;
        principal.map_or(all.total(), |name| all.of(name))
    }

    /// The principal whose histories take the most memory.
    pub fn largest_history_user(&self) -> Option<&Principal> {
        self.history_memory.largest().map(|(name, _)| name)
    }

    /// About how much memory old runs take: all of them, or those of the histories that a principal has begun. This is
    /// not a part of [`Self::memory_bytes`].
    pub fn old_run_bytes(&self, principal: Option<&Principal>) -> u64 {
        let all = &self.old_run_memory;
        principal.map_or(all.total(), |name| all.of(name))
    }

    /// The principal whose old runs take the most memory.
    pub fn largest_old_run_user(&self) -> Option<&Principal> {
        self.old_run_memory.largest().map(|(name, _)| name)
    }

    /// What the command would add to this state. `None` for a repeat, and for all that only keeps, frees or
    /// administers.
    pub fn growth<'a>(&'a self, command: &'a Command) -> Option<Growth<'a>> {
        let (lease, bytes) = match &command.operation {
            Operation::OpenLease {
                lease,
                owner,
                metadata,
                ..
            } => {
                let is_new =
                    !self.leases.contains_key(lease) && !self.tombstones.contains_key(lease);
                (None, is_new.then(|| empty_lease_bytes(owner, metadata))?)
            }
            Operation::Acquire(acquire) => (Some(acquire.lease), self.acquire_bytes(acquire)?),
            // A cancel that comes before its request is remembered.
            Operation::Cancel { lease, request } => {
                let is_new = self.is_new_request(*lease, *request);
                (Some(*lease), is_new.then_some(TOMBSTONE + REFUSAL)?)
            }
            Operation::Update {
                lease,
                token,
                value,
            } => {
                let mut holds = self.leases.get(lease)?.holds.iter();
                let before = value_bytes(holds.find(|hold| hold.token == *token)?.value.as_ref());
                (
                    Some(*lease),
                    value_bytes(value.as_ref()).saturating_sub(before),
                )
            }
            Operation::CompareAndChange { owner, locks } => {
                let is_free = |name| self.locks.get(name).is_none_or(|lock| lock.is_free());
                let grants = locks.iter().filter_map(|compared| match &compared.change {
                    Some(LockChange::Grant { value, .. }) if is_free(&compared.lock) => Some(
                        empty_lease_bytes(owner, &Metadata::default())
                            + hold_bytes(&compared.lock, Mode::Exclusive)
                            + value_bytes(Some(value)),
                    ),
                    _ => None,
                });
                (None, grants.sum())
            }
            _ => return None,
        };
        let principal = match lease.and_then(|id| self.leases.get(&id)) {
            Some(lease) => lease.principal.as_ref(),
            None => command.principal.as_ref(),
        };
        let history = self.history_growth(command);
        (bytes > 0).then_some(Growth {
            bytes,
            principal,
            history,
            old_run_of: self.history_that_drops_a_run(command),
        })
    }

    /// `None` unless the command is a job's request whose run is not over.
    fn history_growth(&self, command: &Command) -> Option<HistoryGrowth> {
        let Operation::Acquire(acquire) = &command.operation else {
            return None;
        };
        let (job, lock) = (acquire.job()?, &acquire.locks.first()?.lock);
        if self.history(lock).is_none() {
            return Some(HistoryGrowth::Begins);
        }
        let over = self.refusal_for(lock, job);
        over.is_none().then_some(HistoryGrowth::Extends)
    }

    /// `None` unless the command requests a new run of a history that is full.
    fn history_that_drops_a_run(&self, command: &Command) -> Option<&History> {
        let Operation::Acquire(acquire) = &command.operation else {
            return None;
        };
        let (run, lock) = (
            &acquire.job()?.once.as_ref()?.run,
            &acquire.locks.first()?.lock,
        );
        self.history(lock).filter(|history| {
            history.runs.len() >= RUNS_MAX
                && !history.is_running(run)
                && self.last_attempt(lock, run).is_none()
        })
    }

    pub(crate) fn delay_bytes(lock: &LockName) -> u64 {
        DELAY + text_bytes(lock.bytes())
    }

    fn acquire_bytes(&self, acquire: &Acquire) -> Option<u64> {
        if !self.is_new_request(acquire.lease, acquire.request) {
            return None;
        }
        let mut bytes = request_bytes(&acquire.locks, acquire.value.as_ref(), acquire.needs());
        if acquire.job().is_some() {
            bytes += HISTORY + JOB;
        }
        if !self.leases.contains_key(&acquire.lease) {
            bytes += empty_lease_bytes(&acquire.owner, &Metadata::default());
        }
        Some(bytes + if acquire.wait_ms > 0 { WAIT } else { 0 })
    }

    /// Whether the state has no answer to this request yet.
    fn is_new_request(&self, id: LeaseId, request: RequestId) -> bool {
        let is_open = self.leases.get(&id).is_some_and(|lease| {
            lease.waiting(&request).is_some()
                || lease.holds.iter().any(|hold| hold.request == request)
        });
        !is_open && !self.tombstones.contains_key(&id) && self.decided(id, request).is_none()
    }
}

impl Lease {
    /// Without its waits.
    pub(crate) fn bytes(&self) -> u64 {
        empty_lease_bytes(&self.owner, &self.metadata) + self.changing_bytes()
    }

    /// The part of [`Self::bytes`] that changes while the lease lives.
    pub(crate) fn changing_bytes(&self) -> u64 {
        let holds = self.holds.iter();
        let holds = holds.map(|it| hold_bytes(&it.lock, it.mode) + value_bytes(it.value.as_ref()));
        let answers = match self.decided.bytes() {
            0 => 0,
            bytes => RECENT_ANSWERS + bytes,
        };
        holds.sum::<u64>() + answers + last_grant_bytes(self.last_grant.as_ref())
    }
}

impl Decided {
    /// While it is in its lease.
    pub(crate) fn bytes(&self) -> u64 {
        RECENT_ANSWER + request_end_bytes(self)
    }
}

impl Wait {
    /// Includes what the request will need when it is granted, because that cannot be refused.
    pub(crate) fn bytes(&self) -> u64 {
        let job = self.job.as_ref().map_or(0, |_| JOB);
        let alone = WAIT + request_bytes(&self.locks, self.value.as_ref(), self.needs) + job;
        alone - self.bytes_of_pool()
    }

    /// What the requests of a pool need only once: all locks but the one that each will get.
    pub(crate) fn bytes_of_pool(&self) -> u64 {
        self.places_of_pool() * (HOLD - LISTED)
    }
}

impl History {
    pub(crate) fn bytes(&self, lock: &LockName) -> u64 {
        let hold = |hold: &RecordedHold| {
            let message = hold.report.as_ref().and_then(|it| it.message.as_ref());
            RECORDED_HOLD
                + text_bytes(hold.owner.bytes())
                + hold.run().map_or(0, |run| text_bytes(run.bytes()))
                + message.map_or(0, |message| text_bytes(message.bytes()))
                + hold
                    .note
                    .as_ref()
                    .map_or(0, |note| text_bytes(note.bytes()))
        };
        let holds = self.holds.iter().chain(&self.last_success).map(hold);
        let runs = self
            .runs
            .iter()
            .map(|(run, _)| RUN + text_bytes(run.bytes()));
        let zone = self.time_zone.iter().map(|zone| text_bytes(zone.bytes()));
        HISTORY + text_bytes(lock.bytes()) + holds.chain(runs).chain(zone).sum::<u64>()
    }
}

impl Generation {
    pub(crate) fn bytes(&self, lock: &LockName) -> u64 {
        GENERATION + text_bytes(lock.bytes()) + OLD_RUN * self.records()
    }
}

impl Tombstone {
    pub(crate) fn bytes(&self) -> u64 {
        TOMBSTONE
            + last_grant_bytes(self.last_grant.as_ref())
            + self.last_refused.as_ref().map_or(0, request_end_bytes)
    }
}

impl OlderAnswer {
    pub(crate) fn bytes(&self) -> u64 {
        let tokens = self.decided.tokens().count() as u64;
        OLDER_ANSWER + request_end_bytes(&self.decided) + INDEXED_TOKEN * tokens
    }
}

impl Subject {
    pub(crate) fn bytes(&self) -> u64 {
        match self {
            Self::Key(lock) | Self::Delay(lock) | Self::History(lock) => {
                RECENT_CHANGE + text_bytes(lock.bytes())
            }
            Self::Grant(grant) => {
                // Two maps have a copy of the box.
                let (boxes, (lock, value)) = (2 * size_of_val(&**grant) as u64, &**grant);
                RECENT_CHANGE + boxes + text_bytes(lock.bytes()) + value_bytes(Some(value))
            }
            _ => RECENT_CHANGE,
        }
    }
}

/// A text has a header of 16 bytes, and the allocator rounds up by as much as a quarter.
fn text_bytes(length: usize) -> u64 {
    (length as u64 + 16) * 5 / 4
}

fn value_bytes(value: Option<&Value>) -> u64 {
    value.map_or(0, |value| text_bytes(value.bytes()))
}

fn empty_lease_bytes(owner: &Owner, metadata: &Metadata) -> u64 {
    let entry = |(key, value): (&str, &str)| {
        METADATA_ENTRY + text_bytes(key.len()) + text_bytes(value.len())
    };
    let map = if metadata.is_empty() { 0 } else { METADATA };
    LEASE + text_bytes(owner.bytes()) + map + metadata.iter().map(entry).sum::<u64>()
}

/// Without its value.
fn hold_bytes(lock: &LockName, mode: Mode) -> u64 {
    let holders = if mode == Mode::Exclusive { 0 } else { HOLDERS };
    HOLD + holders + text_bytes(lock.bytes())
}

fn request_bytes(locks: &[LockRequest], value: Option<&Value>, needs: Needs) -> u64 {
    let holds = locks.iter().map(|it| hold_bytes(&it.lock, it.mode));
    holds.sum::<u64>() + needs.count(locks.len()) as u64 * value_bytes(value)
}

fn last_grant_bytes(grant: Option<&LastGrant>) -> u64 {
    grant.map_or(0, |grant| TOKEN * grant.more.len() as u64)
}

fn request_end_bytes(decided: &Decided) -> u64 {
    let refusal = match &decided.end {
        RequestEnd::GrantEnded { more, .. } => return TOKEN * more.len() as u64,
        RequestEnd::Refused(refusal) => refusal.as_ref(),
    };
    let texts = match refusal {
        Refusal::LockHeld {
            lock,
            reason: LockHeldReason::Held { owner, .. },
            ..
        } => text_bytes(lock.bytes()) + text_bytes(owner.bytes()),
        Refusal::LockHeld { lock, .. }
        | Refusal::AlreadyHeld { lock, .. }
        | Refusal::AlreadyWaiting { lock, .. }
        | Refusal::ModeMismatch { lock, .. } => text_bytes(lock.bytes()),
        _ => 0,
    };
    REFUSAL + texts
}
