//! Bugs that `palisade-jepsen self-test` or the simulation must find.
//!
//! The rules contain no code for a [`ModelBug`]. It changes the state or the command before or after the rules run.

use std::collections::BTreeSet;

use crate::state::{LockTable, change_lock};
use crate::{
    Command, Entry, EntryOutcome, Frozen, JobResult, LeaseId, LockName, Operation, Position,
    Released, RequestId, Response, Timestamp, FencingToken,
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ModelBug {
    /// A renewal returns a new deadline, but the lease keeps its old deadline.
    ExpiryIgnoresRenewal,
    /// A release with a wrong fencing token releases everything that the lease holds.
    ReleaseWithoutTokenCheck,
    /// A snapshot stores the largest fencing token that is held, in place of the fencing token counter.
    SnapshotWithoutTokenCounter,
    /// A snapshot lacks finished requests and ended leases.
    SnapshotWithoutEndedGrants,
    /// A snapshot lacks the newest event.
    SnapshotWithoutNewestEvent,
    /// A waiting lease does not expire, and is granted its locks.
    GrantToADeadLease,
    /// The second request in a queue is granted before the first.
    WaiterSkipped,
}

impl ModelBug {
    /// Does what [`LockTable::apply`] does, with this bug.
    pub fn apply(self, table: &mut LockTable, at: Entry, command: &Command) -> EntryOutcome {
        match (self, &command.operation) {
            (Self::ExpiryIgnoresRenewal, Operation::Renew { leases }) => {
                let before = deadlines(table, leases);
                let outcome = table.apply(at, command);
                for (id, deadline) in before {
                    set_deadline(table, id, deadline);
                }
                outcome
            }
            (Self::ReleaseWithoutTokenCheck, Operation::Release { lease, tokens }) => {
                release_everything(table, at, *lease, tokens)
            }
            (Self::GrantToADeadLease, _) => {
                renew_waiting(table, at.now);
                table.apply(at, command)
            }
            (Self::WaiterSkipped, _) => {
                let skipped = remove_first_waiters(table);
                let outcome = table.apply(at, command);
                restore_waiters(table, &skipped);
                outcome
            }
            _ => table.apply(at, command),
        }
    }

    /// Does what [`LockTable::freeze`] does, with this bug.
    #[must_use]
    pub fn freeze(self, table: &LockTable) -> Frozen {
        let mut table = table.clone();
        match self {
            Self::SnapshotWithoutNewestEvent => drop(table.events.pop_back()),
            Self::SnapshotWithoutEndedGrants => forget_ended(&mut table),
            Self::SnapshotWithoutTokenCounter => {
                let largest = table
                    .leases
                    .iter()
                    .flat_map(|(_, lease)| &lease.holds)
                    .map(|hold| hold.token)
                    .max();
                table.token_counter = largest.unwrap_or_default();
                // Ended leases remember larger fencing tokens, so `LockTable::read` would reject the snapshot.
                forget_ended(&mut table);
            }
            _ => {}
        }
        table.freeze()
    }
}

/// The result that a run remembers of its last attempt.
pub(crate) fn result_of_attempt(reported: Option<JobResult>) -> Option<JobResult> {
    match std::env::var("PALISADE_PLANTED_BUG").as_deref() {
        Ok("success-is-forgotten") => None,
        Ok("unfinished-run-is-done") => reported.or(Some(JobResult::Succeeded)),
        _ => reported,
    }
}

fn deadlines(table: &LockTable, leases: &[LeaseId]) -> Vec<(LeaseId, Timestamp)> {
    let deadline_of = |id: &LeaseId| Some((*id, table.leases.get(id)?.deadline));
    leases.iter().filter_map(deadline_of).collect()
}

fn set_deadline(table: &mut LockTable, id: LeaseId, deadline: Timestamp) {
    if let Some(lease) = table.lease_mut(id) {
        let before = std::mem::replace(&mut lease.deadline, deadline);
        table.move_deadline(id, before, deadline);
    }
}

fn release_everything(
    table: &mut LockTable,
    at: Entry,
    lease: LeaseId,
    tokens: &[FencingToken],
) -> EntryOutcome {
    let holds = table.leases.get(&lease).map(|lease| &lease.holds);
    let held: Vec<FencingToken> = holds.into_iter().flatten().map(|hold| hold.token).collect();
    let given = if held.is_empty() {
        tokens.to_vec()
    } else {
        held.clone()
    };
    let release = Operation::Release {
        lease,
        tokens: given,
    };
    let mut outcome = table.apply(at, &release.into());
    if let Response::Released(released) = &mut outcome.response {
        let answer = |token: &FencingToken| Released {
            token: *token,
            was_held: held.contains(token),
        };
        *released = tokens.iter().map(answer).collect();
    }
    outcome
}

/// Renews the leases that have expired by `now` and wait for a lock.
fn renew_waiting(table: &mut LockTable, now: Timestamp) {
    let now = now.max(table.clock);
    let renewed: Vec<_> = table
        .leases
        .iter()
        .filter(|(_, lease)| lease.deadline <= now && !lease.waits.is_empty())
        .map(|(id, lease)| (*id, now.plus_ms(lease.ttl_ms)))
        .collect();
    for (id, deadline) in renewed {
        set_deadline(table, id, deadline);
    }
}

/// Removes the first request from each queue of two or more requests, unless that request waits for several locks.
fn remove_first_waiters(table: &mut LockTable) -> BTreeSet<(LockName, Position)> {
    let first: BTreeSet<_> = table
        .locks
        .iter()
        .filter_map(|(name, lock)| {
            let queue = &lock.waiters.queue;
            let place = queue.iter().next().filter(|_| queue.len() > 1)?;
            let waits_for_one = table.waits.get(&place)?.locks.len() == 1;
            waits_for_one.then(|| (name.clone(), place))
        })
        .collect();
    for (name, place) in &first {
        change_lock(&mut table.locks, name, |lock| {
            lock.waiters.queue.remove(*place);
        });
    }
    first
}

fn restore_waiters(table: &mut LockTable, waiters: &BTreeSet<(LockName, Position)>) {
    for (_, place) in waiters {
        if let Some(wait) = table.waits.get(place).cloned() {
            table.join_queues(*place, &wait, None);
        }
    }
}

/// Removes all tombstones, and the finished requests of all live leases.
/// Forgets the finished requests for which their leases have no more room.
pub fn forget_older_answers(table: &mut LockTable) {
    for key in table.older_answers.by_request.clone().keys() {
        table.remove_answer(key);
    }
}

fn forget_ended(table: &mut LockTable) {
    forget_older_answers(table);
    let ended: Vec<LeaseId> = table.tombstones.iter().map(|(id, _)| *id).collect();
    for id in ended {
        table.remove_tombstone(id);
    }
    let live: Vec<LeaseId> = table.leases.iter().map(|(id, _)| *id).collect();
    for id in live {
        if let Some(lease) = table.lease_mut(id) {
            lease.decided = Default::default();
            // Blank the last grant, but keep it: `LockTable::read` would reject the lease without it.
            if let Some(grant) = &mut lease.last_grant {
                grant.request = RequestId::NONE;
                (grant.token, grant.more) = Default::default();
            }
        }
    }
}
