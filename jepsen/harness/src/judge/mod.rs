//! Judges a run: decides which checks apply, and combines their conclusions. The checks themselves are in the crate
//! `jepsen-checker` and, for Palisade's log, in [`log`]. A run is valid only if it also has its [`coverage`].

mod chosen_ids;
mod client_names;
mod coverage;
mod data;
mod fence;
mod holders;
mod locks;
mod log;
mod once;
mod one_of;
mod queue_order;
mod rare_states;
mod reach;
mod recovery;
mod repeats;
mod search;
#[cfg(test)]
mod test_histories;

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use itertools::Itertools;
use jepsen_checker::lock_checks::{
    GrantHistory, Overlaps, TokenScope, fencing, guarded_resource, unguarded_resource,
};
use jepsen_checker::models::{AnyModel, Locks};
use jepsen_checker::transactions::Isolation;
use jepsen_checker::{
    CheckReport, Conclusion, EventIndex, FailMeaning, History, Malformed, OperationId,
};
use lock_specification::AppliedLog;

use crate::gap::{Gap, GapKind};
use crate::history::{Recorder, count_operations, workload_of};
use crate::nemesis::Fault;
use crate::run_directory::{
    ADAPTER_CHECK, CheckResult, ClusterSample, FaultCount, FaultOutcome, FaultRecord,
    FindingRecord, NODES_CHECK, Results, RunVerdict,
};
use crate::system::{Feature, LockEvent};
use crate::workload::{LongHoldsOutcome, Uncovered, Workload};
pub(crate) use reach::Reach;
use search::search;

/// How long operations may fail after everything is healed.
pub(crate) const RECOVERY_WITHIN: Duration = Duration::from_secs(5);

pub(crate) struct Recorded {
    pub(crate) recorder: Recorder,
    pub(crate) reach: Reach,
    pub(crate) faults: Vec<FaultRecord>,
    pub(crate) uncovered: Uncovered,
    /// Set if clients ran the workload `long-holds`.
    pub(crate) long_holds: Option<LongHoldsOutcome>,
    pub(crate) streams: Vec<Vec<LockEvent>>,
    /// Promises that nodes broke: they exited, panicked, or did not recover.
    pub(crate) failures: Vec<String>,
    /// Describes the nodes that exited with a status other than 0 after a requested stop.
    pub(crate) exit_statuses: Vec<String>,
    /// The reasons why the run did less than planned, such as Ctrl-C or a dead client.
    pub(crate) cut_short: Vec<Gap>,
    /// Set if this machine was too busy to measure how fast the system recovers.
    pub(crate) was_too_busy: Option<String>,
    /// An answer of the adapter that breaks the protocol. Then the run says nothing about the system.
    pub(crate) mistake: Option<String>,
    /// A suspicious answer of the adapter. If a check fails, this answer is treated like a `mistake`.
    pub(crate) doubt: Option<String>,
}

impl Recorded {
    /// Whether the fault has taken place, and the clients could have noticed its damage.
    fn is_counted(&self, fault: &FaultRecord) -> bool {
        let uncovered = self.uncovered.get(&fault.number);
        fault.outcome == FaultOutcome::Installed && uncovered.is_some_and(BTreeSet::is_empty)
    }
}

pub(crate) struct RunRecord<'a> {
    pub(crate) history: &'a History,
    pub(crate) recorded: &'a Recorded,
    /// The log that Palisade's nodes applied. Other systems have none.
    pub(crate) applied: Option<&'a AppliedLog>,
    pub(crate) samples: &'a [ClusterSample],
    pub(crate) workloads: &'a [Workload],
    /// Faults, or groups of faults, that must have occurred.
    pub(crate) expected_faults: &'a [String],
    pub(crate) features: &'a [Feature],
    pub(crate) isolation: Isolation,
    /// The deadline of all searches for a linearization.
    pub(crate) search_until: Instant,
    /// Whether the cluster already ran, so that the harness has seen only what clients saw.
    pub(crate) is_remote: bool,
    pub(crate) is_adapter: bool,
}

