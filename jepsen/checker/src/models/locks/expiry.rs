//! Works out when leases may expire. An expiry is a call that no client made. The call is pending from the earliest
//! moment at which the lease may expire: see docs/internals/rules.md, "What an observer may assume".
//!
//! A lease lives for at least [`shortest_life_ns`] after its last renewal or grant was requested. After that, the lease
//! may expire at any time, or never.

use std::collections::BTreeMap;

use super::call::{Action, LockCall, TimedLockCall};
use crate::lock_operation::{LockOperation, shortest_life_ns};
use crate::{EventIndex, History, Malformed, Moment, OperationId, Origin};

/// The earliest time at which the lease of a grant or renewal may expire.
pub(super) fn deadline_ns(history: &History, operation: &LockOperation) -> Result<u64, Malformed> {
    let event = history.event(operation.invoked);
    let requested_ns = event.time_ns.ok_or_else(|| {
        let function = &event.function;
        let problem =
            format!("`{function}` has no `time`, which decides when its lease may expire");
        Malformed::new(event.line, problem)
    })?;
    Ok(requested_ns.saturating_add(shortest_life_ns(operation.ttl_ms)))
}

/// Creates an expiry call for each grant and renewal in `calls`. No expiry is needed if the lease was certainly
/// renewed, or certainly gave back all its locks, before it could expire.
pub(super) fn expirations(
    history: &History,
    operations: &[OperationId],
    calls: &[TimedLockCall],
) -> Vec<TimedLockCall> {
    let times = rising_times(history, operations);
    let mut by_lease: BTreeMap<u32, Vec<&TimedLockCall>> = BTreeMap::new();
    for timed in calls {
        by_lease.entry(timed.call.holder).or_default().push(timed);
    }
    let mut expirations = Vec::new();
    for (holder, calls) in by_lease {
        let acquired: Vec<usize> = calls
            .iter()
            .filter_map(|timed| match &timed.call.action {
                Action::Acquire { grants, .. } => Some(grants.len()),
                _ => None,
            })
            .collect();
        for (at, timed) in calls.iter().enumerate() {
            let (Action::Acquire { deadline_ns, .. } | Action::Renew { deadline_ns }) =
                timed.call.action
            else {
                continue;
            };
            let first = times.partition_point(|(time_ns, _)| *time_ns < deadline_ns);
            let Some((_, may_expire)) = times.get(first) else {
                continue;
            };
            let may_expire = Moment::just_before(*may_expire).max(timed.invoked);
            let makes_it_impossible = |later: &&TimedLockCall| {
                let does = match &later.call.action {
                    Action::Acquire {
                        deadline_ns: new, ..
                    }
                    | Action::Renew { deadline_ns: new } => *new > deadline_ns,
                    Action::Release(all) => all.permits.is_none() && acquired == [all.locks.len()],
                    action => *action == Action::Revoke,
                };
                let follows = timed
                    .returned
                    .is_some_and(|returned| returned < later.invoked);
                does && follows && later.returned.is_some_and(|returned| returned < may_expire)
            };
            let mut in_time = calls[at + 1..]
                .iter()
                .take_while(|call| call.invoked < may_expire);
            if !in_time.any(makes_it_impossible) {
                expirations.push(TimedLockCall {
                    call: LockCall {
                        holder,
                        action: Action::Expire { deadline_ns },
                    },
                    origin: Origin::Derived(timed.origin.operation()),
                    invoked: may_expire,
                    returned: None,
                    follows: None,
                });
            }
        }
    }
    expirations
}

/// The events of these operations, with their times. An event is left out unless it is later than all events before it.
fn rising_times(history: &History, operations: &[OperationId]) -> Vec<(u64, EventIndex)> {
    let mut events: Vec<EventIndex> = operations
        .iter()
        .flat_map(|id| history.operation(*id).events())
        .collect();
    events.sort_unstable();
    let mut rising: Vec<(u64, EventIndex)> = Vec::new();
    for event in events {
        if let Some(time_ns) = history.time_ns(event)
            && rising.last().is_none_or(|(latest, _)| time_ns > *latest)
        {
            rising.push((time_ns, event));
        }
    }
    rising
}
