//! Checks liveness: after all faults are healed, the system must work again within a bounded time.

use std::collections::BTreeMap;

use crate::check_report::{CheckReport, name};
use crate::{Event, History, Operation, OperationId, OperationOutcome, Value};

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
    /// Whether a healthy system knows the outcome of every operation. If so, one unknown outcome keeps the check from
    /// passing.
    pub knows_all_outcomes: bool,
}

/// Checks the operations that begin more than `within_ms` after all faults were healed. Each must be answered, and each
/// function must succeed at least once. The error `lock_held` counts as a success, because the system has served.
///
/// An unknown outcome may have been a success, so it never fails the check. But it proves nothing either: if a
/// function, a node or a key shows no recovery, the conclusion is unknown.
pub fn recovery(history: &History, rules: Recovery) -> CheckReport {
    let promise =
        "once faults are healed, every operation gets a response and each function succeeds again";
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
    let mut late = Vec::new();
    for operation in history.operations() {
        let began_ns = history.time_ns(operation.invocation);
        if began_ns.is_none_or(|began_ns| began_ns <= from_ns) {
            continue;
        }
        report.examined += 1;
        let (operations, has_succeeded) = functions.entry(&operation.function).or_default();
        operations.push(operation.id);
        let code = history.error_code(operation);
        let is_held = matches!(operation.outcome, OperationOutcome::Fail(_))
            && code.and_then(Value::as_str) == Some("lock_held");
        *has_succeeded |= is_held || operation.answer().is_some();
        late.push(operation);
        if operation.completion.is_none() {
            let words = format!(
                "{} began more than {within_ms} ms after all faults were healed, and it never got a response",
                name(history, operation.id)
            );
            report.find([operation.id], words);
        }
    }
    let mut doubt = None;
    for (function, (operations, has_succeeded)) in functions {
        let count = operations.len();
        let is_open = |id: &OperationId| history.operation(*id).outcome == OperationOutcome::Info;
        let open = operations.iter().filter(|id| is_open(id)).count();
        if !has_succeeded && (count >= rules.least_of_each || open == count) {
            let answers = describe_common_error(history, &operations);
            let beginning = describe_last_success(history, function);
            let words = format!(
                "none of {count} `{function}` succeeded that began more than {within_ms} ms after all faults were \
                 healed{answers}{beginning}"
            );
            if open == 0 {
                report.find(operations.into_iter().take(10), words);
            } else {
                doubt.get_or_insert(format!("{words}; the outcome of {open} is unknown"));
            }
        }
    }
    if report.findings_in_all == 0
        && let Some(why) = doubt.or_else(|| describe_unknown_outcomes(history, &late, rules))
    {
        return report.unknown(why);
    }
    if report.examined < rules.least_operations && report.findings_in_all == 0 {
        let why = format!(
            "{} operations began more than {within_ms} ms after all faults were healed; {} are needed",
            report.examined, rules.least_operations
        );
        return report.unknown(why);
    }
    report.conclude("no operation began after all faults were healed")
}

/// Says why the unknown outcomes among these operations leave it open whether the system has recovered, if they do.
fn describe_unknown_outcomes(
    history: &History,
    operations: &[&Operation],
    rules: Recovery,
) -> Option<String> {
    let is_open = |operation: &&Operation| operation.outcome == OperationOutcome::Info;
    let mut groups: BTreeMap<String, Vec<&Operation>> = BTreeMap::new();
    for operation in operations {
        let node = history.node(operation).map(|node| format!("node {node}"));
        let key = operation.key.as_ref().map(|key| format!("key {key}"));
        for group in node.into_iter().chain(key) {
            groups.entry(group).or_default().push(operation);
        }
    }
    // Requests that hang until their timeout are few.
    let silent = groups
        .iter()
        .find(|(_, all)| all.len() > 2 && all.iter().all(is_open));
    let (what, example) = match silent {
        Some((group, all)) => (format!("all {} operations of {group}", all.len()), all[0]),
        None if rules.knows_all_outcomes => {
            let operation = operations.iter().copied().find(is_open)?;
            (name(history, operation.id), operation)
        }
        None => return None,
    };
    let error = history.error(example).map(Value::to_plain_text);
    Some(format!(
        "{what} began more than {} ms after all faults were healed, and the outcome is unknown: {}",
        rules.within_ms,
        error.as_deref().unwrap_or("no reason was given")
    ))
}

/// Describes the most frequent error among these operations.
fn describe_common_error(history: &History, operations: &[OperationId]) -> String {
    let mut reasons: BTreeMap<String, usize> = BTreeMap::new();
    for operation in operations.iter().map(|id| history.operation(*id)) {
        let error = history.error_code(operation);
        if let (OperationOutcome::Fail(_), Some(error)) = (&operation.outcome, error) {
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
    let Some(last) = history
        .operations()
        .iter()
        .filter(same)
        .filter_map(Operation::acknowledgement)
        .max()
    else {
        return format!("; no `{function}` ever succeeded");
    };
    let is_fault = |event: &&Event| event.client().is_none() && !event.function.starts_with("heal");
    let (before, after) = history.events().split_at(last.0 as usize);
    // A fault is recorded after it has happened, so clients may notice it before its event.
    let fault = after
        .iter()
        .find(is_fault)
        .or_else(|| before.iter().rfind(is_fault));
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
    use crate::lock_checks::tests::{check_cases, history};

    /// Each case begins 200 ms after the faults were healed. It is checked without and with `knows_all_outcomes`.
    const CASES: &str = "
        # works => 2
            3 acquire a nil -> 1
            4 acquire a nil
            4 fail lock_held
        # the lock is always held => 2
            3 acquire a nil
            3 fail lock_held
            4 acquire a nil
            4 fail lock_held
        # one is unanswered => it never got a response
            3 acquire a nil -> 1
            4 acquire a nil
        # one outcome is unknown => 2 / unknown
            3 acquire a nil -> 1
            4 acquire a nil
            4 info
        # a function has only unknown outcomes => unknown
            3 acquire a nil -> 1
            4 renew a nil
            4 info
        # a function fails, or may have succeeded => unknown
            3 renew a nil
            3 fail lease_ended
            4 renew a nil
            4 info
        # a key has only unknown outcomes => unknown
            3 acquire a nil -> 1
            4 acquire b nil
            4 info
            4 acquire b nil
            4 info
            4 acquire b nil
            4 info
        # a function always fails => none of 1 `renew`
            3 acquire a nil -> 1
            4 renew a nil
            4 fail lease_ended
        # too few operations => unknown
            3 acquire a nil -> 1
    ";

    #[test]
    fn recovery_checks_what_begins_after_healing() {
        let rules = Recovery {
            healed: "heal-all",
            within_ms: 100,
            least_operations: 2,
            least_of_each: 1,
            knows_all_outcomes: false,
        };
        let check = |lines: &str| recovery(&history(lines), rules);
        let before = "1 acquire a nil
            1 info
            heal-all
            2 acquire a nil
            2 info
            wait 200";
        let after = |lines: &str, knows_all_outcomes| {
            let rules = Recovery {
                knows_all_outcomes,
                ..rules
            };
            recovery(&history(&format!("{before}\n{lines}")), rules)
        };
        check_cases(
            CASES,
            &[&|lines| after(lines, false), &|lines| after(lines, true)],
        );
        check_cases("# nothing is healed => unknown\n", &[&check]);
    }
}
