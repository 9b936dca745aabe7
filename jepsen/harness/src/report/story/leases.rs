//! Looks up what a history shows about each lease: its grant, its renewals, and its release or expiry.

use std::collections::BTreeMap;

use jepsen_checker::lock_checks::{Grant, GrantHistory};
use jepsen_checker::lock_operation::{
    LockAnswer, LockFunction, LockOperation, LockReader, shortest_life_ns,
};
use jepsen_checker::{EventIndex, History, OperationId, Value};

pub(super) struct Leases<'h> {
    pub(super) record: GrantHistory<'h>,
    operations: BTreeMap<OperationId, LockOperation>,
}

/// What happened to a grant up to some event.
pub(super) struct Life {
    /// The last successful renewal that was sent before the TTL expired.
    pub(super) last_renewal: Option<OperationId>,
    /// The first release, if it was sent before the TTL expired.
    pub(super) release: Option<OperationId>,
    /// When the TTL expired. `None` if it did not, or if the history cannot tell.
    pub(super) expired_ns: Option<u64>,
}

impl<'h> Leases<'h> {
    /// Returns `None` for a malformed history, which no check has accepted either.
    pub(super) fn read(history: &'h History) -> Option<Self> {
        let mut reader = LockReader::new(history);
        let mut operations = BTreeMap::new();
        for operation in history.operations() {
            operations.extend(reader.read(operation).ok()?.map(|it| (it.id, it)));
        }
        let record = GrantHistory::read(history).ok()?;
        Some(Leases { record, operations })
    }

    pub(super) fn history(&self) -> &'h History {
        self.record.history
    }

    pub(super) fn time_ns(&self, event: EventIndex) -> u64 {
        self.history().time_ns(event).unwrap_or(0)
    }

    pub(super) fn operation(&self, id: OperationId) -> Option<&LockOperation> {
        self.operations.get(&id)
    }

    /// All lock operations, in the order of their invocations.
    pub(super) fn operations(&self) -> impl Iterator<Item = &LockOperation> {
        self.operations.values()
    }

    /// The grant that an acquire got, or that a renewal or release refers to.
    pub(super) fn grant_of(&self, id: OperationId) -> Option<&Grant> {
        let operation = self.operation(id)?;
        let mut grants = self.record.grants.iter();
        if operation.function == LockFunction::Acquire {
            return grants.find(|grant| grant.operation == id);
        }
        grants.rfind(|grant| {
            grant.holder == operation.holder
                && grant.completed < operation.invoked
                && (operation.locks.is_empty() || names_lock(operation, &grant.lock))
        })
    }

    /// The tester records the kill of a client as a release of each of its leases.
    pub(super) fn is_kill(&self, id: OperationId) -> bool {
        self.history().operation(id).input.field("killed") == Some(&Value::Bool(true))
    }

    pub(super) fn next_grant(&self, lock: &Value, after: EventIndex) -> Option<&Grant> {
        let mut grants = self.record.grants.iter();
        grants.find(|it| it.lock == *lock && it.completed > after)
    }

    pub(super) fn life(&self, grant: &Grant, end: EventIndex) -> Life {
        let release = self.record.releases_of(grant).find(|it| it.invoked < end);
        let end = release.map_or(end, |it| it.invoked);
        let acquire = self.history().operation(grant.operation);
        // The history does not show the renewals of a library that renews in the background.
        let mut deadline_ns = self
            .deadline_ns(grant, grant.ttl_ms, grant.invoked, grant.completed)
            .filter(|_| acquire.input.field("auto_renew") != Some(&Value::Bool(true)));
        let mut last_renewal = None;
        let extensions = self.operations().filter(|it| {
            matches!(it.function, LockFunction::Renew | LockFunction::Acquire)
                && it.holder == grant.holder
                && (grant.completed..end).contains(&it.invoked)
        });
        for it in extensions {
            if deadline_ns.is_some_and(|deadline_ns| deadline_ns < self.time_ns(it.invoked)) {
                break;
            }
            match (it.function, &it.answer, it.completed) {
                (LockFunction::Renew, LockAnswer::Failed { .. }, _) => {}
                (LockFunction::Renew, _, Some(completed)) => {
                    last_renewal = Some(it.id);
                    deadline_ns = self.deadline_ns(grant, it.ttl_ms, it.invoked, completed);
                }
                // This request may have extended the lease.
                _ => deadline_ns = None,
            }
        }
        let expired_ns = deadline_ns.filter(|deadline_ns| *deadline_ns < self.time_ns(end));
        Life {
            last_renewal,
            release: release.filter(|_| expired_ns.is_none()).map(|it| it.id),
            expired_ns,
        }
    }

    /// A TTL starts between a request and its response. Returns its latest possible expiry, or the moment before the next
    /// grant of the lock if the TTL can have expired by then.
    fn deadline_ns(
        &self,
        grant: &Grant,
        ttl_ms: Option<u64>,
        invoked: EventIndex,
        completed: EventIndex,
    ) -> Option<u64> {
        let ttl_ns = ttl_ms?.saturating_mul(1_000_000);
        let latest_ns = self.time_ns(completed).saturating_add(ttl_ns);
        // An acquire that waited for long says too little about the start of its TTL.
        let earliest_ns = self
            .time_ns(invoked)
            .saturating_add(shortest_life_ns(ttl_ms))
            .max(latest_ns - ttl_ns / 4);
        let next = self.next_grant(&grant.lock, completed);
        let next_ns = next.map(|it| self.time_ns(it.completed).saturating_sub(1));
        let next_ns = next_ns.filter(|it| (earliest_ns..latest_ns).contains(it));
        Some(next_ns.unwrap_or(latest_ns))
    }
}

pub(super) fn names_lock(operation: &LockOperation, lock: &Value) -> bool {
    operation.locks.iter().any(|it| it.name == *lock)
}
