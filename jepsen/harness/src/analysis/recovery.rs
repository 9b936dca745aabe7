//! Checks whether the system serves again after all faults are healed, and whether it is to blame if not.

use std::collections::BTreeMap;

use jepsen_checker::lock_checks::{Recovery, recovery};
use jepsen_checker::{History, Malformed, Operation, OperationOutcome};

use super::catalog::Check;
use super::{RECOVERY_WITHIN, RunRecord, keep_operations};
use crate::gap::{Gap, GapKind};
use crate::history::{is_kill, workload_of};
use crate::nemesis::HEALED;
use crate::run_directory::{CheckResult, RunVerdict};
use crate::workload::{LongHoldsOutcome, Workload};

const WAITS_FOR_LEASES: &str = "no lock was granted after the faults, perhaps because the system waits for the leases of \
                                `long-holds` (if so, let the adapter reject a long `ttl_ms`)";

pub(super) fn check(run: &RunRecord<'_>, history: &History) -> Result<CheckResult, Malformed> {
    let is_patient =
        |it: &Operation| !is_kill(it) && workload_of(it) != Some(Workload::BlindRetries.into_str());
    let patient = keep_operations(history, is_patient, history.fail_meaning())?;
    let rules = Recovery {
        healed: HEALED,
        within_ms: RECOVERY_WITHIN.as_millis() as u64,
        least_operations: 1,
        least_of_each: 5,
        knows_all_outcomes: run.applied.is_some(),
    };
    let mut check = Check::Recovery.record(&patient, &recovery(&patient, rules), &[]);
    check.gap = (check.verdict == RunVerdict::Unknown).then_some(GapKind::NotRecovered);
    Ok(check)
}

/// If the check has failed, returns why a correct system could have failed it too.
pub(super) fn find_excuse(
    run: &RunRecord<'_>,
    history: &History,
    check: &CheckResult,
) -> Option<Gap> {
    if check.verdict != RunVerdict::Invalid {
        return None;
    }
    // On a busy machine, a correct system can recover too late. But load does not excuse a permanent refusal.
    if let Some(why) = &run.recorded.was_too_busy
        && find_final_refusal(history).is_none()
    {
        return Some(Gap::new(GapKind::MachineTooBusy, why));
    }
    // A correct system may wait after a restart until its longest lease has ended.
    may_wait_for_long_leases(run).then(|| {
        let why = format!("{WAITS_FOR_LEASES}; {}", check.first_finding());
        Gap::new(GapKind::WaitsForLeases, why)
    })
}

/// In a cluster that the harness has not started, the cause of a failure may be the network to the cluster, another
/// user, or a fault that is not really healed.
pub(super) fn weaken_for_remote(mut check: CheckResult) -> CheckResult {
    if check.verdict == RunVerdict::Invalid {
        check.verdict = RunVerdict::Unknown;
        check.violation = None;
        check.gap = Some(GapKind::NotRecovered);
        check.explanation = format!(
            "requests still failed after all faults were healed, in the cluster or on the way to it\n{}",
            check.explanation
        );
    }
    check
}

fn may_wait_for_long_leases(run: &RunRecord<'_>) -> bool {
    let healed = run.history.last_remark(HEALED);
    let is_late_grant = |it: &Operation| {
        &*it.function == "acquire" && it.answer().is_some() && Some(it.invocation) > healed
    };
    run.recorded.scope.is_adapter
        && run.recorded.long_holds == Some(LongHoldsOutcome::Usable)
        && !run.history.operations().iter().any(is_late_grant)
}

/// Returns the most frequent error if no request succeeded after all faults were healed. Returns `None` if a request
/// succeeded, or if the error looks temporary.
fn find_final_refusal(history: &History) -> Option<String> {
    let healed = history.last_remark(HEALED)?;
    let mut reasons: BTreeMap<String, u64> = BTreeMap::new();
    let after = history.operations().iter();
    for operation in after.filter(|operation| operation.invocation > healed) {
        match operation.outcome {
            OperationOutcome::Ok(_) => return None,
            OperationOutcome::Info => {}
            OperationOutcome::Fail(_) => {
                let code = history.error_code(operation).map(ToString::to_string);
                *reasons.entry(code.unwrap_or_default()).or_default() += 1;
            }
        }
    }
    let (reason, _) = reasons.into_iter().max_by_key(|(_, count)| *count)?;
    // Words in the errors of a system that is only slow, or has no leader yet.
    let temporary = [
        "leader",
        "refused",
        "not sent",
        "timed out",
        "timeout",
        "quorum",
        "unavailable",
        "overload",
        "busy",
        "again",
        "starting",
        "not ready",
    ];
    let lower = reason.to_lowercase();
    (!temporary.iter().any(|word| lower.contains(word))).then_some(reason)
}
