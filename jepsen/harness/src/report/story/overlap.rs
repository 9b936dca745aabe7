//! Explains why two clients held a lock at once. A cause is named only if a response proves it. It is called *likely* if
//! nothing in the history contradicts it, no fault competes with it, and it fits most findings of the check.

use itertools::Itertools;
use jepsen_checker::lock_checks::Grant;
use jepsen_checker::lock_operation::{LockAnswer, LockFunction, LockOperation, Mode};
use jepsen_checker::{EventIndex, OperationId, OperationOutcome};

use super::leases::{Leases, names_lock};
use super::{client_fault_steps, client_name, faults_during, last_event, operations_of};
use crate::report::{duration_text, seconds_text};
use crate::run_directory::{CheckResult, FaultRecord, FindingRecord};
use crate::system::may_wait;
use crate::workload::trials::SERVER_FAULT;

/// The checks whose findings name two grants that exclude each other.
const CHECKS: [&str; 3] = ["holder overlap", "early expiry", CONFIRMED];
/// This check compares what clients believe, so the second grant itself may be correct.
const CONFIRMED: &str = "confirmed overlap";

pub(super) struct Overlap<'l> {
    leases: &'l Leases<'l>,
    pub(super) first: &'l Grant,
    second: &'l Grant,
}

pub(super) struct Explanation {
    pub(super) blamed: OperationId,
    /// A further operation that the conclusion mentions.
    pub(super) mentioned: Option<OperationId>,
    pub(super) conclusion: String,
    is_proven: bool,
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

    /// If the cause of this overlap is not proven, also tells of another one of the check whose cause is.
    pub(super) fn explain(
        &self,
        check: &CheckResult,
        faults: &[FaultRecord],
        clients: u64,
    ) -> Explanation {
        let mut explanation = self.explain_alone(check, faults, clients);
        let findings = check.findings.iter();
        let mut overlaps = findings
            .filter_map(|finding| Overlap::of(check, finding, self.leases))
            .map(|it| (it.second, it.explain_alone(check, faults, clients)));
        if !explanation.is_proven
            && let Some((second, other)) = overlaps.find(|(_, it)| it.is_proven)
        {
            explanation.conclusion += &format!(
                " Another overlap, of {} at {}, has proof. {}",
                second.lock,
                seconds_text(self.leases.time_ns(second.completed)),
                other.conclusion
            );
        }
        explanation
    }

