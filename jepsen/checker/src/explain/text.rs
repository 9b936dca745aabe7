//! Formats reports as text for a terminal.

use itertools::Itertools;

use super::{objects_words, operation_words, origin_words, place_words, why_words};
use crate::transactions::steps::{Action, Step};
use crate::transactions::{Anomaly, Isolation, TransactionReport};
use crate::{
    Conclusion, History, LinearizedCall, Origin, PartialLinearization, Report, Value, Verdict,
    Violation,
};

/// The maximum number of calls that are shown before the stuck call. The HTML page shows more.
const CALLS_SHOWN: usize = 12;
/// The maximum number of dead ends that are shown in addition to the first dead end.
const DEAD_ENDS_SHOWN: usize = 4;
const ALTERNATIVES_SHOWN: usize = 20;

/// Formats the verdict. For an invalid history, it adds the shortest illegal prefix, the longest partial linearization,
/// the state after that linearization, and why no next call helps.
pub fn report_text(history: &History, report: &Report) -> String {
    let model = report.model;
    let mut lines = match &report.verdict {
        Verdict::Valid { .. } => vec![format!("valid: linearizable as {model}")],
        Verdict::Unknown(reason) => vec![format!("unknown: {reason}")],
        Verdict::Invalid(violation) => violation_lines(history, model, violation),
    };
    // The empty string makes `join` end the text with a line break.
    lines.push(String::new());
    lines.join("\n")
}

fn violation_lines(history: &History, model: &str, violation: &Violation) -> Vec<String> {
    let of = objects_words(&violation.objects)
        .map(|objects| format!(" of {objects}"))
        .unwrap_or_default();
    let end = place_words(history, violation.prefix_end);
    let stuck = operation_words(history, violation.stuck);
    let origin = origin_words(history, Origin::Operation(violation.stuck));
    let mut lines = vec![
        format!("invalid: no order of the operations{of} is legal as {model}\n"),
        format!(
            "The shortest illegal prefix ends at {end}, with a response that no order explains:"
        ),
        format!("  {stuck}  ({origin})"),
    ];
    let Some((longest, others)) = violation.partial_linearizations.split_first() else {
        return lines;
    };
    lines.push("\nThe longest legal order of the operations before it ends with:".to_owned());
    add_calls(&mut lines, history, &longest.calls);
    add_dead_end(&mut lines, history, longest);
    for (number, other) in (2..).zip(others.iter().take(DEAD_ENDS_SHOWN)) {
        let count = other.calls.len();
        lines.push(format!("\nDead end {number} (after {count} calls)"));
        add_dead_end(&mut lines, history, other);
    }
    let hidden = others.len().saturating_sub(DEAD_ENDS_SHOWN);
    if hidden > 0 {
        lines.push(format!("\n{hidden} further dead ends are not shown"));
    }
    lines
}

fn add_calls(lines: &mut Vec<String>, history: &History, calls: &[LinearizedCall]) {
    if calls.is_empty() {
        lines.push("  (nothing: the response is illegal in the initial state)".to_owned());
    }
    let hidden = calls.len().saturating_sub(CALLS_SHOWN);
    if hidden > 0 {
        lines.push(format!("  … {hidden} calls before"));
    }
    let shown = &calls[hidden..];
    let width = shown
        .iter()
        .map(|call| call.call.chars().count())
        .max()
        .unwrap_or(0)
        .min(40);
    for linearized in shown {
        let (call, state) = (&linearized.call, &linearized.state);
        let origin = origin_words(history, linearized.origin);
        lines.push(format!("  {call:width$}  then {state}  ({origin})"));
    }
}

fn add_dead_end(lines: &mut Vec<String>, history: &History, end: &PartialLinearization) {
    lines.push(format!("In the state {}, no next call helps:", end.state));
    for alternative in end.alternatives.iter().take(ALTERNATIVES_SHOWN) {
        let why = why_words(&alternative.leads_to);
        let origin = origin_words(history, alternative.origin);
        lines.push(format!("  {}  ({origin})\n      {why}", alternative.call));
    }
    let hidden = end.alternatives.len().saturating_sub(ALTERNATIVES_SHOWN);
    if hidden > 0 {
        lines.push(format!("  … and {hidden} more"));
    }
}

/// Formats an anomaly: its name, the transactions involved, and the explanation.
pub fn anomaly_text(history: &History, anomaly: &Anomaly) -> String {
    let mut lines = vec![anomaly.kind.to_string()];
    for (number, id) in (1..).zip(&anomaly.operations) {
        let operation = history.operation(*id);
        let steps = operation
            .answer()
            .unwrap_or(&operation.input)
            .as_list()
            .unwrap_or_default()
            .iter()
            .map(step_words)
            .join(", ");
        let origin = origin_words(history, Origin::Operation(*id));
        lines.push(format!("T{number}: {steps}  ({origin})"));
    }
    lines.extend(anomaly.words.lines().map(String::from));
    lines.join("\n  ")
}

/// Formats a step of a transaction. If the step read a long list, only the last elements are shown.
fn step_words(step: &Value) -> String {
    const SHOWN: usize = 5;
    let Some(Step {
        action,
        list,
        value,
    }) = Step::read(step)
    else {
        return step.to_string();
    };
    let value = value.unwrap_or(&Value::Nil);
    match (action, value.as_list()) {
        (Action::Append, _) => format!("append {value} to {list}"),
        (_, Some(content)) if content.len() > SHOWN => {
            let hidden = content.len() - SHOWN;
            let end = content[hidden..].iter().join(" ");
            format!("read {list}: [… {end}]")
        }
        _ => format!("read {list}: {value}"),
    }
}

/// Formats the verdict on transactions and all anomalies. The anomalies that `isolation` forbids come first.
pub fn transactions_text(
    history: &History,
    report: &TransactionReport,
    isolation: Isolation,
) -> String {
    let (count, conclusion) = (report.transactions, report.conclusion(isolation));
    let verdict = match &conclusion {
        Conclusion::Unknown(why) => format!("unknown: {why}"),
        Conclusion::Pass => format!("valid: {count} transactions, as {isolation} allows"),
        Conclusion::Fail => format!("invalid: {count} transactions, not {isolation}"),
    };
    let mut lines = vec![format!("{verdict}: {}", report.summary())];
    if let (Conclusion::Pass, lists @ 1..) = (conclusion, report.lists_with_unread_appends) {
        lines.push(format!(
            "Not seen: whether the last appends to {lists} of the lists were kept, because nobody read them."
        ));
    }
    let texts = report.anomalies.iter();
    lines.extend(texts.map(|anomaly| anomaly_text(history, anomaly)));
    lines.join("\n")
}
