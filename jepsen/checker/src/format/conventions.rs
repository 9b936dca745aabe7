//! Decides what recorded histories leave open: the order of their events, and where their keys are. Refuses a history that
//! can mean two things.

use std::cell::LazyCell;
use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use itertools::Itertools;

use super::fields::Recorded;
use super::names::strip_colon;
use crate::lock_operation::{LOCK_NAMES, LockFunction, find_field};
use crate::{Event, EventKind, History, Malformed, Process, Value};

/// Sorts events by their `index`, or else by their `time`, if all have one. `None` if they are in this order
/// already, or have neither.
pub(super) fn sorted(events: &[Event]) -> Option<(Vec<Event>, &'static str)> {
    let indexes: Option<Vec<u64>> = events.iter().map(|event| event.recorded_index).collect();
    if let Some(indexes) = indexes {
        let order = find_rising_order(&indexes)?;
        return Some((reorder(events, &order), "events sorted by index"));
    }
    let times: Option<Vec<u64>> = events.iter().map(|event| event.time_ns).collect();
    let times = times?;
    let mut order = find_rising_order(&times)?;
    for same_time in order.chunk_by_mut(|one, other| times[*one] == times[*other]) {
        if same_time.len() > 1 {
            put_invocations_first(events, same_time);
        }
    }
    Some((reorder(events, &order), "events sorted by time"))
}

/// Whether completions have times of their own. Some programs repeat that of the invocation, which says nothing about
/// the order of other operations.
pub(super) fn has_ends(history: &History) -> bool {
    history.operations().iter().any(|operation| {
        let began = history.time_ns(operation.invocation);
        let ended = history.completion(operation);
        ended.is_some_and(|ended| ended.time_ns.is_none() || ended.time_ns > began)
    })
}

/// The order in which these numbers rise; `None` if they do.
fn find_rising_order(numbers: &[u64]) -> Option<Vec<usize>> {
    if numbers.is_sorted() {
        return None;
    }
    let order = (0..numbers.len()).sorted_by_key(|at| numbers[*at]);
    Some(order.collect())
}

fn reorder(events: &[Event], order: &[usize]) -> Vec<Event> {
    order.iter().map(|at| events[*at].clone()).collect()
}

/// Nobody knows the order of events with the same time. This one claims least: operations overlap if they can, while
/// each process keeps its order.
fn put_invocations_first(events: &[Event], same_time: &mut [usize]) {
    let mut rounds: HashMap<&Process, u32> = HashMap::new();
    let mut keyed: Vec<(u32, usize)> = Vec::with_capacity(same_time.len());
    for at in &*same_time {
        let event = &events[*at];
        let round = rounds.entry(&event.process).or_default();
        // Invocations are in even rounds, completions in odd ones.
        if round.is_multiple_of(2) != (event.kind == EventKind::Invoke) {
            *round += 1;
        }
        keyed.push((*round, *at));
        *round += 1;
    }
    keyed.sort_by_key(|(round, _)| *round);
    for (slot, (_, at)) in same_time.iter_mut().zip(keyed) {
        *slot = at;
    }
}

/// What clients requested.
fn invocations(events: &[Event]) -> impl Iterator<Item = &Event> + Clone {
    let clients = events.iter().filter(|event| event.client().is_some());
    clients.filter(|event| event.kind == EventKind::Invoke)
}

/// The two values of a tuple.
fn read_tuple(event: &Event) -> Option<(&Value, &Value)> {
    match event.value.as_list() {
        Some([key, value]) if event.key.is_none() && !key.is_nil() => Some((key, value)),
        _ => None,
    }
}

/// Moves the keys of `[key value]` tuples to their own field. Jepsen's `independent` wraps every value in one, also
/// the missing value of a read, which shows that it is no value with two parts.
pub(super) fn split_tuples(events: &mut [Event]) -> bool {
    let wraps_nothing = |event: &Event| {
        &*event.function != "cas" && read_tuple(event).is_some_and(|pair| pair.1.is_nil())
    };
    if !invocations(events).any(wraps_nothing)
        || !invocations(events).all(|event| read_tuple(event).is_some())
    {
        return false;
    }
    for event in events {
        if event.client().is_some()
            && let Some((key, value)) = read_tuple(event)
        {
            let (key, value) = (key.clone(), value.clone());
            event.key = Some(key);
            event.value = value;
        }
    }
    true
}

