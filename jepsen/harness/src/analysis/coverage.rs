//! The check `coverage`: a run is valid only if it could have failed. Each planned fault must have counted at least once.
//! [`super::reach`] adds where requests must have succeeded.

use itertools::Itertools;
use jepsen_checker::{History, Malformed};

use super::RunRecord;
use crate::gap::{Gap, GapKind};
use crate::nemesis::BY_HAND;
use crate::run_directory::{
    COVERAGE_CHECK, CheckResult, FaultOutcome, FaultRecord, RunVerdict, TrialCount,
};
use crate::workload::Part;

/// Names each kind of gap once.
pub(super) fn check(
    run: &RunRecord<'_>,
    history: &History,
    cut_short: Vec<Gap>,
) -> Result<CheckResult, Malformed> {
    let recorded = run.recorded;
    // These reasons come first, because they explain the other gaps.
    let mut missing = cut_short;
    let (mut absent, mut details, mut uncounted) = (Vec::new(), Vec::new(), Vec::new());
    let mut parts: Vec<Part> = Vec::new();
    for name in run.expected_faults {
        // Any fault of a group is enough.
        let is_expected = |fault: &&FaultRecord| fault.group == *name || fault.fault == *name;
        let mut expected = recorded.scope.faults.iter().filter(is_expected);
        let is_installed = |fault: &&FaultRecord| fault.outcome == FaultOutcome::Installed;
        let installed: Vec<&FaultRecord> = expected.clone().filter(is_installed).collect();
        if installed.is_empty() {
            absent.push(name.as_str());
            let why = expected.find_map(|fault| fault.reason.as_deref());
            details.extend(why.map(|why| (name.as_str(), why)));
        } else if !installed.iter().any(|fault| recorded.is_counted(fault)) {
            uncounted.push(format!("`{name}`"));
            let uncovered = |fault: &&FaultRecord| recorded.uncovered.get(&fault.number);
            parts.extend(installed.iter().filter_map(uncovered).flatten());
        }
    }
    if !absent.is_empty() {
        missing.push(describe_absent(&absent, &details));
    }
    if !uncounted.is_empty() {
        let names = uncounted.join(", ");
        let why = parts.into_iter().unique().map(describe_gap).join(",");
        let words = format!("no fault {names} was covered:{why}");
        missing.push(Gap::new(GapKind::FaultNotCounted, words));
    }
    missing.extend(recorded.scope.reach.find_gaps(history)?);
    let TrialCount { covered, total, .. } = recorded.trials;
    let has_started = recorded
        .scope
        .trials
        .as_ref()
        .is_some_and(|it| !it.is_empty());
    if has_started && covered == 0 {
        let words = "no trial ran to its end, or its call had too few round trips";
        missing.push(Gap::new(GapKind::NothingToJudge, words));
    }
    let trials = (100 * covered).checked_div(total);
    let trials = trials.map(|percent| format!("{covered} of {total} trials ({percent}%)"));
    let promise = "the run could have failed: locks or keys were used before and after the planned faults, every node \
                   served, and the nodes shared locks or keys";
    let faults = &recorded.scope.faults;
    let counted = faults.iter().filter(|it| recorded.is_counted(it)).count();
    let (verdict, mut explanation) = if missing.is_empty() {
        let random = format!("{counted} of {} faults", faults.len());
        let words = match trials {
            Some(trials) if faults.is_empty() => format!("{trials} covered"),
            Some(trials) => format!("{trials} and {random} covered"),
            None => format!("{random} covered"),
        };
        (RunVerdict::Valid, words)
    } else {
        let words = missing.iter().map(|gap| &gap.words).join("; ");
        (RunVerdict::Unknown, words)
    };
    if absent.len() > 1 {
        explanation.extend(details.iter().map(|(name, why)| format!("\n{name}: {why}")));
    }
    let mut result = CheckResult::new(COVERAGE_CHECK, promise, verdict, explanation);
    result.examined = faults.len() as u64;
    result.gap = missing.first().map(|gap| gap.kind);
    Ok(result)
}

/// `details` has the reason for each absent fault that was skipped.
fn describe_absent(absent: &[&str], details: &[(&str, &str)]) -> Gap {
    let names = absent.iter().map(|name| format!("`{name}`")).join(", ");
    let words = match (absent, details) {
        ([_], [(_, why)]) => format!("the planned fault {names} did not happen: {why}"),
        ([_], _) => format!("the planned fault {names} did not happen"),
        _ => format!("the planned faults {names} did not happen"),
    };
    let kind = if absent.contains(&BY_HAND) {
        GapKind::FaultByHandMissing
    } else {
        GapKind::FaultMissing
    };
    Gap::new(kind, words)
}

fn describe_gap(part: Part) -> String {
    match part {
        None => " no lock was granted to one client before it and to another after it".to_owned(),
        Some(workload) => format!(
            " no key of `{}` was written by one client before it and read by another after it",
            workload.into_str()
        ),
    }
}