    fn explain_alone(
        &self,
        check: &CheckResult,
        faults: &[FaultRecord],
        clients: u64,
    ) -> Explanation {
        let name = |id| client_name(self.leases.history().operation(id), clients);
        // Names the client of a grant in a sentence that has already named the client of another operation.
        let other = |grant: &Grant, than| match name(grant.operation) {
            client if client == name(than) => "another lease of the same client".to_owned(),
            client => client,
        };
        let explanation = |blamed, conclusion| Explanation {
            blamed,
            mentioned: None,
            conclusion,
            is_proven: false,
        };
        let proof = |blamed, cause: String| Explanation {
            is_proven: true,
            ..explanation(blamed, format!("Cause: {cause}."))
        };
        if check.check == CONFIRMED
            && let Some(finding) = check.findings.first()
            && (finding.trial.is_none() || self.may_have_lost_lock(clients))
            && let Some(belief) = operations_of(self.leases.history(), finding).last()
        {
            let (by, successor) = (name(belief.id), other(self.second, belief.id));
            let conclusion = format!(
                "The lock went to {successor}, but {by} did not notice that it had lost it."
            );
            return explanation(belief.id, conclusion);
        }
        let blame_renewal = |id, successor| {
            let (by, successor) = (name(id), other(successor, id));
            let cause = format!(
                "a late renewal by {by} succeeded, although its TTL had expired and {successor} had acquired the lock"
            );
            proof(id, cause)
        };
        if let Some(renewal) = self.find_late_renewal(self.first, self.second) {
            return blame_renewal(renewal.id, self.second);
        }
        let releases = self.find_late_releases();
        // A release is not at fault if a renewal has just given the lock back to its client.
        for release in &releases {
            if let Some(old) = self.leases.grant_of(release.id)
                && let Some(renewal) = self.find_late_renewal(old, self.first)
                && renewal.invoked < release.invoked
            {
                return Explanation {
                    mentioned: Some(release.id),
                    ..blame_renewal(renewal.id, self.first)
                };
            }
        }
        let freed = |id| {
            let (by, holder) = (name(id), other(self.first, id));
            format!("a late release by {by} freed the lock while {holder} held it")
        };
        let was_held = Some(true);
        if let Some(release) = releases.iter().find(|it| {
            it.answer == LockAnswer::Ok { was_held } && it.invoked > self.first.completed
        }) && !self.has_fault(faults)
        {
            return proof(release.id, freed(release.id));
        }
        if let [others @ .., release] = &releases[..]
            && let Some((similar, all)) = self.count_late_releases(check, faults)
        {
            let mut conclusion = format!(
                "Likely cause: {}. Such a release precedes {similar} of {all} examined overlaps.",
                freed(release.id)
            );
            if release.invoked < self.first.completed {
                conclusion += " The lock changed hands after this release had started.";
            }
            if !others.is_empty() {
                let by = others.iter().map(|it| name(it.id)).unique().join(" or ");
                conclusion += &format!(" A late release by {by} could also have freed it.");
            }
            return explanation(release.id, conclusion);
        }
        if let Some(renewal) = self
            .find_failed_renewal()
            .filter(|_| !self.has_fault(faults))
        {
            let by = name(renewal.id);
            return explanation(
                renewal.id,
                format!(
                    "Likely cause: an unsuccessful renewal by {by} freed the lock before its TTL had expired."
                ),
            );
        }
        let id = self.second.operation;
        let what = self.describe(&other(self.first, id), &name(id));
        explanation(id, format!("{what}. The history does not show why."))
    }

    /// Whether the first holder's TTL has expired before the second grant, or the trial's fault has hit it or the server.
    fn may_have_lost_lock(&self, clients: u64) -> bool {
        let (leases, first, end) = (self.leases, self.first, self.second.completed);
        let holder = client_name(leases.history().operation(first.operation), clients);
        let faults = client_fault_steps(leases.history(), &[&first.lock]);
        let mut earlier = faults.iter().filter(|it| it.time_ns < leases.time_ns(end));
        leases.life(first, end).expired_ns.is_some()
            || earlier.any(|it| it.actor == holder || it.text.starts_with(SERVER_FAULT))
    }

    fn describe(&self, first: &str, second: &str) -> String {
        if let (
            Mode::Permits { .. },
            Mode::Permits {
                limit: Some(limit), ..
            },
        ) = (self.first.mode, self.second.mode)
        {
            return format!(
                "The grant to {second} exceeded the limit of {limit} permits. One of the holders was {first}"
            );
        }
        if self.are_concurrent() {
            return format!("Concurrent acquires by {second} and {first} both succeeded");
        }
        let leases = self.leases;
        let renewal = leases.life(self.first, self.second.completed).last_renewal;
        let last = leases
            .history()
            .operation(renewal.unwrap_or(self.first.operation));
        let [last_ns, granted_ns] =
            [last_event(last), self.second.completed].map(|it| leases.time_ns(it));
        format!(
            "The lock was granted to {second} while {first} still held it, {} after the holder's {}",
            duration_text(granted_ns.saturating_sub(last_ns)),
            renewal.map_or("acquire", |_| "last renewal")
        )
    }

