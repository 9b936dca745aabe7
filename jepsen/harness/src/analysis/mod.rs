//! Checks a run: runs the checks that apply, and combines their conclusions. The [`quick`] checks come first, then those of
//! Palisade's [`log`], or the searches. A run is valid only if each check of the [`catalog`] had something to examine, and
//! if the run has its [`coverage`].

mod catalog;
mod chosen_ids;
mod client_names;
mod contention;
mod coverage;
mod data;
mod expiry;
mod fence;
mod holders;
mod liveness;
mod locks;
mod log;
mod once;
mod one_of;
mod queue_order;
mod quick;
mod rare_states;
mod reach;
mod recovery;
mod releases;
mod repeats;
mod replay;
mod search;
#[cfg(test)]
mod test_histories;

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use itertools::Itertools;
use jepsen_checker::models::{AnyModel, Locks};
use jepsen_checker::{
    Event, EventKind, FailMeaning, History, Malformed, Operation, OperationOutcome,
};
use lock_specification::AppliedLog;

use crate::gap::{Gap, GapKind};
use crate::history::{Recorder, count_operations, indexed_events, workload_of};
use crate::nemesis::Fault;
use crate::run_directory::{
    ADAPTER_CHECK, COVERAGE_CHECK, CheckResult, ClusterSample, FaultCount, FaultOutcome,
    FaultRecord, NODES_CHECK, Results, RunCount, RunVerdict, TrialCount,
};
use crate::system::{Feature, LockEvent};
use crate::workload::trials::{HANDOFFS, TRIALS, injected_faults};
use crate::workload::{LongHoldsOutcome, Uncovered, Workload};
use catalog::Check;
pub(crate) use catalog::check_names;
pub(crate) use liveness::check_each_run;
pub(crate) use quick::Scope;
pub(crate) use reach::Reach;
use search::Searches;

/// How long operations may fail after everything is healed.
pub(crate) const RECOVERY_WITHIN: Duration = Duration::from_secs(5);

pub(crate) struct Recorded {
    pub(crate) recorder: Recorder,
    pub(crate) scope: Scope,
    pub(crate) trials: TrialCount,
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
    /// The clients that the tester has not killed, but whose process is gone.
    pub(crate) exited_clients: Vec<usize>,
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
    /// Faults, or groups of faults, that must have occurred.
    pub(crate) expected_faults: &'a [String],
    /// The deadline of all searches for a linearization.
    pub(crate) search_until: Instant,
}

pub(crate) struct Analysis {
    pub(crate) results: Results,
    /// The history that the lock models checked. `None` if they were not used.
    pub(crate) locks: Option<History>,
    /// A page that shows the first illegal step, if the history is not linearizable.
    pub(crate) violation: Option<String>,
}