pub(crate) struct Judged {
    pub(crate) results: Results,
    /// The history that the lock models judged. `None` if they were not used.
    pub(crate) locks: Option<History>,
    /// A page that shows the first illegal step, if the history is not linearizable.
    pub(crate) violation: Option<String>,
}

pub(crate) fn judge(run: &RunRecord<'_>) -> Result<Judged, Malformed> {
    let started = Instant::now();
    let (history, recorded) = (&chosen_ids::fill_in(run.history)?, run.recorded);
    let faults = &recorded.faults;
    let mut checks = Vec::new();
    let mut violation = None;
    // Each workload on data has a check of its own. All workloads with locks are judged together.
    let mut with_locks = Vec::new();
    for workload in run.workloads {
        if let Some(check) = workload.data_check() {
            let page = data::judge_data(run, *workload, &check, &mut checks)?;
            violation = violation.or(page);
        } else {
            with_locks.push(workload.into_str());
        }
    }
    let mut cut_short = recorded.cut_short.clone();
    if let Some(outcome @ (LongHoldsOutcome::TtlIgnored | LongHoldsOutcome::InDoubt)) =
        recorded.long_holds
    {
        with_locks.retain(|name| *name != Workload::LongHolds.into_str());
        if outcome == LongHoldsOutcome::InDoubt {
            let why = outcome.describe();
            cut_short.extend(why.map(|why| Gap::new(GapKind::LongHoldInDoubt, why)));
        }
    }
    let mut locks = None;
    if !with_locks.is_empty() {
        let of_locks = |workload: &str| workload.is_empty() || with_locks.contains(&workload);
        let history = keep_workloads(history, of_locks, history.fail_meaning())?;
        let (judged, page) = judge_locks(run, &history, &mut checks)?;
        locks = judged;
        violation = violation.or(page);
    }
    let judges_answers = checks.iter().any(|check| check.counts);
    // The checks of what clients saw stay before this check, because they interest readers most.
    if !run.is_remote {
        checks.push(check_nodes(run));
    }
    // A run that was cut short does not show whether the system recovers.
    let is_patient = |workload: &Workload| *workload != Workload::BlindRetries;
    if run.workloads.iter().any(is_patient) && cut_short.is_empty() {
        let check = recovery::check(run, history)?;
        match recovery::find_excuse(run, history, &check) {
            Some(excuse) => cut_short.push(excuse),
            None if run.is_remote => checks.push(recovery::weaken_for_remote(check)),
            None => checks.push(check),
        }
    }
    if !judges_answers {
        let why = "no check of the answers applies at this isolation level or under these faults";
        cut_short.push(Gap::new(GapKind::NoCheck, why));
    }
    checks.push(coverage::check(run, cut_short)?);
    let mut states = BTreeMap::new();
    if let Some(applied) = run.applied {
        states = rare_states::count(history, applied, run.samples, faults)?;
        checks.push(rare_states::describe(&states));
    }
    // After an adapter's mistake, the other checks prove nothing.
    let doubt = recorded
        .doubt
        .as_ref()
        .filter(|_| checks.iter().any(CheckResult::invalidates_run));
    if let Some(mistake) = recorded.mistake.as_ref().or(doubt) {
        // The history does not show what the system really answered.
        checks.iter_mut().for_each(|check| check.counts = false);
        let promise = "the adapter answers each request once, as the protocol says";
        let why = format!("this is the adapter's mistake: {mistake}");
        checks.push(CheckResult {
            gap: Some(GapKind::AdapterMistake),
            ..new_result(ADAPTER_CHECK, promise, RunVerdict::Unknown, why)
        });
    }
    client_names::name_clients(history, recorded.reach.clients, &mut checks);
    let survived = describe_faults(faults, |fault| recorded.is_counted(fault));
    let (verdict, why) = combine_verdicts(&checks, &survived);
    let results = Results {
        verdict,
        why,
        checks,
        operations: count_operations(history),
        faults: count_faults(recorded),
        states,
        judged_ms: u64::try_from(started.elapsed().as_millis()).unwrap_or(u64::MAX),
    };
    Ok(Judged {
        results,
        locks,
        violation,
    })
}