/// Gives a number to each client that has a name: a process that invokes something, other than the nemesis.
pub(super) fn number_clients(recorded: &mut [Recorded]) -> bool {
    let mut numbers: HashMap<Arc<str>, u64> = HashMap::new();
    let clients = recorded
        .iter()
        .filter_map(|recorded| recorded.event.client());
    let mut next = clients.max().map_or(0, |last| last.saturating_add(1));
    for Recorded { event, .. } in &*recorded {
        if let (Process::Named(name), EventKind::Invoke) = (&event.process, event.kind)
            && &**name != "nemesis"
            && !numbers.contains_key(name)
        {
            numbers.insert(name.clone(), next);
            next = next.saturating_add(1);
        }
    }
    for Recorded { event, .. } in recorded {
        if let Process::Named(name) = &event.process
            && let Some(number) = numbers.get(name)
        {
            event.process = Process::Client(*number);
        }
    }
    !numbers.is_empty()
}

/// Refuses a history that can mean two things.
pub(super) fn check(events: &[Event]) -> Result<(), Malformed> {
    check_keys(events)?;
    check_spelling_of_keys(events)?;
    check_times(events)?;
    check_types(events)
}

/// Refuses a history in which only some operations say what they use: the others would be about another object.
fn check_keys(events: &[Event]) -> Result<(), Malformed> {
    let data = [
        "read", "write", "cas", "get", "put", "append", "add", "enqueue", "dequeue",
    ];
    for functions in [&data[..], &["acquire", "release"]] {
        let mut uses = invocations(events).filter(|event| functions.contains(&&*event.function));
        let is_named =
            |event: &Event| key_of(event).is_some() || find_field(&event.value, "locks").is_some();
        let named = uses.clone().find(|event| is_named(event));
        let unnamed = uses.find(|event| !is_named(event));
        if let (Some(named), Some(unnamed)) = (named, unnamed) {
            let problem = format!(
                "the `{}` has no `key`, and the `{}` of line {} has one: name what each operation uses",
                unnamed.function, named.function, named.line
            );
            return Err(Malformed::new(unnamed.line, problem));
        }
    }
    Ok(())
}

/// What an operation uses, if it uses one thing.
fn key_of(event: &Event) -> Option<&Value> {
    let is_of_lock = event.function.parse::<LockFunction>().is_ok();
    let mut inside = LOCK_NAMES.iter().filter(|_| is_of_lock);
    let inside = || inside.find_map(|name| find_field(&event.value, name));
    event.key.as_ref().or_else(inside)
}

/// Refuses a history that names one thing in two ways, such as `1` and `"1"`: they would be two.
fn check_spelling_of_keys(events: &[Event]) -> Result<(), Malformed> {
    let mut known: HashMap<&Value, &Event> = HashMap::new();
    for event in invocations(events) {
        let steps = event.value.as_list().filter(|_| &*event.function == "txn");
        let lists = steps.unwrap_or_default().iter();
        let lists = lists.filter_map(|step| step.as_list()?.get(1));
        for key in key_of(event).into_iter().chain(lists) {
            known.entry(key).or_insert(event);
        }
    }
    let mut by_words: HashMap<String, &Value> = HashMap::new();
    for (key, event) in known.into_iter().sorted_by_key(|(_, event)| event.line) {
        let other = *by_words.entry(words_without_quotes(key)).or_insert(key);
        if other != key {
            let problem = format!(
                "the `{}` uses {key}, and other operations {other}: write it in the same way wherever it stands",
                event.function
            );
            return Err(Malformed::new(event.line, problem));
        }
    }
    Ok(())
}

/// Refuses a history in which only some events of clients have times, and those are not in order.
fn check_times(events: &[Event]) -> Result<(), Malformed> {
    let clients = || events.iter().filter(|event| event.client().is_some());
    let has_order = clients().all(|event| event.recorded_index.is_some());
    let times = clients().filter_map(|event| event.time_ns);
    match clients().find(|event| event.time_ns.is_none()) {
        Some(event) if !has_order && !times.is_sorted() => {
            let problem = "the event has no `time`, and the others are not in the order of theirs";
            Err(Malformed::new(event.line, problem))
        }
        _ => Ok(()),
    }
}

