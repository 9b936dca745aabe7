//! Builds the texts of the timeline: short labels, and the details that appear under the mouse pointer.

use crate::explain::place_words;
use crate::{EventIndex, History, OperationId, OperationOutcome, Value};

/// Shortens a text to `most` characters. Returns an empty text if it must be cut and `most` is below 3.
pub(super) fn shorten(text: &str, most: u32) -> String {
    let most = most as usize;
    if text.chars().count() <= most {
        return text.to_owned();
    }
    if most < 3 {
        return String::new();
    }
    let kept: String = text.chars().take(most - 1).collect();
    format!("{kept}…")
}

pub(super) fn time(history: &History, index: EventIndex) -> Option<String> {
    let time_ns = history.time_ns(index)?;
    Some(format!("{:.6} s", time_ns as f64 / 1e9))
}

pub(super) fn event(history: &History, index: EventIndex) -> String {
    let place = place_words(history, index);
    match time(history, index) {
        Some(time) => format!("{place}, {time}"),
        None => place,
    }
}

/// Describes an event of a named process, such as a fault.
pub(super) fn remark(history: &History, index: EventIndex) -> String {
    let event = history.event(index);
    match &event.value {
        Value::Nil => event.function.to_string(),
        value => format!("{} {}", event.function, value.to_plain_text()),
    }
}

/// Describes everything that is known about an operation, with one fact on each line.
pub(super) fn operation_detail(history: &History, id: OperationId) -> String {
    let operation = history.operation(id);
    let end = operation.completion.map(|index| event(history, index));
    let mut lines = vec![
        format!("operation #{}, process {}", id.0, operation.client),
        format!("invoked: {}", event(history, operation.invocation)),
        match (&operation.outcome, end) {
            (OperationOutcome::Ok(_), Some(end)) => format!("ok: {end}"),
            (OperationOutcome::Fail(_), Some(end)) => format!("failed: {end}"),
            (_, Some(end)) => format!("outcome unknown: {end}"),
            (_, None) => "outcome unknown: never completed".to_owned(),
        },
    ];
    let completion = history.completion(operation);
    if let Some(began_ns) = history.time_ns(operation.invocation)
        && let Some(ended_ns) = completion.and_then(|event| event.time_ns)
    {
        let took_ms = ended_ns.saturating_sub(began_ns) as f64 / 1e6;
        lines.push(format!("took: {took_ms:.3} ms"));
    }
    let node = history.node(operation);
    lines.extend(node.map(|node| format!("node: {node}")));
    let error = history.error(operation);
    lines.extend(error.map(|error| format!("error: {error}")));
    let request = history.request(operation);
    lines.extend(request.map(|request| format!("request: {request}")));
    let position = history.position(operation);
    lines.extend(position.map(|position| format!("position: {position}")));
    lines.join("\n")
}
