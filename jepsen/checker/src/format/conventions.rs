//! Works out what recorded histories do not state clearly, such as where the keys are. Rejects ambiguous histories.

use std::cell::LazyCell;
use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use itertools::Itertools;

use super::names::strip_colon;
use super::recorded::Recorded;
use crate::lock_operation::{LOCK_NAMES, LockFunction, find_field};
use crate::transactions::FUNCTION;
use crate::transactions::steps::{Action, Step};
use crate::{Event, EventKind, Malformed, Process, Value};

fn invocations(events: &[Event]) -> impl Iterator<Item = &Event> + Clone {
    events
        .iter()
        .filter(|event| event.client().is_some())
        .filter(|event| event.kind == EventKind::Invoke)
}

/// The key and the value of a `[key value]` tuple, if the event has no `key` field.
fn read_tuple(event: &Event) -> Option<(&Value, &Value)> {
    match event.value.as_list() {
        Some([key, value]) if event.key.is_none() && !key.is_nil() => Some((key, value)),
        _ => None,
    }
}

/// Moves the key of each `[key value]` tuple to the field `key`, and returns whether it did. Jepsen's `independent`
/// wraps even the `nil` argument of a read, so `[key nil]` tells such tuples from ordinary lists of two values.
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

/// Numbers the clients that have names: processes that invoke something, except the nemesis. `true` if there are any.
pub(super) fn number_clients(recorded: &mut [Recorded]) -> bool {
    let mut numbers: HashMap<Arc<str>, u64> = HashMap::new();
    let mut next = recorded
        .iter()
        .filter_map(|recorded| recorded.event.client())
        .max()
        .map_or(0, |last| last.saturating_add(1));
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

/// Elle needs no `f`, so a transaction may end without steps and without a name. In other histories, this is an error.
pub(super) fn name_transactions(recorded: &mut [Recorded]) -> Result<(), Malformed> {
    let has_transactions = recorded.iter().any(|it| &*it.event.function == FUNCTION);
    for Recorded { event, .. } in recorded
        .iter_mut()
        .filter(|it| it.event.function.is_empty())
    {
        if !has_transactions {
            return Err(Malformed::new(event.line, "the event has no `f`"));
        }
        event.function = FUNCTION.into();
    }
    Ok(())
}

pub(super) fn check(events: &[Event]) -> Result<(), Malformed> {
    check_keys(events)?;
    check_spelling_of_keys(events)?;
    check_types(events)
}

/// Rejects a history in which only some operations have a key. Those without a key would count as another object.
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

/// The key or lock that an operation names; `None` if it names no single object.
fn key_of(event: &Event) -> Option<&Value> {
    let is_of_lock = event.function.parse::<LockFunction>().is_ok();
    let mut inside = LOCK_NAMES.iter().filter(|_| is_of_lock);
    let inside = || inside.find_map(|name| find_field(&event.value, name));
    event.key.as_ref().or_else(inside)
}

/// Rejects a history that spells one key in two ways, such as `1` and `"1"`: they would count as two objects.
fn check_spelling_of_keys(events: &[Event]) -> Result<(), Malformed> {
    let mut known: HashMap<&Value, &Event> = HashMap::new();
    for event in invocations(events) {
        let steps = event.value.as_list().filter(|_| &*event.function == "txn");
        let lists = steps
            .unwrap_or_default()
            .iter()
            .filter_map(|step| step.as_list()?.get(1));
        for key in key_of(event).into_iter().chain(lists) {
            known.entry(key).or_insert(event);
        }
    }
    let mut by_words: HashMap<String, &Value> = HashMap::new();
    for (key, event) in known.into_iter().sorted_by_key(|(_, event)| event.line) {
        let other = *by_words.entry(normalised_text(key)).or_insert(key);
        // Two texts, such as "1.10" and "1.1", are two names.
        let plain = |key: &Value| {
            strip_colon(&key.to_plain_text())
                .trim_matches('"')
                .to_owned()
        };
        let are_names =
            key.as_str().is_some() && other.as_str().is_some() && plain(key) != plain(other);
        if other != key && !are_names {
            let problem = format!(
                "the `{}` uses {key}, and other operations {other}: write it in the same way wherever it stands",
                event.function
            );
            return Err(Malformed::new(event.line, problem));
        }
    }
    Ok(())
}

/// Rejects a history in which a value is written as one type and read as another type, such as `1` and `"1"`. This is a
/// mistake of the program that recorded the history, not of the system under test.
fn check_types(events: &[Event]) -> Result<(), Malformed> {
    let written: HashSet<&Value> = invocations(events).flat_map(written_values).collect();
    let Some(example) = written.iter().filter(|value| !value.is_nil()).min() else {
        return Ok(());
    };
    let kinds: HashSet<&str> = written.iter().map(|value| kind_of(value)).collect();
    // This map is needed only if an answer contains a value that nobody wrote.
    let by_words = LazyCell::new(|| {
        let words = written.iter().map(|value| (normalised_text(value), *value));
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
            // In the `kv` model, every key begins as an empty string, so a `get` may answer `""`.
            let is_nil = &*event.function != "get"
                && matches!(answer.as_str(), Some("" | "null" | "nil" | "None" | "NULL"));
            let meant = match by_words.get(&normalised_text(answer)) {
                _ if is_nil => "nil".to_owned(),
                Some(value) => value.to_string(),
                None if kinds.contains(kind_of(answer)) => continue,
                None => format!("a value such as {example}"),
            };
            let problem = format!(
                "the `{}` returns {answer}, where {meant} is meant: use the same representation of a value everywhere",
                event.function
            );
            return Err(Malformed::new(event.line, problem));
        }
    }
    Ok(())
}

fn written_values(event: &Event) -> Vec<&Value> {
    match &*event.function {
        "write" | "put" | "add" | "append" | "enqueue" => vec![&event.value],
        "cas" => event.value.as_list().unwrap_or_default().iter().collect(),
        "txn" => event
            .value
            .as_list()
            .unwrap_or_default()
            .iter()
            .filter_map(Step::read)
            .filter(|step| step.action == Action::Append)
            .filter_map(|step| step.value)
            .collect(),
        _ => Vec::new(),
    }
}

/// The values in an answer that somebody must have written: the elements of a set or list, or the answer itself.
fn read_values(event: &Event, has_elements: bool) -> Vec<&Value> {
    let steps = match &*event.function {
        "txn" => event.value.as_list().unwrap_or_default(),
        "read" if has_elements => std::slice::from_ref(&event.value),
        _ => return vec![&event.value],
    };
    steps
        .iter()
        .filter_map(|step| match Step::read(step) {
            Some(step) if &*event.function == "txn" => {
                step.value.filter(|_| step.action == Action::Read)
            }
            _ => Some(step),
        })
        .flat_map(split_value)
        .collect()
}

fn split_value(value: &Value) -> std::slice::Iter<'_, Value> {
    let elements = value.as_list().unwrap_or(std::slice::from_ref(value));
    elements.iter()
}

/// The type of a value. Integers and decimals count as one type, and so do strings and keywords.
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

/// Returns the same text for `7`, `"7"` and `"7.0"`, and the same text for `["a"]` and `[:a]`.
fn normalised_text(value: &Value) -> String {
    let Some(text) = value.as_str() else {
        return value.to_string().replace(['"', ':'], "");
    };
    let text = strip_colon(text).trim_matches('"');
    Value::number(text).map_or_else(|| text.to_owned(), |number| number.to_string())
}
