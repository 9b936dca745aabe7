//! Counts in how many of its runs a replayed trial has failed.

use std::collections::HashSet;

use jepsen_checker::{History, Malformed, Operation, Value};

use super::{Scope, keep_operations, liveness};
use crate::run_directory::{CheckResult, RunCount};

/// `checks` are those of the whole history.
pub(super) fn count_runs(
    scope: &Scope,
    history: &History,
    checks: &[CheckResult],
) -> Result<RunCount, Malformed> {
    let played = scope.trials.as_deref().unwrap_or_default();
    let mut failed = find_locks(history, checks);
    // A check keeps only its first findings, so the other locks are checked again.
    let mut known = 0;
    while failed.len() > known {
        known = failed.len();
        let is_kept = |it: &Operation| {
            it.key
                .as_ref()
                .and_then(Value::as_str)
                .is_none_or(|it| !failed.contains(it))
        };
        let rest = keep_operations(history, is_kept, history.fail_meaning())?;
        failed.extend(find_locks(history, &scope.check_quickly(&rest)?));
    }
    let late = liveness::check_each_run(history, played, scope.reach.clients)?;
    // The control of an old holder is another trial.
    let replayed = played
        .iter()
        .map(|it| it.trial)
        .max_by_key(|it| it.control().is_some());
    let mut count = RunCount::default();
    for (run, late) in played
        .iter()
        .zip(late)
        .filter(|it| Some(it.0.trial) == replayed)
    {
        let has_failed = late.is_some() || failed.contains(&*run.lock);
        count.failed += usize::from(has_failed);
        count.total += usize::from(has_failed || run.is_covered);
    }
    Ok(count)
}

/// Returns the locks in the findings of the failed checks.
fn find_locks<'h>(history: &'h History, checks: &[CheckResult]) -> HashSet<&'h str> {
    let findings = checks
        .iter()
        .filter(|it| it.has_failed())
        .flat_map(|it| &it.findings);
    let lines: HashSet<u64> = findings.flat_map(|it| it.lines.iter().copied()).collect();
    let events = history
        .events()
        .iter()
        .filter(|it| lines.contains(&it.line));
    events.filter_map(|it| it.key.as_ref()?.as_str()).collect()
}