/// Refuses a history in which a value was written in one way and read in another, such as `1` and `"1"`. Whoever recorded the
/// history did that, not the system.
fn check_types(events: &[Event]) -> Result<(), Malformed> {
    let written: HashSet<&Value> = invocations(events).flat_map(written_values).collect();
    let Some(example) = written.iter().filter(|value| !value.is_nil()).min() else {
        return Ok(());
    };
    let kinds: HashSet<&str> = written.iter().map(|value| kind_of(value)).collect();
    // Only needed if there is an answer that nobody wrote.
    let by_words = LazyCell::new(|| {
        let words = written
            .iter()
            .map(|value| (words_without_quotes(value), *value));
        HashMap::<String, &Value>::from_iter(words)
    });
    let has_elements = |event: &Event| matches!(&*event.function, "add" | "append");
    let has_elements = invocations(events).any(has_elements);
    let answers = events.iter().filter(|event| {
        event.client().is_some()
            && event.kind == EventKind::Ok
            && matches!(&*event.function, "read" | "get" | "dequeue" | "txn")
    });
    for event in answers {
        let answers = read_values(event, has_elements).into_iter();
        for answer in answers.filter(|answer| !answer.is_nil() && !written.contains(answer)) {
            // Strings by key begin empty.
            let is_nil = &*event.function != "get"
                && matches!(answer.as_str(), Some("" | "null" | "nil" | "None" | "NULL"));
            let meant = match by_words.get(&words_without_quotes(answer)) {
                _ if is_nil => "nil".to_owned(),
                Some(value) => value.to_string(),
                None if kinds.contains(kind_of(answer)) => continue,
                None => format!("a value such as {example}"),
            };
            let problem = format!(
                "the `{}` answers {answer}, where {meant} is meant: write a value in the same way wherever it stands",
                event.function
            );
            return Err(Malformed::new(event.line, problem));
        }
    }
    Ok(())
}

/// What an invocation writes.
fn written_values(event: &Event) -> Vec<&Value> {
    match &*event.function {
        "write" | "put" | "add" | "append" | "enqueue" => vec![&event.value],
        "cas" => event.value.as_list().unwrap_or_default().iter().collect(),
        "txn" => {
            let steps = event.value.as_list().unwrap_or_default().iter();
            let elements = steps.filter_map(|step| match step.as_list()? {
                [function, _, element] if function.as_str() == Some("append") => Some(element),
                _ => None,
            });
            elements.collect()
        }
        _ => Vec::new(),
    }
}

/// What an answer says was written: the elements of a list that grows, or the value itself.
fn read_values(event: &Event, has_elements: bool) -> Vec<&Value> {
    let steps = match &*event.function {
        "txn" => event.value.as_list().unwrap_or_default(),
        "read" if has_elements => std::slice::from_ref(&event.value),
        _ => return vec![&event.value],
    };
    let contents = steps.iter().map(|step| match step.as_list() {
        Some([function, _, content]) if &*event.function == "txn" => {
            let is_read = function.as_str() == Some("r");
            if is_read { content } else { &Value::Nil }
        }
        _ => step,
    });
    contents.flat_map(split_value).collect()
}

/// The elements of a list, or the value itself.
fn split_value(value: &Value) -> std::slice::Iter<'_, Value> {
    let elements = value.as_list().unwrap_or(std::slice::from_ref(value));
    elements.iter()
}

/// What values of one kind have in common, however they are written.
fn kind_of(value: &Value) -> &'static str {
    match value {
        Value::Nil => "nil",
        Value::Bool(_) => "boolean",
        Value::Integer(_) | Value::Decimal(_) => "number",
        Value::Text(_) | Value::Keyword(_) => "text",
        Value::List(_) => "list",
        Value::Map(_) => "map",
    }
}

/// The same for `7`, `"7"` and `"7.0"`, and for `["a"]` and `[:a]`.
fn words_without_quotes(value: &Value) -> String {
    let Some(text) = value.as_str() else {
        return value.to_string().replace(['"', ':'], "");
    };
    let text = strip_colon(text).trim_matches('"');
    Value::number(text).map_or_else(|| text.to_owned(), |number| number.to_string())
}
