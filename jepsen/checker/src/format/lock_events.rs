//! Normalises lock operations that other programs recorded. Such programs may put arguments and answers next to `value`
//! instead of inside it, and may write `ok` although the answer says that nothing was acquired.

use std::sync::Arc;

use super::{json_value, names};
use crate::lock_operation::{
    LOCK_NAMES, LockFunction, find_field, find_no, read_flag, with_aliases,
};
use crate::value::is_same_name;
use crate::{EventKind, Value};

/// The fields that the arguments and answers of lock operations may have.
const FIELDS: [&str; 10] = [
    "lease", "owner", "token", "ttl_ms", "mode", "permits", "limit", "locks", "granted", "was_held",
];

/// Fields that say whether an operation succeeded. Some have this meaning for only one function, which is named next to
/// them. For example, `locked: false` is a failure for an acquire, but a success for a release.
const SUCCESS: [(&str, Option<&str>); 8] = [
    ("acquired", Some("acquire")),
    ("locked", Some("acquire")),
    ("obtained", Some("acquire")),
    ("released", Some("release")),
    ("unlocked", Some("release")),
    ("renewed", Some("renew")),
    ("success", None),
    ("ok", None),
];

const ERRORS: [&str; 3] = ["error", "err", "exception"];

/// Fields with free text about the outcome of an operation.
const REMARKS: [&str; 2] = ["message", "msg"];

/// Whether `name` is a known field of lock operations.
pub(super) fn is_known(name: &str) -> bool {
    let mut known = FIELDS
        .into_iter()
        .flat_map(with_aliases)
        .chain(SUCCESS.map(|(field, _)| field))
        .chain(REMARKS)
        .chain(ERRORS)
        .chain(LOCK_NAMES);
    known.any(|known| is_same_name(known, name))
}

/// Whether a field says yes or no.
pub(super) fn is_flag(name: &str) -> bool {
    SUCCESS
        .iter()
        .map(|(field, _)| field)
        .chain(&["granted", "was_held"])
        .any(|flag| is_same_name(flag, name))
}

/// Lists the parts of an answer that may show success or failure: its value, its remarks, and its result fields.
pub(super) fn answers(answer: &Value) -> impl Iterator<Item = (&str, &Value)> {
    let results = answer.entries().iter().filter_map(|(name, value)| {
        let name = name.as_str()?;
        if name == "value" || REMARKS.iter().any(|remark| is_same_name(remark, name)) {
            return Some((name, value));
        }
        let is_result = ["token", "lease", "granted"]
            .into_iter()
            .flat_map(with_aliases)
            .chain(SUCCESS.map(|(field, _)| field))
            .any(|result| is_same_name(result, name));
        let value = if value.is_nil() {
            value
        } else {
            &Value::Bool(true)
        };
        is_result.then_some((name, value))
    });
    // Leave out the whole answer if it has a `value` or a part that says no: a map would count as a yes.
    let has_answer = answer
        .entries()
        .iter()
        .any(|(name, part)| name.as_str() == Some("value") || says_no_in_words(part));
    let whole = (!has_answer).then_some(("value", answer));
    whole.into_iter().chain(results)
}

fn says_no_in_words(answer: &Value) -> bool {
    answer.as_str().and_then(find_no).is_some()
}

/// Moves the fields of nested maps into `value`. Many programs log the whole answer of a service, such as
/// `{"response": {"acquired": false}}`, also as a JSON string. If a name occurs twice, the outer field wins.
pub(super) fn unwrap_nested(event: &Value) -> Value {
    let (mut values, mut nested, mut beside) = (Vec::new(), Vec::new(), Vec::new());
    for (name, field) in event.entries() {
        let map = read_nested(name, field);
        let is_value = name.as_str().is_some_and(|it| is_same_name(it, "value"));
        match map {
            map if is_value => values.push((field, map)),
            Some(map) => nested.push(map),
            None => beside.push((name.clone(), field.clone())),
        }
    }
    let mut inside = Vec::new();
    for (field, map) in values {
        match map {
            Some(map) => collect_fields(&map, &mut inside),
            None if nested.is_empty() => return event.clone(),
            None => inside.extend(name_value(field)),
        }
    }
    for map in nested {
        collect_fields(&map, &mut inside);
    }
    if !inside.is_empty() {
        // `Value::map` keeps the last entry of each name, so put outer fields and non-nil fields last.
        inside.reverse();
        inside.sort_by_key(|(_, field)| !field.is_nil());
        beside.push(("value".into(), Value::map(inside)));
    }
    Value::map(beside)
}

/// Appends the plain fields of `map` to `fields`, and then the fields of its nested maps.
fn collect_fields(map: &Value, fields: &mut Vec<(Value, Value)>) {
    let mut nested = Vec::new();
    for (name, field) in map.entries() {
        match read_nested(name, field) {
            Some(map) => nested.push(map),
            None => fields.push((name.clone(), field.clone())),
        }
    }
    for map in nested {
        collect_fields(&map, fields);
    }
}

/// Returns `field` as a map if it only groups other fields. The map may be a JSON string, or the only element of a
/// list. Known fields such as `owner` and `error` are not unwrapped, because their own value may be a map.
fn read_nested(name: &Value, field: &Value) -> Option<Value> {
    let name = name.as_str()?;
    let is_lock = LOCK_NAMES[1..].iter().any(|lock| is_same_name(lock, name));
    let is_whole =
        !is_same_name(name, "value") && !is_lock && (names::is_known(name) || is_known(name));
    let map = match field {
        _ if is_whole => return None,
        Value::Text(text) if text.trim_start().starts_with('{') => {
            json_value::read_value(text).ok()?
        }
        Value::List(rows) if rows.len() == 1 => rows[0].clone(),
        other => other.clone(),
    };
    matches!(map, Value::Map(_)).then_some(map)
}