/// Adds the checks on locks. For a system without an applied log, the lock models search for an order that explains all
/// answers. In that case, returns the history that the models judged, and an HTML page if they found a violation.
fn judge_locks(
    run: &RunRecord<'_>,
    history: &History,
    checks: &mut Vec<CheckResult>,
) -> Result<(Option<History>, Option<String>), Malformed> {
    let record = GrantHistory::read(history)?;
    let has = |feature| run.features.contains(&feature);
    let runs = |workload| run.workloads.contains(&workload);
    let result_of = |report: CheckReport| record_report(history, &report);
    let (mut judged, mut violation) = (None, None);
    let faults = &run.recorded.faults;
    let may_have_had = |kind: Fault| {
        faults
            .iter()
            .any(|it| it.fault == kind.into_str() && it.outcome != FaultOutcome::Skipped)
    };
    let is_restored = may_have_had(Fault::Restore);
    // Leases promise nothing when clocks drift too much, so checks that depend on time do not count then.
    let by_time = |check| CheckResult {
        counts: !may_have_had(Fault::ClockDrift),
        ..check
    };
    if is_restored {
        // A restore begins a new log, and forgets leases and requests. So only what clients were told can be judged.
        checks.push(result_of(fencing(&record, TokenScope::Cluster)));
    } else if let Some(applied) = run.applied {
        checks.extend(log::judge_log(history, applied)?.into_iter().map(result_of));
        let order = queue_order::check(history, faults, run.samples)?;
        // Most workloads hardly wait, and most faults excuse the order.
        checks.extend((order.examined > 0).then(|| result_of(order)));
        checks.push(result_of(log::check_terms(applied, run.samples)));
        if runs(Workload::Events) {
            checks.push(result_of(log::check_events(applied, &run.recorded.streams)));
        }
    } else {
        let model = AnyModel::Locks(Locks::LeaseLock);
        let promise =
            "locks, leases and tokens behave as if one node processed one request at a time";
        let merged = has(Feature::RequestIds).then(|| repeats::merge_repeats(history));
        let locks = locks::lock_history(merged.transpose()?.as_ref().unwrap_or(history))?;
        let shown = "as acquires that fail with already_held".to_owned();
        let facts = [("reads of holders", shown)];
        let name = "linearizability";
        let searched = search(&model, name, promise, &locks, run.search_until, &facts)?;
        checks.push(by_time(searched.0));
        (judged, violation) = (Some(locks), searched.1);
        if has(Feature::Tokens) {
            checks.push(result_of(fencing(&record, TokenScope::Lock)));
        }
        let reads = holders::check(&record);
        checks.extend((reads.examined > 0).then(|| by_time(result_of(reads))));
    }
    // After a restore, a lease can be made anew. `early_expiry` would take that for a renewal of its old locks.
    let early_expiry = (!is_restored).then(|| Overlaps::of_leases(&record));
    let holder_overlap = Overlaps::of_beliefs(&record);
    for overlaps in early_expiry.into_iter().chain([holder_overlap]) {
        let clients = run.recorded.reach.clients;
        let check = client_names::record_overlaps(&record, &overlaps, clients, run.is_adapter);
        checks.push(by_time(check));
    }
    if runs(Workload::FenceChecks) {
        checks.push(result_of(fence::check(&record)));
    }
    if runs(Workload::OneOf) {
        checks.push(result_of(one_of::check(history, is_restored)?));
    }
    // A restore forgets the runs that have succeeded since its backup.
    if runs(Workload::Once) && !is_restored {
        checks.push(result_of(once::check(history)?));
    }
    let with_resources = [
        Workload::FencedCounter,
        Workload::SeveralLocks,
        Workload::OneOf,
    ];
    if has(Feature::Tokens) && with_resources.into_iter().any(runs) {
        checks.push(result_of(guarded_resource(history)?));
    }
    let paused_clients = run.recorded.faults.iter().any(|fault| {
        fault.fault == Fault::PauseClients.into_str() && fault.outcome == FaultOutcome::Installed
    });
    if runs(Workload::FencedCounter) && paused_clients {
        let mut control = result_of(unguarded_resource(history)?);
        // This control shows why fencing is needed. Beside other workloads, a pause may miss all users of the resource.
        control.counts = control.verdict != RunVerdict::Unknown || run.workloads.len() == 1;
        checks.push(control);
    }
    Ok((judged, violation))
}

