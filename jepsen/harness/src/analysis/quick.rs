//! The checks that need only the history, and no search. They also run while the clients still work, to see whether each
//! has had something to examine.

use std::collections::{HashMap, HashSet};

use itertools::Itertools;
use jepsen_checker::lock_checks::{
    GrantHistory, Overlaps, TokenScope, confirmed_overlap, fencing, guarded_resource,
    unguarded_resource,
};
use jepsen_checker::lock_operation::Mode;
use jepsen_checker::transactions::Isolation;
use jepsen_checker::{CheckReport, History, Malformed, Operation, Value};

use super::catalog::Check;
use super::{
    Reach, chosen_ids, client_names, contention, data, expiry, fence, holders, keep_operations,
    liveness, once, one_of,
};
use crate::gap::GapKind;
use crate::history::workload_of;
use crate::nemesis::Fault;
use crate::run_directory::{CheckResult, FaultOutcome, FaultRecord, RunVerdict};
use crate::system::Feature;
use crate::workload::Workload;
use crate::workload::trials::{HANDOFFS, Played, TRIALS};

/// What decides which checks apply to a run.
pub(crate) struct Scope {
    pub(crate) reach: Reach,
    /// `None` if the run has no search.
    pub(crate) trials: Option<Vec<Played>>,
    /// Whether the run is a single trial, which cannot have cases for every check.
    pub(crate) is_replay: bool,
    pub(crate) faults: Vec<FaultRecord>,
    pub(crate) features: Vec<Feature>,
    pub(crate) isolation: Isolation,
    /// Whether the cluster already ran, so that the harness has seen only what clients saw.
    pub(crate) is_remote: bool,
    pub(crate) is_adapter: bool,
    /// Whether the history of `long-holds` must be left out, because the adapter may not pass the TTL on.
    pub(crate) doubts_long_holds: bool,
    /// The checks that `--accept` names.
    pub(crate) accepted: Vec<String>,
}

impl Scope {
    /// Whether the run cannot be valid yet, for a reason that further requests may remove, or a lock may be stuck.
    pub(crate) fn needs_more_requests(&self, history: &History) -> Result<bool, Malformed> {
        // An acquire that is still on its way would be an excuse for a lock that does not expire.
        let is_kept = |it: &Operation| it.completion.is_some() || &*it.function != "acquire";
        let history =
            &chosen_ids::fill_in(&keep_operations(history, is_kept, history.fail_meaning())?)?;
        let checks = self.check_quickly(history)?;
        // One bug of a library must not hide another.
        if self.is_adapter
            && checks
                .iter()
                .any(|it| it.counts && it.explanation.starts_with(expiry::UNDECIDED))
        {
            return Ok(true);
        }
        let is_open = |check: &CheckResult| check.counts && check.verdict == RunVerdict::Unknown;
        let is_unseen = |workload| self.reach.count_seen_writes(history, workload) == 0;
        Ok(!checks.iter().any(CheckResult::invalidates_run)
            && (checks.iter().any(is_open)
                || self.workloads_on_data().any(is_unseen)
                || !self.reach.find_gaps(history)?.is_empty()))
    }

    /// The checks that say best what has gone wrong come first.
    pub(super) fn check_quickly(&self, history: &History) -> Result<Vec<CheckResult>, Malformed> {
        let mut checks = match self.keep_locks(history)? {
            Some(locks) => self.check_locks(&locks)?,
            None => Vec::new(),
        };
        checks.extend(self.check_trials(history)?);
        checks.retain(|it| !self.is_replay || it.gap != Some(GapKind::NothingToJudge));
        for workload in self.workloads_on_data() {
            checks.extend(data::check_quickly(self, history, workload)?);
        }
        self.accept(&mut checks);
        Ok(checks)
    }

    /// An accepted check may also be inconclusive, because its known failure is not confirmed in every run.
    pub(super) fn accept(&self, checks: &mut [CheckResult]) {
        for check in checks {
            if check.counts
                && check.verdict != RunVerdict::Valid
                && self.accepted.contains(&check.check)
            {
                (check.counts, check.accepted) = (false, true);
            }
        }
    }