pub(crate) fn analyze(run: &RunRecord<'_>) -> Result<Analysis, Malformed> {
    let started = Instant::now();
    let (history, recorded) = (&chosen_ids::fill_in(run.history)?, run.recorded);
    let (scope, faults) = (&recorded.scope, &recorded.scope.faults);
    let mut cut_short = recorded.cut_short.clone();
    if let Some(outcome @ LongHoldsOutcome::InDoubt) = recorded.long_holds {
        let why = outcome.describe();
        cut_short.extend(why.map(|why| Gap::new(GapKind::LongHoldInDoubt, why)));
    }
    let mut checks = scope.check_quickly(history)?;
    let mut of_cluster = check_cluster(run, history, &mut cut_short)?;
    scope.accept(&mut of_cluster);
    let mut searches = Searches::new(run.search_until);
    checks
        .iter()
        .chain(&of_cluster)
        .for_each(|check| searches.note_result(check));
    for workload in scope.workloads_on_data() {
        checks.extend(data::check_order(scope, history, workload, &mut searches)?);
    }
    let mut locks = None;
    match (scope.keep_locks(history)?, run.applied) {
        // A restore begins a new log, and forgets leases and requests. So only what clients were told can be checked.
        _ if scope.may_have_had(Fault::Restore) => {}
        (None, _) => {}
        (Some(history), Some(applied)) => checks.extend(check_log(run, &history, applied)?),
        (Some(history), None) => {
            let (check, searched) = search_locks(scope, &history, &mut searches)?;
            checks.push(check);
            locks = Some(searched);
        }
    }
    let checks_answers = checks.iter().any(|check| check.counts || check.accepted);
    // The checks of what clients saw stay before these, because they interest readers most.
    checks.extend(of_cluster);
    scope.accept(&mut checks);
    if !checks_answers {
        let why = "no check of the responses applies at this isolation level or under these faults";
        cut_short.push(Gap::new(GapKind::NoCheck, why));
    }
    checks.push(coverage::check(run, history, cut_short)?);
    let mut states = BTreeMap::new();
    if let Some(applied) = run.applied {
        states = rare_states::count(history, applied, run.samples, faults)?;
        checks.push(rare_states::describe(&states));
    }
    if scope.is_adapter && scope.features.contains(&Feature::Lock) {
        for client in &recorded.exited_clients {
            excuse_exit(&mut checks, history, *client as u64, scope.reach.clients);
        }
    }
    // After an adapter's mistake, the other checks prove nothing.
    let is_invalid = checks.iter().any(CheckResult::has_failed);
    let doubt = recorded.doubt.as_ref().filter(|_| is_invalid);
    if let Some(mistake) = recorded.mistake.as_ref().or(doubt) {
        // The history does not show what the system really answered.
        checks.iter_mut().for_each(|check| check.counts = false);
        let promise = "the adapter responds to each request once, as the protocol says";
        let why = format!("this is the adapter's mistake: {mistake}");
        checks.push(CheckResult {
            gap: Some(GapKind::AdapterMistake),
            ..CheckResult::new(ADAPTER_CHECK, promise, RunVerdict::Unknown, why)
        });
    }
    client_names::name_clients(history, scope.reach.clients, &mut checks);
    let runs = scope
        .is_replay
        .then(|| replay::count_runs(scope, history, &checks))
        .transpose()?;
    let survived = if scope.is_replay {
        " in this trial".to_owned()
    } else {
        describe_faults(faults, |fault| recorded.is_counted(fault))
    };
    let (verdict, why) = combine_verdicts(&checks, &survived);
    let notes = [
        describe_accepted(&checks),
        describe_trials(recorded.trials, runs),
    ];
    let why = [why]
        .into_iter()
        .chain(notes.into_iter().flatten())
        .join("; ");
    let results = Results {
        verdict,
        why,
        checks,
        operations: count_operations(history),
        faults: count_faults(recorded, history),
        states,
        trials: recorded.trials,
        runs,
        judged_ms: u64::try_from(started.elapsed().as_millis()).unwrap_or(u64::MAX),
    };
    Ok(Analysis {
        results,
        locks,
        violation: searches.violation_page,
    })
}

/// Checks that the nodes have not crashed, and serve again. Adds to `cut_short` why the run cannot show a recovery.
fn check_cluster(
    run: &RunRecord<'_>,
    history: &History,
    cut_short: &mut Vec<Gap>,
) -> Result<Vec<CheckResult>, Malformed> {
    let scope = &run.recorded.scope;
    let mut checks = Vec::from_iter((!scope.is_remote).then(|| check_nodes(run)));
    // A run that was cut short does not show whether the system recovers.
    let is_patient = |workload: &Workload| *workload != Workload::BlindRetries;
    if scope.reach.workloads.iter().any(is_patient) && cut_short.is_empty() {
        let check = recovery::check(run, history)?;
        match recovery::find_excuse(run, history, &check) {
            Some(excuse) => cut_short.push(excuse),
            None if scope.is_remote => checks.push(recovery::weaken_for_remote(check)),
            None => checks.push(check),
        }
    }
    Ok(checks)
}