/// Returns the worst verdict of the checks that count, and the reason. `survived` is appended to a valid run's reason.
fn combine_verdicts(checks: &[CheckResult], survived: &str) -> (RunVerdict, String) {
    let with_verdict = |verdict| {
        checks
            .iter()
            .filter(move |check| check.counts && check.verdict == verdict)
            .collect::<Vec<_>>()
    };
    let invalid = with_verdict(RunVerdict::Invalid);
    let unknown = with_verdict(RunVerdict::Unknown);
    if !invalid.is_empty() {
        let names = invalid.iter().map(|check| &*check.check).join(", ");
        let two_holders = invalid
            .iter()
            .find_map(|check| check.describe_two_holders());
        let two_holders = two_holders.map(|words| format!("; {words}"));
        let why = format!("failed: {names}{}", two_holders.unwrap_or_default());
        return (RunVerdict::Invalid, why);
    }
    if !unknown.is_empty() {
        let reason = |check: &&CheckResult| format!("{}: {}", check.check, check.summary());
        let reasons = unknown.iter().map(reason).join("; ");
        return (RunVerdict::Unknown, reasons);
    }
    let passed = with_verdict(RunVerdict::Valid).len();
    (
        RunVerdict::Valid,
        format!("all {passed} checks passed{survived}"),
    )
}

/// Says how many faults of a valid run have counted, and names the others.
fn describe_faults(faults: &[FaultRecord], is_counted: impl Fn(&FaultRecord) -> bool) -> String {
    let (counted, others): (Vec<_>, Vec<_>) = faults.iter().partition(|fault| is_counted(fault));
    let mut words = match counted.len() {
        0 => " without faults".to_owned(),
        1 => " under 1 fault".to_owned(),
        count => format!(" under {count} faults"),
    };
    if !others.is_empty() {
        let names = others.iter().map(|fault| &fault.fault).unique().join(", ");
        words += &format!(", but {} more did not count ({names})", others.len());
    }
    words + &describe_power_cut_losses(faults)
}

/// Describes how much data the power cuts discarded, for the summary of a valid run.
fn describe_power_cut_losses(faults: &[FaultRecord]) -> String {
    let lost: Vec<u64> = faults.iter().filter_map(|fault| fault.lost_bytes).collect();
    let (cuts, bytes) = (lost.len(), lost.iter().sum::<u64>());
    match (cuts, bytes) {
        (0, _) => String::new(),
        (_, 0) => format!("; in {cuts} power cuts all data had been synced"),
        _ => format!("; {cuts} power cuts took {bytes} unsynced bytes"),
    }
}

fn new_result(name: &str, promise: &str, verdict: RunVerdict, explanation: String) -> CheckResult {
    CheckResult {
        check: name.to_owned(),
        promise: promise.to_owned(),
        verdict,
        counts: true,
        examined: 0,
        explanation,
        findings: Vec::new(),
        gap: None,
    }
}