    pub(super) fn workloads_on_data(&self) -> impl Iterator<Item = Workload> {
        let all = self.reach.workloads.iter().copied();
        all.filter(|workload| workload.data_check().is_some())
    }

    pub(super) fn workloads_on_locks(&self) -> Vec<Workload> {
        let is_left_out = |it: &Workload| self.doubts_long_holds && *it == Workload::LongHolds;
        let all = self.reach.workloads.iter().copied();
        all.filter(|it| it.data_check().is_none() && !is_left_out(it))
            .collect()
    }

    /// The workloads on locks that have two clients or more. A single client brings about few cases.
    pub(super) fn contended_workloads(&self) -> Vec<Workload> {
        let of_clients = self
            .reach
            .workloads
            .iter()
            .cycle()
            .take(self.reach.clients as usize);
        let on_locks = self.workloads_on_locks();
        of_clients
            .duplicates()
            .copied()
            .filter(|it| on_locks.contains(it))
            .collect()
    }

    /// Returns the history of all workloads on locks, which are checked together, or `None` if the run has none.
    pub(super) fn keep_locks(&self, history: &History) -> Result<Option<History>, Malformed> {
        let workloads = self.workloads_on_locks();
        // Like `long-holds`, `handoffs` requests a longer TTL than usual.
        let keeps_long_ttls =
            workloads.contains(&Workload::LongHolds) || self.features.contains(&Feature::AutoRenew);
        let names = workloads
            .iter()
            .map(|it| it.into_str())
            .chain([TRIALS])
            .chain((keeps_long_ttls || self.is_replay).then_some(HANDOFFS))
            .collect_vec();
        let excused = self.find_excused_leases(history);
        let is_kept = |it: &Operation| {
            workload_of(it).is_none_or(|name| names.contains(&name))
                && it
                    .input
                    .field("lease")
                    .is_none_or(|lease| !excused.contains(lease))
        };
        (!workloads.is_empty() || self.is_replay)
            .then(|| keep_operations(history, is_kept, history.fail_meaning()))
            .transpose()
    }