fn check_log(
    run: &RunRecord<'_>,
    history: &History,
    applied: &AppliedLog,
) -> Result<Vec<CheckResult>, Malformed> {
    let scope = &run.recorded.scope;
    let workloads = scope.contended_workloads();
    let [specification, answers] = log::check(history, applied)?;
    let record = |check: Check, report| check.record(history, &report, &workloads);
    let order = queue_order::check(history, &scope.faults, run.samples)?;
    let mut checks = vec![
        record(Check::Specification, specification),
        record(Check::Answers, answers),
        record(Check::QueueOrder, order),
        record(Check::Terms, log::check_terms(applied, run.samples)),
    ];
    if scope.reach.workloads.contains(&Workload::Events) {
        let events = log::check_events(applied, &run.recorded.streams);
        checks.push(record(Check::Events, events));
    }
    Ok(checks)
}

/// Searches for an order that explains all answers about locks. Also returns the history that the lock model checked.
fn search_locks(
    scope: &Scope,
    history: &History,
    searches: &mut Searches,
) -> Result<(CheckResult, History), Malformed> {
    let model = AnyModel::Locks(Locks::LeaseLock);
    let promise = "locks, leases and tokens behave as if one node processed one request at a time";
    let has_repeats = scope.features.contains(&Feature::RequestIds);
    let merged = has_repeats.then(|| repeats::merge_repeats(history));
    // A request may be rejected behind another in the queue, and an adapter cannot tell that from a held lock.
    let is_certain = |it: &Operation| {
        let with_queues = [Workload::ReadWrite.into_str(), HANDOFFS, TRIALS];
        let may_queue = it.input.field("mode").is_some()
            || workload_of(it).is_some_and(|name| with_queues.contains(&name));
        !(scope.is_adapter
            && may_queue
            && &*it.function == "acquire"
            && matches!(it.outcome, OperationOutcome::Fail(_)))
    };
    let history = &keep_operations(history, is_certain, history.fail_meaning())?;
    let mut locks = locks::lock_history(merged.transpose()?.as_ref().unwrap_or(history))?;
    if scope.is_adapter {
        locks = releases::ignore_was_held(&locks)?;
    }
    let shown = "as acquires that fail with already_held".to_owned();
    let facts = [("reads of holders", shown)];
    let searched = searches.run(&model, Check::Locks.name(), promise, &locks, &facts)?;
    let successes = locks.operations().iter().filter_map(|it| it.answer());
    let check = Check::Locks.conclude(searched, successes.count(), &[]);
    Ok((scope.excuse_drift(check), locks))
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
        let violation = invalid.iter().find_map(|check| check.violation.as_ref());
        let violation = violation.map(|words| format!("; {words}"));
        let why = format!("failed: {names}{}", violation.unwrap_or_default());
        return (RunVerdict::Invalid, why);
    }
    if !unknown.is_empty() {
        let reason = |check: &&CheckResult| format!("{}: {}", check.check, check.summary());
        // The coverage says why a run was cut short, which is why other checks have seen too little.
        let unknown = unknown
            .iter()
            .sorted_by_key(|it| it.check != COVERAGE_CHECK);
        let reasons = unknown.map(reason).join("; ");
        return (RunVerdict::Unknown, reasons);
    }
    let passed = with_verdict(RunVerdict::Valid).len();
    let has_accepted = checks.iter().any(|it| it.accepted);
    let other = if has_accepted { " other" } else { "" };
    (
        RunVerdict::Valid,
        format!("all {passed}{other} checks passed{survived}"),
    )
}

fn describe_accepted(checks: &[CheckResult]) -> Option<String> {
    let accepted = checks.iter().filter(|it| it.accepted && it.has_failed());
    let names = accepted.map(|it| &it.check).join(", ");
    (!names.is_empty()).then(|| format!("accepted findings: {names}"))
}