fn check_nodes(run: &RunRecord<'_>) -> CheckResult {
    let promise = "no node panics or exits unexpectedly, and all recover once everything is healed";
    let (mut words, mut verdict) = (run.recorded.failures.clone(), RunVerdict::Invalid);
    if words.is_empty() {
        (words, verdict) = (vec!["no problems".to_owned()], RunVerdict::Valid);
    }
    // The exit statuses are only listed. They do not change the verdict.
    words.extend_from_slice(&run.recorded.exit_statuses);
    new_result(NODES_CHECK, promise, verdict, words.join("; "))
}

fn new_finding(history: &History, words: String, operations: &[OperationId]) -> FindingRecord {
    let lines = operations
        .iter()
        .flat_map(|id| history.operation(*id).events())
        .map(|event| history.event(event).line)
        .collect();
    FindingRecord {
        words,
        lines,
        two_holders: None,
    }
}

fn record_report(history: &History, report: &CheckReport) -> CheckResult {
    let found = report.findings_in_all;
    let examined = format!("{} examined", report.examined);
    let (verdict, explanation) = match &report.conclusion {
        Conclusion::Pass if found == 0 => (RunVerdict::Valid, examined),
        // The check of unguarded resources passes if it finds lost updates.
        Conclusion::Pass => (
            RunVerdict::Valid,
            format!("{examined}; found {found}, as expected"),
        ),
        Conclusion::Fail => {
            let findings = report
                .findings
                .iter()
                .map(|finding| format!("\n  {}", finding.words))
                .collect::<String>();
            let words = format!("{found} found ({examined}){findings}");
            (RunVerdict::Invalid, words)
        }
        Conclusion::Unknown(why) => (RunVerdict::Unknown, why.clone()),
    };
    let mut result = new_result(report.name, report.promise, verdict, explanation);
    result.examined = report.examined as u64;
    let findings = report.findings.iter();
    result.findings = findings
        .map(|finding| new_finding(history, finding.words.clone(), &finding.operations))
        .collect();
    result
}

/// Returns a copy of the history with only the kept workloads, and with the nemesis's events. An operation without a
/// key, such as `renew`, is one on locks. Its workload has the empty name.
fn keep_workloads(
    history: &History,
    is_kept: impl Fn(&str) -> bool,
    fail_meaning: FailMeaning,
) -> Result<History, Malformed> {
    let ignored: BTreeSet<_> = history
        .operations()
        .iter()
        .filter(|it| !is_kept(workload_of(it).unwrap_or_default()))
        .flat_map(|operation| operation.events())
        .collect();
    let events = (0..)
        .map(EventIndex)
        .zip(history.events())
        .filter(|(index, _)| !ignored.contains(index));
    History::new(events.map(|(_, event)| event.clone()), fail_meaning)
}

fn count_faults(recorded: &Recorded) -> Vec<FaultCount> {
    let mut counts: BTreeMap<(&str, &str), FaultCount> = BTreeMap::new();
    for fault in &recorded.faults {
        let key = (&*fault.group, &*fault.fault);
        let count = counts.entry(key).or_insert_with(|| FaultCount {
            fault: fault.fault.clone(),
            group: fault.group.clone(),
            ..FaultCount::default()
        });
        *count.counted.get_or_insert(0) += u64::from(recorded.is_counted(fault));
        match fault.outcome {
            FaultOutcome::Installed => count.installed += 1,
            FaultOutcome::Skipped => count.skipped += 1,
            FaultOutcome::Indeterminate => count.indeterminate += 1,
        }
    }
    counts.into_values().collect()
}

#[cfg(test)]
mod tests {
    use super::test_histories::fault;
    use super::*;

    #[test]
    fn describe_faults_names_those_that_did_not_count() {
        let is_counted = |fault: &FaultRecord| fault.group == "kill";
        assert_eq!(describe_faults(&[], is_counted), " without faults");
        let faults = [fault("kill", "n1", 1, 2), fault("pause", "n1", 3, 3)];
        assert_eq!(
            describe_faults(&faults, is_counted),
            " under 1 fault, but 1 more did not count (pause-one)"
        );
    }
}
