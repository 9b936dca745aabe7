//! Lays out the timeline: a row for each process, a bar for each operation, and a dot where the operation takes effect.
//! The events of named processes, such as faults, are drawn above the rows.
//!
//! The horizontal axis counts events and dots, not time, because only their order matters, and an operation of a
//! millisecond would be invisible in a run of minutes. Times appear under the mouse pointer. The harness's report has a
//! different timeline, which shows a whole run in real time.

use std::collections::BTreeSet;
use std::ops::Range;

use super::labels;
use crate::explain::{operation_words, place_words};
use crate::{
    EventIndex, History, LinearizedCall, Operation, OperationId, OperationOutcome, PartitionReport,
    Verdict,
};

/// The height of a row. All sizes are in pixels.
const ROW: usize = 34;
/// The rows begin below the axis and the events of named processes.
const FIRST_ROW: u32 = 48;
/// The horizontal distance between two neighbouring events or dots.
const COLUMN: u32 = 50;
/// The width of a character in a label, slightly overestimated.
const CHARACTER: u32 = 7;
/// The timeline shows at most this many operations: those around the first error, or else the first operations.
const MAX_OPERATIONS: usize = 400;

pub(super) struct Timeline<'r> {
    pub(super) width: u32,
    pub(super) height: u32,
    /// Each process, with the y coordinate of its row.
    pub(super) rows: Vec<(u64, u32)>,
    pub(super) marks: Vec<Mark>,
    pub(super) bars: Vec<Bar>,
    /// The calls in the order in which they took effect.
    pub(super) points: Vec<Point<'r>>,
    pub(super) ticks: Vec<(u32, String)>,
    /// Where the shortest illegal prefix ends.
    pub(super) error_x: Option<u32>,
}

/// An event of a named process.
pub(super) struct Mark {
    pub(super) event: EventIndex,
    pub(super) x: u32,
    pub(super) title: String,
    /// The title, shortened to the available space.
    pub(super) label: String,
}

pub(super) struct Bar {
    pub(super) operation: OperationId,
    pub(super) x: u32,
    pub(super) y: u32,
    pub(super) width: u32,
    /// The CSS classes: `ok`, `fail` or `info`, followed by `stuck` for the stuck operation.
    pub(super) class: String,
    pub(super) title: String,
    pub(super) label: String,
}

pub(super) struct Point<'r> {
    pub(super) number: usize,
    pub(super) x: u32,
    pub(super) y: u32,
    pub(super) call: &'r LinearizedCall,
}