pub(super) struct LockEvent {
    pub(super) lock: Option<Value>,
    pub(super) value: Value,
    pub(super) kind: EventKind,
    /// The field in which an `ok` answer may say no. A release that says no either failed, or the lock was not held.
    pub(super) refusal: Option<Arc<str>>,
}

/// Reads the fields of a lock event. `None` if `function` is not a lock function.
pub(super) fn read(fields: &Value, function: &str, kind: EventKind) -> Option<LockEvent> {
    function.parse::<LockFunction>().ok()?;
    let value = fields.field_in_any_spelling("value").cloned();
    let value = with_fields_beside(value.unwrap_or_default(), fields);
    let names_lock = matches!(function, "acquire" | "release" | "cancel");
    let lock = LOCK_NAMES
        .iter()
        .filter(|_| names_lock)
        .find_map(|name| find_field(fields, name))
        .cloned();
    let (kind, refusal) = match find_refusal(function, &value) {
        _ if kind != EventKind::Ok => (kind, None),
        Some(refusal) => (EventKind::Fail, (function == "release").then_some(refusal)),
        None => (kind, find_unknown_word(function, &value)),
    };
    Some(LockEvent {
        lock,
        refusal: refusal.map(Arc::from),
        value,
        kind,
    })
}

/// Converts a TTL with a unit, such as `"ttl": "15s"` or `"leaseTime": "2m"`, to milliseconds.
pub(super) fn read_lifetime(name: &str, duration: &Value) -> Option<Value> {
    let lower = name.to_ascii_lowercase();
    let is_lifetime = lower.starts_with("ttl") || lower.starts_with("lease");
    let text = duration
        .as_str()
        .filter(|_| is_lifetime && !is_known(name))?;
    let duration = humantime::parse_duration(text).ok()?;
    Some(Value::Integer(i64::try_from(duration.as_millis()).ok()?))
}

/// Merges the lock fields next to `value` into `value`. If `value` is not a map, it becomes the entry `value`.
fn with_fields_beside(value: Value, fields: &Value) -> Value {
    // The lock and the error have fields of their own in the event.
    let is_field = |name: &str| {
        let mut own = LOCK_NAMES.iter().chain(&["error"]);
        is_known(name) && !own.any(|own| is_same_name(own, name))
    };
    let beside = fields
        .entries()
        .iter()
        .filter(|(name, _)| name.as_str().is_some_and(is_field));
    let mut beside = fields
        .entries()
        .iter()
        .chain(value.entries())
        .find_map(|(name, duration)| read_lifetime(name.as_str()?, duration))
        .map(|ttl_ms| ("ttl_ms".into(), ttl_ms))
        .into_iter()
        .chain(beside.cloned())
        .peekable();
    if beside.peek().is_none() {
        return value;
    }
    match value {
        Value::Nil => Value::map(beside),
        Value::Map(inside) => Value::map(beside.chain(inside.iter().cloned())),
        alone => Value::map(name_value(&alone).chain(beside)),
    }
}

/// The map entries for a `value` that is not a map: `value`, and also `token` if it is a whole number from 0.
fn name_value(value: &Value) -> impl Iterator<Item = (Value, Value)> + use<> {
    let token = value.as_count().map(|_| ("token".into(), value.clone()));
    std::iter::once(("value".into(), value.clone())).chain(token)
}

/// The name of a field that should say yes or no, but has another word, such as `nein`.
fn find_unknown_word(function: &str, answer: &Value) -> Option<&'static str> {
    SUCCESS.iter().find_map(|(name, of)| {
        let word = find_field(answer, name)?.as_str()?;
        let is_yes = SUCCESS.iter().any(|(yes, _)| is_same_name(yes, word));
        let is_unknown = of.is_none_or(|of| of == function)
            && read_flag(answer, name).is_err()
            && word.chars().all(char::is_alphabetic);
        (is_unknown && !is_yes).then_some(*name)
    })
}

/// The name of the field in which an answer says no: a field that is `false`, or that holds an error.
fn find_refusal<'a>(function: &str, answer: &'a Value) -> Option<&'a str> {
    let says_no = |(name, of): &(&'static str, Option<&str>)| {
        let is_no = of.is_none_or(|of| of == function)
            && matches!(read_flag(answer, name), Ok(Some(false)));
        is_no.then_some(*name)
    };
    let is_error = |error: &Value| match error.as_str() {
        Some(text) => !["", "none", "null", "nil", "ok"].contains(&&*text.to_ascii_lowercase()),
        None => *error == Value::Bool(true) || !error.entries().is_empty(),
    };
    let is_no = |answer: &Value| {
        let text = answer.as_str().unwrap_or_default().to_ascii_lowercase();
        *answer == Value::Bool(false) || ["false", "f", "no", "n"].contains(&&*text)
    };
    let error = ERRORS
        .into_iter()
        .find(|name| answer.field_in_any_spelling(name).is_some_and(is_error));
    let is_alone = is_no(answer) || answer.field("value").is_some_and(is_no);
    let alone = is_alone.then_some("value");
    alone.or(error).or_else(|| SUCCESS.iter().find_map(says_no))
}