    /// Counts the overlaps of a check that follow a late release, and all of them. Returns `None` unless most do, and
    /// one does without a fault. Further grants during the same hold only follow from its first overlap.
    fn count_late_releases(
        &self,
        check: &CheckResult,
        faults: &[FaultRecord],
    ) -> Option<(usize, usize)> {
        let (similar, others): (Vec<_>, Vec<_>) = check
            .findings
            .iter()
            .filter_map(|finding| Overlap::of(check, finding, self.leases))
            .filter(|it| {
                self.leases.next_grant(&it.first.lock, it.first.completed) == Some(it.second)
            })
            .partition(|it| !it.find_late_releases().is_empty());
        (similar.len() > others.len() && similar.iter().any(|it| !it.has_fault(faults)))
            .then_some((similar.len(), similar.len() + others.len()))
    }

    fn has_fault(&self, faults: &[FaultRecord]) -> bool {
        let [from_ns, until_ns] =
            [self.first.invoked, self.second.completed].map(|it| self.leases.time_ns(it));
        !faults_during(faults, from_ns, until_ns).is_empty()
    }

    /// Whether both acquires were in flight together, without the second one waiting in a queue.
    fn are_concurrent(&self) -> bool {
        self.second.invoked < self.first.completed && !self.may_have_waited(self.second)
    }

    fn may_have_waited(&self, grant: &Grant) -> bool {
        may_wait(&self.leases.history().operation(grant.operation).input)
    }

    /// Finds the first successful renewal of an expired grant, if it was sent after the lock had been granted again.
    fn find_late_renewal(&self, old: &Grant, new: &Grant) -> Option<&'l LockOperation> {
        let expired_ns = self.leases.life(old, new.completed).expired_ns?;
        let mut renewals = self.leases.record.renewals.iter();
        renewals
            .find(|it| it.holder == old.holder && self.leases.time_ns(it.invoked) > expired_ns)
            .filter(|it| it.invoked > new.completed)
    }

    /// Finds an unsuccessful renewal of the first grant that ran between the last sign of its hold and the second grant.
    fn find_failed_renewal(&self) -> Option<&'l LockOperation> {
        let still_held = self.find_last_sign_of_hold();
        self.leases.operations().find(|it| {
            let operation = self.leases.history().operation(it.id);
            (it.function, &it.holder) == (LockFunction::Renew, &self.first.holder)
                && operation.outcome == OperationOutcome::Info
                && last_event(operation) > still_held
                && it.invoked < self.second.completed
        })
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
                // A paused client may learn of its grant only after the next one.
                let is_earlier = old.completed < first.completed
                    || old.invoked < first.invoked && !self.may_have_waited(old);
                let ends_later =
                    last_event(leases.history().operation(release.id)) > first.completed;
                is_earlier
                    && (release.invoked > first.completed
                        || release.invoked < first.invoked && ends_later
                        || release.answer == LockAnswer::Unknown && (ends_later || had_expired()))
            })
        };
        let releases = leases.record.releases.iter();
        releases
            .filter(|it| it.function == LockFunction::Release && names_lock(it, &first.lock))
            .filter(|it| it.holder != first.holder && it.answer != LockAnswer::Ok { was_held })
            .filter(|it| it.invoked < self.second.completed && !leases.is_kill(it.id))
            .filter(|it| last_event(leases.history().operation(it.id)) > still_held)
            .filter(is_late)
            .collect()
    }

    /// Finds the last request that shows the lock to be held before the second grant: a rejected acquire, or else the
    /// first grant itself. Any error counts, because adapters have their own words for a held lock.
    fn find_last_sign_of_hold(&self) -> EventIndex {
        let is_rejected = |it: &&LockOperation| {
            it.function == LockFunction::Acquire
                && matches!(it.answer, LockAnswer::Failed { .. })
                && names_lock(it, &self.first.lock)
                && it.completed < Some(self.second.invoked)
        };
        let rejections = self.leases.operations().filter(is_rejected);
        rejections.fold(self.first.completed, |last, it| last.max(it.invoked))
    }
}