pub(super) fn timeline<'r>(history: &History, part: &'r PartitionReport) -> Timeline<'r> {
    let (stuck, error, order) = match &part.verdict {
        Verdict::Invalid(violation) => {
            let longest = violation.partial_linearizations.first();
            let calls = longest.map_or(&[][..], |longest| &longest.calls);
            (Some(violation.stuck), Some(violation.prefix_end), calls)
        }
        Verdict::Valid { linearization } => (None, None, &linearization[..]),
        Verdict::Unknown(_) => (None, None, &[][..]),
    };
    let window = window(history, part, error);
    let shown = select_operations(history, part, &window, order, stuck);
    let operations = || shown.iter().map(|id| history.operation(*id));
    let is_named = |event: &EventIndex| history.event(*event).client().is_none();
    let named: Vec<EventIndex> = window.clone().map(EventIndex).filter(is_named).collect();
    let events: BTreeSet<EventIndex> = operations()
        .flat_map(Operation::events)
        .chain(named.iter().copied())
        .filter(|event| window.contains(&event.0))
        .collect();

    // An event has the column `(event, 0)`. The dot of a call has the column `(event, number)`, just after an event.
    // That event is the latest invocation among this call and all calls before it in the order.
    let mut columns: Vec<(EventIndex, usize)> = events.iter().map(|event| (*event, 0)).collect();
    let mut calls = Vec::new();
    let mut latest = EventIndex(0);
    for (number, call) in (1..).zip(order) {
        let id = call.origin.operation();
        latest = latest.max(history.operation(id).invocation);
        if shown.binary_search(&id).is_ok() {
            columns.push((latest, number));
            calls.push((latest, number, call));
        }
    }
    columns.sort_unstable();
    let x_of = |column| 10 + COLUMN * columns.partition_point(|other| *other < column) as u32;
    let x = |event| x_of((event, 0));
    let width = 40 + x(EventIndex(u32::MAX));

    let clients: BTreeSet<u64> = operations().map(|operation| operation.client).collect();
    let rows: Vec<(u64, u32)> = clients
        .into_iter()
        .zip((FIRST_ROW..).step_by(ROW))
        .collect();
    let y = |operation: &Operation| {
        rows[rows.partition_point(|(client, _)| *client < operation.client)].1
    };
    let bar = |operation: &Operation| {
        let (class, end) = match operation.outcome {
            OperationOutcome::Ok(_) => ("ok", operation.completion),
            OperationOutcome::Fail(_) => ("fail", operation.completion),
            OperationOutcome::Info => ("info", None),
        };
        let begin_x = x(operation.invocation);
        let width = end.map_or(width - 10, x).saturating_sub(begin_x).max(6);
        let title = operation_words(history, operation.id);
        Bar {
            operation: operation.id,
            x: begin_x,
            y: y(operation),
            width,
            class: if Some(operation.id) == stuck {
                format!("{class} stuck")
            } else {
                class.to_owned()
            },
            label: labels::shorten(&title, width.saturating_sub(8) / CHARACTER),
            title,
        }
    };
    let mark = |(at, event): (usize, &EventIndex)| {
        let next_x = named.get(at + 1).map_or(u32::MAX, |next| x(*next));
        let title = labels::remark(history, *event);
        Mark {
            event: *event,
            x: x(*event),
            label: labels::shorten(&title, (next_x - x(*event) - 8) / CHARACTER),
            title,
        }
    };
    let point = |(latest, number, call): (EventIndex, usize, &'r LinearizedCall)| Point {
        number,
        x: x_of((latest, number)),
        y: y(history.operation(call.origin.operation())),
        call,
    };
    let tick = |event: &EventIndex| {
        let time = labels::time(history, *event);
        let label = time.unwrap_or_else(|| place_words(history, *event));
        (x(*event), label)
    };
    Timeline {
        width,
        height: FIRST_ROW + (ROW * rows.len()) as u32 + 8,
        marks: named.iter().enumerate().map(mark).collect(),
        bars: operations().map(bar).collect(),
        points: calls.into_iter().map(point).collect(),
        // A label needs as much room as two columns.
        ticks: events.iter().step_by(2).map(tick).collect(),
        error_x: error.map(x),
        rows,
    }
}

fn window(history: &History, part: &PartitionReport, error: Option<EventIndex>) -> Range<u32> {
    let count = part.operations.len();
    let invocation = |id: &OperationId| history.operation(*id).invocation;
    let before_error = error.map_or(0, |error| {
        part.operations.partition_point(|id| invocation(id) < error)
    });
    // Show mostly operations before the error, because the cause is there.
    let first = before_error
        .saturating_sub(MAX_OPERATIONS * 4 / 5)
        .min(count.saturating_sub(MAX_OPERATIONS));
    let start = match first {
        0 => 0,
        first => invocation(&part.operations[first]).0,
    };
    let after = part.operations.get(first + MAX_OPERATIONS);
    start..after.map_or(history.events().len() as u32, |id| invocation(id).0)
}

/// Selects the operations that overlap the window, except pending operations that took effect before the window.
fn select_operations(
    history: &History,
    part: &PartitionReport,
    window: &Range<u32>,
    order: &[LinearizedCall],
    stuck: Option<OperationId>,
) -> Vec<OperationId> {
    let begins_inside = |id: OperationId| history.operation(id).invocation.0 >= window.start;
    let calls = order.iter().map(|call| call.origin.operation());
    let settled: BTreeSet<OperationId> = match calls.clone().position(begins_inside) {
        Some(first) => calls.take(first).collect(),
        None => BTreeSet::new(),
    };
    let is_shown = |id: &&OperationId| {
        let operation = history.operation(**id);
        let open = matches!(operation.outcome, OperationOutcome::Info);
        let ends = operation.completion.map_or(u32::MAX, |index| index.0);
        let overlaps = operation.invocation.0 < window.end && (open || ends >= window.start);
        overlaps && (Some(**id) == stuck || begins_inside(**id) || !settled.contains(id))
    };
    part.operations.iter().filter(is_shown).copied().collect()
}