    /// A library that renews by itself may give up a disturbed hold before its TTL is over, if it tells the holder.
    fn find_excused_leases<'h>(&self, history: &'h History) -> HashSet<&'h Value> {
        let may_give_up =
            self.features.contains(&Feature::AutoRenew) && self.features.contains(&Feature::Check);
        let trials: HashMap<_, _> = self
            .trials
            .iter()
            .flatten()
            .filter(|it| may_give_up && (it.trial.hits_holder() || it.trial.hits_server()))
            .map(|it| (&*it.lock, it))
            .collect();
        let find_lease = |it: &'h Operation| {
            let played = trials.get(it.key.as_ref()?.as_str()?)?;
            let is_disturbed = played.disturbs(it.client % self.reach.clients)
                && history.time_ns(it.invocation)? < played.end_ns;
            it.input.field("lease").filter(|_| is_disturbed)
        };
        history.operations().iter().filter_map(find_lease).collect()
    }

    pub(super) fn may_have_had(&self, kind: Fault) -> bool {
        let mut faults = self.faults.iter();
        faults.any(|it| it.fault == kind.into_str() && it.outcome != FaultOutcome::Skipped)
    }

    /// Leases promise nothing when clocks drift too much, so checks that depend on time do not count then.
    pub(super) fn excuse_drift(&self, mut check: CheckResult) -> CheckResult {
        check.counts &= !self.may_have_had(Fault::ClockDrift);
        check
    }

    fn check_locks(&self, history: &History) -> Result<Vec<CheckResult>, Malformed> {
        let grants = GrantHistory::read(history)?;
        let workloads = self.workloads_on_locks();
        let contended = self.contended_workloads();
        let has = |feature| self.features.contains(&feature);
        let runs = |workload| workloads.contains(&workload);
        let record = |check: Check, report: CheckReport| check.record(history, &report, &contended);
        let is_restored = self.may_have_had(Fault::Restore);
        // Otherwise Palisade's log shows more exactly whether fencing tokens and reads are right.
        let has_no_log = self.is_adapter || self.is_remote;
        let mut checks = self.check_overlaps(&grants);
        checks.push(self.excuse_drift(record(
            Check::Expiry,
            expiry::check(&grants, self.is_adapter)?,
        )));
        if is_restored || has_no_log && has(Feature::Tokens) {
            let token_scope = if is_restored {
                TokenScope::Cluster
            } else {
                TokenScope::Lock
            };
            let mut grants = grants.clone();
            grants
                .grants
                .retain(|it| !self.is_adapter || it.mode == Mode::Exclusive);
            let mut report = fencing(&grants, token_scope);
            let locks = grants.grants.iter().map(|grant| &grant.lock).unique();
            report.examined = grants.grants.len() - locks.count();
            checks.push(record(Check::Fencing, report));
        }
        if has_no_log && has(Feature::Read) {
            checks.push(self.excuse_drift(record(Check::ReadsOfHolders, holders::check(&grants))));
        }
        if runs(Workload::FenceChecks) {
            checks.push(record(Check::FenceChecks, fence::check(&grants)));
        }
        if runs(Workload::OneOf) {
            checks.push(record(Check::OneOf, one_of::check(history, is_restored)?));
        }
        // A restore forgets the runs that have succeeded since its backup.
        if runs(Workload::Once) && !is_restored {
            checks.push(record(Check::Once, once::check(history)?));
        }
        let with_resources = [
            Workload::FencedCounter,
            Workload::SeveralLocks,
            Workload::OneOf,
        ];
        if has(Feature::Tokens) && with_resources.into_iter().any(runs) {
            checks.push(record(Check::GuardedResource, guarded_resource(history)?));
        }
        if runs(Workload::FencedCounter) && self.may_have_had(Fault::PauseClients) {
            // This control shows why fencing is needed. Beside other workloads, a pause may miss all users of the resource.
            let alone = if self.reach.workloads.len() == 1 {
                &workloads[..]
            } else {
                &[]
            };
            let mut report = unguarded_resource(history)?;
            report.examined = report.findings_in_all;
            checks.push(Check::UnguardedResource.record(history, &report, alone));
        }
        Ok(checks)
    }

    fn check_trials(&self, history: &History) -> Result<Vec<CheckResult>, Malformed> {
        let Some(played) = &self.trials else {
            return Ok(Vec::new());
        };
        let [renewals, handoffs] = liveness::check(history, played, self.reach.clients)?;
        let beliefs = confirmed_overlap(&GrantHistory::read(history)?);
        let checks = [
            (Feature::AutoRenew, Check::AutomaticRenewal, renewals),
            (Feature::Check, Check::ConfirmedOverlap, beliefs),
            (Feature::Lock, Check::Handoff, handoffs),
        ];
        let checks = checks.iter().filter(|it| self.features.contains(&it.0));
        Ok(checks
            .map(|(_, check, report)| check.record(history, report, &[]))
            .collect())
    }

    fn check_overlaps(&self, grants: &GrantHistory<'_>) -> Vec<CheckResult> {
        let (clients, workloads) = (self.reach.clients, self.contended_workloads());
        let contentions = contention::find_all(grants, clients);
        let record = |check: Check, mut overlaps: Overlaps<'_>, cases| {
            overlaps.report.examined = cases;
            let mut result = check.record(grants.history, &overlaps.report, &workloads);
            client_names::name_holders(&mut result, grants, &overlaps, clients, self.is_adapter);
            self.excuse_drift(result)
        };
        let beliefs = Overlaps::of_beliefs(grants);
        let mut checks = vec![record(Check::HolderOverlap, beliefs, contentions.len())];
        // After a restore, a lease can be made anew. `early_expiry` would take that for a renewal of its old locks.
        if !self.may_have_had(Fault::Restore) {
            let cases = contentions.iter().filter(|it| it.is_near_expiry).count();
            checks.push(record(
                Check::EarlyExpiry,
                Overlaps::of_leases(grants),
                cases,
            ));
        }
        checks
    }
}
