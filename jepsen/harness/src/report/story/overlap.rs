//! Explains why two clients held a lock at once. A cause is named only if a response proves it. It is called *likely* if
//! nothing in the history contradicts it, no fault competes with it, and it fits most findings of the check.

use itertools::Itertools;
use jepsen_checker::lock_checks::Grant;
use jepsen_checker::lock_operation::{LockAnswer, LockFunction, LockOperation, Mode};
use jepsen_checker::{EventIndex, OperationId};

use super::leases::{Leases, names_lock};
use super::{client_name, faults_during, last_event, operations_of};
use crate::run_directory::{CheckResult, FaultRecord, FindingRecord};

/// The checks whose findings name two grants that exclude each other.
const CHECKS: [&str; 3] = ["holder overlap", "early expiry", "confirmed overlap"];

pub(super) struct Overlap<'l> {
    leases: &'l Leases<'l>,
    first: &'l Grant,
    second: &'l Grant,
}

pub(super) struct Explanation {
    pub(super) blamed: OperationId,
    pub(super) conclusion: String,
}

impl<'l> Overlap<'l> {
    pub(super) fn of(
        check: &CheckResult,
        finding: &FindingRecord,
        leases: &'l Leases<'l>,
    ) -> Option<Self> {
        if !CHECKS.contains(&&*check.check) {
            return None;
        }
        let named = operations_of(leases.history(), finding);
        let is_named = |grant: &&Grant| named.iter().any(|it| it.id == grant.operation);
        let grants = leases.record.grants.iter().filter(is_named);
        let (first, second) = grants.collect_tuple()?;
        Some(Overlap {
            leases,
            first,
            second,
        })
    }

    pub(super) fn explain(
        &self,
        check: &CheckResult,
        faults: &[FaultRecord],
        clients: u64,
    ) -> Explanation {
        let name = |id| client_name(self.leases.history().operation(id), clients);
        let (first, second) = (name(self.first.operation), name(self.second.operation));
        let explanation = |blamed, conclusion| Explanation { blamed, conclusion };
        if let Some(renewal) = self.find_late_renewal() {
            let conclusion = format!(
                "Cause: a late renewal by {first} succeeded, although its TTL had expired and {second} had acquired the lock."
            );
            return explanation(renewal.id, conclusion);
        }
        let releases = self.find_late_releases();
        let freed = format!("freed the lock while {first} held it");
        let was_held = Some(true);
        if let Some(release) = releases
            .iter()
            .find(|it| it.answer == LockAnswer::Ok { was_held })
            && !self.has_fault(faults)
        {
            let by = name(release.id);
            return explanation(
                release.id,
                format!("Cause: a late release by {by} {freed}."),
            );
        }
        let overlaps = check.findings.iter();
        let similar = overlaps
            .filter_map(|finding| Overlap::of(check, finding, self.leases))
            .filter(|it| !it.find_late_releases().is_empty())
            .collect_vec();
        // Under a fault, the same sequence must also have occurred without one.
        if let Some(release) = releases.last()
            && 2 * similar.len() > check.findings.len()
            && similar.iter().any(|it| !it.has_fault(faults))
        {
            let by = releases
                .iter()
                .rev()
                .map(|it| name(it.id))
                .unique()
                .join(" or ");
            let (similar, all) = (similar.len(), check.findings.len());
            let conclusion = format!(
                "Likely cause: a late release by {by} {freed}. Such a release precedes {similar} of {all} examined overlaps."
            );
            return explanation(release.id, conclusion);
        }
        let what = if self.are_concurrent() {
            format!("The concurrent acquires of {first} and {second} both succeeded")
        } else {
            format!("The lock was granted to {second} while {first} still held it")
        };
        let conclusion = format!("{what}. The history does not show why.");
        explanation(self.second.operation, conclusion)
    }

    fn has_fault(&self, faults: &[FaultRecord]) -> bool {
        let [from_ns, until_ns] =
            [self.first.invoked, self.second.completed].map(|it| self.leases.time_ns(it));
        !faults_during(faults, from_ns, until_ns).is_empty()
    }

    /// Whether both acquires were in flight together, without the second one waiting in a queue.
    fn are_concurrent(&self) -> bool {
        let second = self.leases.history().operation(self.second.operation);
        let wait_ms = second.input.field("wait_ms").and_then(|it| it.as_integer());
        self.second.invoked < self.first.completed && wait_ms.unwrap_or(0) == 0
    }

    /// Finds a successful renewal by the first holder, if all of them since its expiry came after the second grant.
    fn find_late_renewal(&self) -> Option<&'l LockOperation> {
        let life = self.leases.life(self.first, self.second.completed);
        let expired_ns = life.expired_ns?;
        let mut renewals = self.leases.record.renewals.iter();
        renewals
            .find(|it| {
                it.holder == self.first.holder && self.leases.time_ns(it.invoked) > expired_ns
            })
            .filter(|it| it.invoked > self.second.completed)
    }

    /// Finds the releases by earlier holders that can have freed the lock between the two grants.
    fn find_late_releases(&self) -> Vec<&'l LockOperation> {
        let (leases, first) = (self.leases, self.first);
        let has_expired = leases
            .life(first, self.second.completed)
            .expired_ns
            .is_some();
        if first.mode != Mode::Exclusive || self.are_concurrent() || has_expired {
            return Vec::new();
        }
        let still_held = self.find_last_sign_of_hold();
        let was_held = Some(false);
        let is_late = |release: &&LockOperation| {
            leases.grant_of(release.id).is_some_and(|old| {
                let had_expired = || leases.life(old, release.invoked).expired_ns.is_some();
                old.completed < first.completed
                    && (release.invoked > first.completed
                        || release.answer == LockAnswer::Unknown && had_expired())
            })
        };
        let releases = leases.record.releases.iter();
        releases
            .filter(|it| it.function == LockFunction::Release && names_lock(it, &first.lock))
            .filter(|it| it.holder != first.holder && it.answer != LockAnswer::Ok { was_held })
            .filter(|it| it.invoked < self.second.completed)
            .filter(|it| last_event(leases.history().operation(it.id)) > still_held)
            .filter(is_late)
            .collect()
    }

    /// Finds the last request that shows the lock to be held before the second grant: a rejected acquire, or else the
    /// first grant itself.
    fn find_last_sign_of_hold(&self) -> EventIndex {
        let is_rejected = |it: &&LockOperation| {
            matches!(&it.answer, LockAnswer::Failed { code, .. } if code == "lock_held")
                && names_lock(it, &self.first.lock)
                && it.completed < Some(self.second.invoked)
        };
        let rejections = self.leases.operations().filter(is_rejected);
        rejections.fold(self.first.completed, |last, it| last.max(it.invoked))
    }
}