fn describe_trials(trials: TrialCount, runs: Option<RunCount>) -> Option<String> {
    match runs {
        _ if trials.covered == 0 => None,
        Some(runs) => Some(runs.to_string()),
        None => Some(format!(
            "covered {} of {} trials, and {} of {} pairs of cast, role, fault and duration",
            trials.covered, trials.total, trials.covered_pairs, trials.total_pairs
        )),
    }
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
        words += &format!(", with {} more not covered ({names})", others.len());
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

fn check_nodes(run: &RunRecord<'_>) -> CheckResult {
    let promise = "no node panics or exits unexpectedly, and all recover once everything is healed";
    let (mut words, mut verdict) = (run.recorded.failures.clone(), RunVerdict::Invalid);
    if words.is_empty() {
        (words, verdict) = (vec!["no problems".to_owned()], RunVerdict::Valid);
    }
    // The exit statuses are only listed. They do not change the verdict.
    words.extend_from_slice(&run.recorded.exit_statuses);
    let violation = "a node crashed, or did not start again";
    CheckResult {
        violation: (verdict == RunVerdict::Invalid).then(|| violation.to_owned()),
        ..CheckResult::new(NODES_CHECK, promise, verdict, words.join("; "))
    }
}

/// A client's exit can free its locks at any time after its last success, so only earlier violations count.
fn excuse_exit(checks: &mut [CheckResult], history: &History, client: u64, clients: u64) {
    let is_success = |it: &&Event| {
        it.kind == EventKind::Ok && it.client().is_some_and(|it| it % clients == client)
    };
    let Some(last) = history.events().iter().rfind(is_success) else {
        return;
    };
    for check in checks.iter_mut().filter(|it| it.invalidates_run()) {
        check.counts = check
            .findings
            .iter()
            .any(|it| it.lines.iter().all(|line| *line <= last.line));
    }
}

/// Returns a copy of the history with only the kept operations, and with the nemesis's events.
fn keep_operations(
    history: &History,
    is_kept: impl Fn(&Operation) -> bool,
    fail_meaning: FailMeaning,
) -> Result<History, Malformed> {
    let ignored: BTreeSet<_> = history
        .operations()
        .iter()
        .filter(|it| !is_kept(it))
        .flat_map(|operation| operation.events())
        .collect();
    let events = indexed_events(history).filter(|(index, _)| !ignored.contains(index));
    History::new(events.map(|(_, event)| event.clone()), fail_meaning)
}

/// A search has its own count of trials, so the faults of trials are listed only for a replay.
fn count_faults(recorded: &Recorded, history: &History) -> Vec<FaultCount> {
    let scope = &recorded.scope;
    let of_trials = scope.is_replay.then(|| injected_faults(history));
    let of_trials = of_trials.iter().flatten().map(|fault| {
        let mut runs = scope.trials.iter().flatten();
        let is_covered = runs.any(|it| it.is_covered && fault.lock.as_str() == Some(&it.lock));
        (&fault.record, is_covered)
    });
    let random = scope.faults.iter().map(|it| (it, recorded.is_counted(it)));
    let mut counts: BTreeMap<(&str, &str), FaultCount> = BTreeMap::new();
    for (fault, is_counted) in random.chain(of_trials) {
        let key = (&*fault.group, &*fault.fault);
        let count = counts.entry(key).or_insert_with(|| FaultCount {
            fault: fault.fault.clone(),
            group: fault.group.clone(),
            ..FaultCount::default()
        });
        *count.counted.get_or_insert(0) += u64::from(is_counted);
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
    use super::test_histories::{fault, story};
    use super::*;

    #[test]
    fn exit_of_a_client_excuses_only_later_violations() {
        let lines = "0 n1 acquire null -> null\n1 n1 acquire null -> null\n0 n1 renew null -> fail";
        let history = story("a", lines);
        let both = [history.operations()[0].id, history.operations()[1].id];
        for (exited, counts) in [(0, false), (1, true), (2, true)] {
            let mut checks = [CheckResult::new("", "", RunVerdict::Invalid, String::new())];
            checks[0].findings = vec![catalog::new_finding(&history, String::new(), &both)];
            excuse_exit(&mut checks, &history, exited, 3);
            assert_eq!(checks[0].counts, counts, "client {exited}");
        }
    }

    #[test]
    fn describe_faults_names_those_that_did_not_count() {
        let is_counted = |fault: &FaultRecord| fault.group == "kill";
        assert_eq!(describe_faults(&[], is_counted), " without faults");
        let faults = [fault("kill", "n1", 1, 2), fault("pause", "n1", 3, 3)];
        assert_eq!(
            describe_faults(&faults, is_counted),
            " under 1 fault, with 1 more not covered (pause-one)"
        );
    }
}
