//! Presents reports as text for a terminal. The module `html` presents them as web pages.

mod text;

use crate::{EventIndex, History, LeadsTo, OperationId, OperationOutcome, Origin, Value};

pub use text::{anomaly_text, report_text, transactions_text};

/// Describes an operation: `write 3`, `read -> 4`, `cas [1 2] -> failed`.
pub fn operation_words(history: &History, id: OperationId) -> String {
    let operation = history.operation(id);
    let mut words = operation.function.to_string();
    let arguments = operation.key.iter().chain([&operation.input]);
    for argument in arguments.filter(|value| !value.is_nil()) {
        words += &format!(" {argument}");
    }
    match &operation.outcome {
        OperationOutcome::Ok(answer) if *answer == operation.input => words,
        OperationOutcome::Ok(answer) => format!("{words} -> {answer}"),
        OperationOutcome::Fail(_) => format!("{words} -> failed"),
        OperationOutcome::Info => format!("{words} -> ?"),
    }
}

/// Lists the names of the objects; `None` for a history without keys.
pub(crate) fn objects_words(objects: &[Value]) -> Option<String> {
    // The lock models also treat each lease as an object, `[:lease ID]`, which says nothing next to the name of a lock.
    let lease = Value::keyword("lease");
    let is_lease = |object: &Value| object.as_list().and_then(<[_]>::first) == Some(&lease);
    let named: Vec<String> = objects
        .iter()
        .filter(|object| !object.is_nil() && !is_lease(object))
        .map(ToString::to_string)
        .collect();
    match named.len() {
        0 => None,
        1..=5 => Some(named.join(", ")),
        more => Some(format!("{}, … ({more} in all)", named[..5].join(", "))),
    }
}

/// Describes where an event is in the input: `line 7`, or `event 6` if the event has no line number.
pub(crate) fn place_words(history: &History, event: EventIndex) -> String {
    let recorded = history.event(event);
    match (recorded.line, recorded.recorded_index) {
        (0, None) => format!("event {}", event.0),
        (0, Some(index)) => format!("index {index}"),
        (line, None) => format!("line {line}"),
        (line, Some(index)) => format!("line {line}, index {index}"),
    }
}

/// Describes where a call comes from: `#2, process 3, line 12 to line 15`.
pub(crate) fn origin_words(history: &History, origin: Origin) -> String {
    let id = origin.operation();
    let operation = history.operation(id);
    let begin = place_words(history, operation.invocation);
    let place = match operation.completion {
        Some(end) => format!("{begin} to {}", place_words(history, end)),
        None => begin,
    };
    let follows = match origin {
        Origin::Operation(_) => "",
        Origin::Derived(_) => "follows from ",
    };
    format!("{follows}#{}, process {}, {place}", id.0, operation.client)
}

/// Explains why a call that could come next does not make the stuck operation legal.
pub(crate) fn why_words(leads_to: &LeadsTo) -> String {
    match leads_to {
        LeadsTo::Refusal(reason) => format!("rejected: {reason}"),
        LeadsTo::State(state) => {
            format!("legal, but the response is illegal after it too: the state is then {state}")
        }
    }
}
