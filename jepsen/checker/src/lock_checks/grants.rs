//! Collects the grants, renewals and releases of a history. A request that was sent several times counts once.

use std::collections::HashMap;
use std::sync::Arc;

use crate::lock_operation::{Holder, LockAnswer, LockFunction, LockOperation, LockReader, Mode};
use crate::{EventIndex, History, Malformed, OperationId, Value};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Grant {
    /// The first operation that was answered with this grant.
    pub operation: OperationId,
    pub lock: Value,
    pub mode: Mode,
    pub token: Option<u64>,
    pub holder: Holder,
    pub ttl_ms: Option<u64>,
    /// When the request was first sent.
    pub invoked: EventIndex,
    /// When this grant was first answered.
    pub completed: EventIndex,
}

impl Grant {
    /// Whether `release` may have ended this hold. The caller has checked that both have the same holder.
    fn may_be_ended_by(&self, release: &LockOperation) -> bool {
        let same_token = |token: Option<u64>| match (token, self.token) {
            (Some(presented), Some(granted)) => presented == granted,
            _ => true,
        };
        let names_lock = release
            .locks
            .iter()
            .any(|lock| lock.name == self.lock && same_token(lock.token));
        let ends_later = |completed| completed > self.invoked;
        (names_lock || release.locks.is_empty()) && release.completed.is_none_or(ends_later)
    }
}

/// What a history says about who held which lock.
#[derive(Clone, Debug)]
pub struct GrantHistory<'h> {
    pub history: &'h History,
    /// The grants, sorted by completion.
    pub grants: Vec<Grant>,
    /// The successful renewals, sorted by invocation.
    pub renewals: Vec<LockOperation>,
    /// The releases, cancels and revocations that did not fail, sorted by invocation.
    pub releases: Vec<LockOperation>,
    releases_by_holder: HashMap<Holder, Vec<usize>>,
}

impl<'h> GrantHistory<'h> {
    /// Reads the lock operations of a history, and ignores all others.
    pub fn read(history: &'h History) -> Result<Self, Malformed> {
        let mut record = GrantHistory {
            history,
            grants: Vec::new(),
            renewals: Vec::new(),
            releases: Vec::new(),
            releases_by_holder: HashMap::new(),
        };
        let mut requests = Requests::default();
        let mut reader = LockReader::new(history);
        for operation in history.operations() {
            let Some(operation) = reader.read(operation)? else {
                continue;
            };
            match (operation.function, &operation.answer) {
                (LockFunction::Acquire, _) => requests.add(&operation, &mut record.grants),
                (LockFunction::Renew, LockAnswer::Ok { .. }) => record.renewals.push(operation),
                (LockFunction::Renew, _) | (_, LockAnswer::Failed { .. }) => {}
                _ => {
                    let by_holder = record.releases_by_holder.entry(operation.holder.clone());
                    by_holder.or_default().push(record.releases.len());
                    record.releases.push(operation);
                }
            }
        }
        record.grants.sort_by_key(|grant| grant.completed);
        Ok(record)
    }

    /// The releases, cancels and revocations that may have ended a hold.
    pub fn releases_of<'g>(&'g self, grant: &'g Grant) -> impl Iterator<Item = &'g LockOperation> {
        self.releases_by_holder
            .get(&grant.holder)
            .into_iter()
            .flatten()
            .map(|&at| &self.releases[at])
            .filter(|release| grant.may_be_ended_by(release))
    }
}

/// Recognises repeated requests by their holder and request id.
#[derive(Default)]
struct Requests {
    first_sent: HashMap<(Holder, Arc<str>), EventIndex>,
    /// Maps holder, request id and lock to an index in the list of grants.
    granted: HashMap<(Holder, Arc<str>, Value), usize>,
}

impl Requests {
    fn add(&mut self, acquire: &LockOperation, grants: &mut Vec<Grant>) {
        let holder = &acquire.holder;
        let mut invoked = acquire.invoked;
        if let Some(request) = &acquire.request {
            let key = (holder.clone(), request.clone());
            invoked = *self.first_sent.entry(key).or_insert(invoked);
        }
        let (LockAnswer::Ok { .. }, Some(completed)) = (&acquire.answer, acquire.completed) else {
            return;
        };
        for lock in &acquire.locks {
            if let Some(request) = &acquire.request {
                let key = (holder.clone(), request.clone(), lock.name.clone());
                // If a repeated request gets a different fencing token, it counts as a new grant.
                let known = self.granted.get(&key).map(|&at| &mut grants[at]);
                if let Some(known) = known.filter(|known| known.token == lock.token) {
                    known.completed = known.completed.min(completed);
                    continue;
                }
                self.granted.insert(key, grants.len());
            }
            grants.push(Grant {
                operation: acquire.id,
                lock: lock.name.clone(),
                mode: lock.mode.unwrap_or(Mode::Exclusive),
                token: lock.token,
                holder: holder.clone(),
                ttl_ms: acquire.ttl_ms,
                invoked,
                completed,
            });
        }
    }
}
