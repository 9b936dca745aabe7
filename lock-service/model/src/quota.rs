//! Quotas: how much of the cluster one principal (one access token) can use. Quotas are part of the replicated state,
//! so they count the principal's requests to all nodes together.

use serde::{Deserialize, Serialize};

/// How much each principal can have at once. The defaults are half of what the default [`Settings`](crate::Settings)
/// allow the whole cluster, so that one principal cannot use up the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Quota {
    /// Live leases. Default 125,000.
    pub leases_max: u64,
    /// Live leases plus tombstones. Default 500,000.
    pub tombstones_max: u64,
    /// Places in the queues of locks. A request that waits for three locks takes three places. Each further request of a
    /// pool takes one. Default 100,000.
    pub queue_places_max: u64,
    /// Places in queues, plus locks that are held or delayed. Default 500,000. This limit applies since model version
    /// 4. The normal encoding leaves the field out, so that older builds can read the quota.
    #[serde(skip)]
    pub locks_max: u64,
}

impl Default for Quota {
    fn default() -> Self {
        Self {
            leases_max: 125_000,
            tombstones_max: 500_000,
            queue_places_max: 100_000,
            locks_max: 500_000,
        }
    }
}

/// New limits for the [`Quota`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct QuotaChange {
    pub leases_max: u64,
    pub tombstones_max: u64,
    pub queue_places_max: u64,
    /// `None` keeps this limit.
    pub locks_max: Option<u64>,
}

impl QuotaChange {
    pub(crate) fn over(self, before: Quota) -> Quota {
        Quota {
            leases_max: self.leases_max,
            tombstones_max: self.tombstones_max,
            queue_places_max: self.queue_places_max,
            locks_max: self.locks_max.unwrap_or(before.locks_max),
        }
    }
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Usage {
    pub leases: u64,
    pub tombstones: u64,
    pub queue_places: u64,
    /// Locks that the principal's leases hold, plus locks that are delayed because of these leases, plus the histories
    /// that they have begun. A lock that is held during its minimum hold counts twice.
    pub locks: u64,
}

#[cfg(test)]
mod tests {
    use crate::commands::{Words, command};
    use crate::{Entry, Limit, LockTable, Refusal, Response, Timestamp};

    /// Before version 4, a node with an older build would grant the lock. So all nodes must grant it.
    #[test]
    fn locks_max_applies_from_version_4_on() {
        let mut table = LockTable::new();
        let apply = |table: &mut LockTable, line| {
            let (index, now) = (table.last_position().index + 1, Timestamp(0));
            let command = command(&mut Words::of(line)).unwrap();
            table.apply(Entry { index, now }, &command.into()).response
        };
        apply(&mut table, "bootstrap version=3");
        table.quota.locks_max = 1;
        apply(&mut table, "change first free grant A v never by=ci");
        let second = apply(&mut table, "change second free grant B v never by=ci");
        assert_eq!(second, Response::LocksChanged);
        apply(&mut table, "model-version 4");
        let third = apply(&mut table, "change third free grant C v never by=ci");
        let (limit, max) = (Limit::LocksOfPrincipal, 1);
        let refusal = Refusal::LimitReached { limit, max };
        assert_eq!(third, Response::Refused(refusal));
    }
}
