//! Checks liveness: after all faults are healed, the system must work again within a bounded time.

use std::collections::BTreeMap;

use crate::check_report::{CheckReport, name};
use crate::{Event, History, Operation, OperationId, OperationOutcome};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Recovery {
    /// The function name of the event that marks that all faults are healed. The last such event counts.
    pub healed: &'static str,
    /// How long the system may take to recover.
    pub within_ms: u64,
    /// The minimum number of operations after recovery. With fewer operations, the check cannot pass.
    pub least_operations: usize,
    /// If a function is called at least this often after recovery, one of the calls must succeed. Fewer calls may all
    /// fail for a good reason.
    pub least_of_each: usize,
}

/// Checks the operations that begin more than `within_ms` after all faults were healed. Each must be answered, and each
/// function must succeed at least once. A failure counts as an answer, because the lock may be held.
pub fn recovery(history: &History, rules: Recovery) -> CheckReport {
    let promise =
        "once faults are healed, every operation is answered and each function succeeds again";
    let mut report = CheckReport::new("recovery", promise);
    let Some(healed) = history.last_remark(rules.healed) else {
        let event = rules.healed;
        return report.unknown(format!("no event `{event}` says that faults were healed"));
    };
    let Some(healed_ns) = history.time_ns(healed) else {
        return report.unknown(format!("the event `{}` has no time", rules.healed));
    };
    let from_ns = healed_ns.saturating_add(rules.within_ms.saturating_mul(1_000_000));
    // For each function: its operations, and whether any of them succeeded.
    let mut functions: BTreeMap<&str, (Vec<OperationId>, bool)> = BTreeMap::new();
    let within_ms = rules.within_ms;
    for operation in history.operations() {
        let began_ns = history.time_ns(operation.invocation);
        if began_ns.is_none_or(|began_ns| began_ns <= from_ns) {
            continue;
        }
        report.examined += 1;
        let (operations, has_succeeded) = functions.entry(&operation.function).or_default();
        operations.push(operation.id);
        *has_succeeded |= operation.answer().is_some();
        if operation.outcome == OperationOutcome::Info {
            let error = history.error(operation);
            let outcome = error.map_or("it was never answered".to_owned(), |error| {
                format!("its outcome is unknown: {}", error.to_plain_text())
            });
            let words = format!(
                "{} began more than {within_ms} ms after all was healed, and {outcome}",
                name(history, operation.id)
            );
            report.find([operation.id], words);
        }
    }
    for (function, (operations, has_succeeded)) in functions {
        let count = operations.len();
        if !has_succeeded && count >= rules.least_of_each {
            let answers = describe_common_error(history, &operations);
            let beginning = describe_last_success(history, function);
            let words = format!(
                "none of {count} `{function}` succeeded that began more than {within_ms} ms after all was \
                 healed{answers}{beginning}"
            );
            report.find(operations.into_iter().take(10), words);
        }
    }
    if report.examined < rules.least_operations && report.findings_in_all == 0 {
        let why = format!(
            "{} operations began more than {within_ms} ms after all was healed; {} are needed",
            report.examined, rules.least_operations
        );
        return report.unknown(why);
    }
    report.conclude("no operation began after all was healed")
}

/// Describes the most frequent error among these operations.
fn describe_common_error(history: &History, operations: &[OperationId]) -> String {
    let mut reasons: BTreeMap<String, usize> = BTreeMap::new();
    for operation in operations.iter().map(|id| history.operation(*id)) {
        let error = history.error(operation);
        if let (OperationOutcome::Fail(_), Some(error)) = (&operation.outcome, error) {
            let error = error.field("code").unwrap_or(error);
            *reasons.entry(error.to_plain_text()).or_default() += 1;
        }
    }
    let most = reasons.into_iter().max_by_key(|(_, count)| *count);
    most.map_or_else(String::new, |(reason, count)| {
        format!(": {count} failed with {reason:?}")
    })
}

/// Describes when `function` last succeeded, and the fault after which it began to fail.
fn describe_last_success(history: &History, function: &str) -> String {
    let same = |operation: &&Operation| &*operation.function == function;
    let operations = history.operations().iter().filter(same);
    let ended = operations.filter_map(|operation| operation.answer().and(operation.completion));
    let Some(last) = ended.max() else {
        return format!("; no `{function}` ever succeeded");
    };
    let is_fault = |event: &&Event| event.client().is_none() && !event.function.starts_with("heal");
    let (before, after) = history.events().split_at(last.0 as usize);
    // A fault is recorded after it has happened, so clients may notice it before its event.
    let fault = after.iter().find(is_fault);
    let fault = fault.or_else(|| before.iter().rfind(is_fault));
    let seconds = |event: &Event| event.time_ns.unwrap_or(0) as f64 / 1e9;
    let fault = fault.map(|fault| {
        let (name, target) = (&fault.function, fault.value.as_str().unwrap_or_default());
        let at = seconds(fault);
        format!("; it began with `{name}` of {target} at {at:.3} s")
    });
    let (fault, last) = (fault.unwrap_or_default(), seconds(history.event(last)));
    format!("{fault}; the last success was at {last:.3} s")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lock_checks::tests::{history, judge_cases};

    /// Each case begins 200 ms after the faults were healed.
    const CASES: &str = "
        # works => 2
            3 acquire a nil -> 1
            4 acquire a nil
            4 fail lock_held
        # one is unanswered => it was never answered
            3 acquire a nil -> 1
            4 acquire a nil
        # a function always fails => none of 1 `renew`
            3 acquire a nil -> 1
            4 renew a nil
            4 fail lease_ended
        # too few operations => unknown
            3 acquire a nil -> 1
    ";

    #[test]
    fn recovery_judges_what_begins_after_healing() {
        let rules = Recovery {
            healed: "heal-all",
            within_ms: 100,
            least_operations: 2,
            least_of_each: 1,
        };
        let judge = |lines: &str| recovery(&history(lines), rules);
        let before = "1 acquire a nil
            1 info
            heal-all
            2 acquire a nil
            2 info
            wait 200";
        judge_cases(CASES, &[&|lines| judge(&format!("{before}\n{lines}"))]);
        judge_cases("# nothing is healed => unknown\n", &[&judge]);
    }
}
