//! Searches for an order of the operations that explains all answers. If there is none, describes the wrong answer.

use std::time::Instant;

use jepsen_checker::explain::{operation_words, report_text};
use jepsen_checker::models::AnyModel;
use jepsen_checker::{
    Budget, EventIndex, History, LeadsTo, Malformed, Mistake, Operation, OperationId, Verdict,
    cause, html,
};

use super::{new_finding, new_result};
use crate::run_directory::{CheckResult, RunVerdict};

/// How much memory the search may use.
const SEARCH_MEMORY_BYTES: u64 = 3 << 30;

/// Returns the result. For an invalid history, also returns an HTML page with `facts` and the first illegal step.
pub(super) fn search(
    model: &AnyModel,
    name: &str,
    promise: &str,
    history: &History,
    deadline: Instant,
    facts: &[(&str, String)],
) -> Result<(CheckResult, Option<String>), Malformed> {
    let budget = Budget {
        steps: u64::MAX,
        memory_bytes: SEARCH_MEMORY_BYTES,
        stop: &|| Instant::now() >= deadline,
    };
    let report = model.check(history, &budget)?;
    let verdict = match &report.verdict {
        Verdict::Valid { .. } => RunVerdict::Valid,
        Verdict::Invalid(_) => RunVerdict::Invalid,
        Verdict::Unknown(_) => RunVerdict::Unknown,
    };
    let explanation = report_text(history, &report).trim_end().to_owned();
    let mut searched = new_result(name, promise, verdict, explanation);
    searched.examined = history.operations().len() as u64;
    let Verdict::Invalid(violation) = &report.verdict else {
        return Ok((searched, None));
    };
    let stuck = violation.stuck;
    let why = violation
        .partial_linearizations
        .iter()
        .flat_map(|partial| &partial.alternatives)
        .find_map(|alternative| match &alternative.leads_to {
            LeadsTo::Refusal(reason) if alternative.origin.operation() == stuck => {
                Some(format!(": {reason}"))
            }
            _ => None,
        });
    let mut operation = operation_words(history, stuck);
    if returns_nothing(history.operation(stuck)) {
        operation += " -> nil";
    }
    let mut words = format!("no order explains {operation}{}", why.unwrap_or_default());
    let mut operations = vec![stuck];
    if let Some((mistake, contradicted)) = cause(history, stuck) {
        words += &cause_words(history, stuck, mistake, contradicted);
        operations.extend(contradicted);
    }
    let finding = new_finding(history, words, &operations);
    searched.findings.push(finding);
    let page = html::page("first illegal step", history, &report, facts);
    Ok((searched, Some(page)))
}

/// Whether an operation without an argument, such as a read, was answered with nil.
fn returns_nothing(operation: &Operation) -> bool {
    operation.input.is_nil() && operation.answer().is_some_and(|answer| answer.is_nil())
}

/// Says what is wrong with an answer, which node gave it, and which change it contradicts.
fn cause_words(
    history: &History,
    wrong: OperationId,
    mistake: Mistake,
    contradicted: Option<OperationId>,
) -> String {
    let node = |id: OperationId| {
        let invocation = history.event(history.operation(id).invocation);
        invocation.node.as_deref().unwrap_or("the system")
    };
    let words = format!("; {mistake}: {} answered", node(wrong));
    let Some(change) = contradicted else {
        return format!("{words} what nobody wrote");
    };
    let time = |event: Option<EventIndex>| history.event(event?).time_ns;
    let ended = time(history.operation(change).completion);
    let since_ns = time(Some(history.operation(wrong).invocation))
        .zip(ended)
        .map_or(0, |(asked, ended)| asked.saturating_sub(ended));
    let (operation, by) = (history.operation(change), node(change));
    let what = format!("{} {}", operation.function, operation.input);
    let relation = match mistake {
        Mistake::AppliedTwice => "with the effect of",
        _ => "without",
    };
    let since = since_ns as f64 / 1e9;
    format!("{words} {relation} {what}, which {by} had acknowledged {since:.3} s before")
}
