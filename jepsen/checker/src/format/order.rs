//! Decides in which order the events of a recorded history happened: that of the file, of `index`, or of `time`.

use std::collections::HashSet;

use itertools::Itertools;
use strum::{Display, EnumString};

use super::Format;
use crate::{Event, EventKind, FailMeaning, History, Malformed};

/// What tells the real order of the events.
#[derive(Clone, Copy, Debug, Display, EnumString, PartialEq, Eq)]
#[strum(serialize_all = "lowercase", parse_err_ty = UnknownOrder, parse_err_fn = UnknownOrder::from)]
pub enum Order {
    /// One observer wrote the events as they happened.
    File,
    /// One observer numbered the events as they happened.
    Index,
    /// The times come from one clock. Events of different clients at the same time may have happened in any order.
    Time,
}

#[derive(Clone, Debug, PartialEq, Eq, derive_more::From, thiserror::Error)]
#[from(&str)]
#[error("there is no order {0:?}; use file, index or time")]
pub struct UnknownOrder(String);

/// The times of a history do not confirm the order in which it was read. So [`Order::Time`] may be the real one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OrderDoubt {
    /// The order in which the history was read.
    pub order: Order,
    /// The two events, by their lines.
    pub evidence: String,
}

/// Builds the history in the `wanted` order, or else in the likeliest one. Adds to `notes` what it adjusted.
pub(super) fn put_in_order(
    mut events: Vec<Event>,
    format: Format,
    wanted: Option<Order>,
    fail_meaning: FailMeaning,
    notes: &mut Vec<String>,
) -> Result<(History, Option<OrderDoubt>), Malformed> {
    let order = match wanted {
        Some(order) => order,
        None => guess(&events)?,
    };
    if wanted.is_some_and(|order| order != Order::Index) {
        events.iter_mut().for_each(|it| it.recorded_index = None);
    }
    let numbers = number_events(&events, order)?;
    let mut history = if numbers.is_sorted() {
        History::new(events, fail_meaning)?
    } else {
        notes.push(format!("events sorted by {order}"));
        let sorted = numbers.iter().zip(&events).sorted_by_key(|(at, _)| **at);
        History::new(sorted.map(|(_, event)| event.clone()), fail_meaning)
            .map_err(|error| blame_order(error, order))?
    };
    if order == Order::Time {
        history = history.with_equal_times_concurrent();
        let is_early = |it| history.earliest_invocation(it) < it.invocation;
        if history.operations().iter().any(is_early) {
            notes.push("equal times taken as concurrent".to_owned());
        }
    }
    let evidence = match (wanted, order) {
        (Some(_), _) | (_, Order::Time) => None,
        // Jepsen numbers events as they happen. In a table or in JSON, a tool such as pandas may have numbered the rows.
        (None, Order::Index) => find_unconfirmed(clients(history.events()), format == Format::Edn),
        (None, Order::File) => {
            let invocations = clients(history.events()).filter(|it| it.kind == EventKind::Invoke);
            find_unconfirmed(invocations, true)
        }
    };
    let doubt = evidence.map(|evidence| OrderDoubt { order, evidence });
    Ok((history, doubt))
}

fn clients(events: &[Event]) -> impl Iterator<Item = &Event> {
    events.iter().filter(|event| event.client().is_some())
}

fn guess(events: &[Event]) -> Result<Order, Malformed> {
    if clients(events).all(|event| event.recorded_index.is_some()) {
        return Ok(Order::Index);
    }
    let are_times_sorted = clients(events).filter_map(|it| it.time_ns).is_sorted();
    match clients(events).find(|event| event.time_ns.is_none()) {
        None if are_times_sorted || has_completion_times(events) => Ok(Order::Time),
        Some(event) if !are_times_sorted => {
            let problem = "the event has no `time`, and the others are not in the order of theirs. If the file has the \
                           real order, add --order file";
            Err(Malformed::new(event.line, problem))
        }
        Some(_) if clients(events).any(|event| event.time_ns.is_some()) => Ok(Order::Time),
        _ => Ok(Order::File),
    }
}

/// Whether completions have their own times. Some programs copy the time of the invocation into the completion, and
/// such a time says nothing about the order relative to other operations.
fn has_completion_times(events: &[Event]) -> bool {
    let times = |kind: fn(&Event) -> bool| {
        let events = clients(events).filter(move |event| kind(event));
        events.map(|event| (event.client(), event.time_ns))
    };
    let began: HashSet<_> = times(|it| it.kind == EventKind::Invoke).collect();
    times(|it| it.kind != EventKind::Invoke).any(|ended| !began.contains(&ended))
}

/// Returns the number by which each event is sorted. An event without one stays behind the event before it. That is safe
/// for the nemesis, and for a file that is sorted already.
fn number_events(events: &[Event], order: Order) -> Result<Vec<u64>, Malformed> {
    let number = |event: &Event| match order {
        Order::File => Some(0),
        Order::Index => event.recorded_index,
        Order::Time => event.time_ns,
    };
    let known = || clients(events).filter_map(number);
    if let Some(event) = clients(events).find(|event| number(event).is_none())
        && (known().next().is_none() || !known().is_sorted())
    {
        let problem = format!("the event has no `{order}`, which --order {order} needs");
        return Err(Malformed::new(event.line, problem));
    }
    let mut last = 0;
    let numbers = events.iter().map(|event| {
        last = number(event).unwrap_or(last);
        last
    });
    Ok(numbers.collect())
}

fn blame_order(error: Malformed, order: Order) -> Malformed {
    let other = if order == Order::Time { "file" } else { "time" };
    let problem = format!(
        "in the order of `{order}`, {}. If that is not the real order, add --order {other}",
        error.problem
    );
    Malformed::new(error.line, problem)
}

/// Finds two events whose times contradict their order, or else leave it open.
fn find_unconfirmed<'e>(
    events: impl Iterator<Item = &'e Event>,
    accepts_equal: bool,
) -> Option<String> {
    let mut equal = None;
    let timed = events.filter(|event| event.time_ns.is_some());
    for (before, event) in timed.tuple_windows() {
        let describe = |time| {
            let (line, other) = (event.line, before.line);
            Some(format!("line {line} follows line {other}, but has {time}"))
        };
        if event.time_ns < before.time_ns {
            return describe("an earlier time");
        }
        if event.time_ns == before.time_ns && event.process != before.process && !accepts_equal {
            equal = equal.or_else(|| describe("an equal time"));
        }
    }
    equal
}
