//! Converts between an [`Event`] and its map of fields. The EDN, JSON and CSV formats share this code.

use std::sync::Arc;

use super::lock_events;
use super::names::{self, strip_colon};
use super::recorded::Recorded;
use super::unread::find_unread;
use crate::lock_operation::LockFunction;
use crate::transactions::steps::is_transaction;
use crate::transactions::{ASK_ELLE, FUNCTION};
use crate::value::is_same_name;
use crate::{Event, EventKind, Malformed, Position, Process, Value};

/// The functions that the models know. They are recognised in upper and lower case.
const FUNCTIONS: [&str; 15] = [
    "read", "write", "cas", "get", "put", "append", "add", "enqueue", "dequeue", "txn", "acquire",
    "release", "renew", "cancel", "revoke",
];

/// Reads an event from a map.
pub(super) fn event(fields: &Value, line: u64) -> Result<Recorded, Malformed> {
    let malformed = |problem: String| Malformed::new(line, problem);
    if !matches!(fields, Value::Map(_)) {
        return Err(malformed(format!("an event is a map, not {fields}")));
    }
    let required = |name: &'static str| {
        fields.field_in_any_spelling(name).ok_or_else(|| {
            malformed(match names::find_other_name(fields, name) {
                Some(other) => {
                    format!("the event has no `{name}`, but `{other}`: rename it to `{name}`")
                }
                None => format!("the event has no `{name}`: {fields}"),
            })
        })
    };
    // A nil field counts as absent.
    let optional = |name: &str| {
        let field = fields.field_in_any_spelling(name);
        field.filter(|value| !value.is_nil())
    };

    let has_steps = optional("value").is_some_and(is_transaction);
    if has_steps && let Some(name @ ("read" | "write")) = optional("f").and_then(Value::as_str) {
        return Err(malformed(format!(
            "the `{name}` has steps on registers, as in Jepsen's long-fork test, and only a `txn` on lists is checked here. \
             {ASK_ELLE}"
        )));
    }
    let process = required("process")?;
    let process = match (process.as_count(), process) {
        (Some(number), _) => Process::Client(number),
        (None, Value::Text(name) | Value::Keyword(name)) => {
            Process::Named(strip_colon(name).into())
        }
        (None, other) => {
            let problem = format!("`process` is a number from 0 or a name, not {other}");
            return Err(malformed(problem));
        }
    };
    let kind = required("type")?;
    let name = kind.as_str().map_or("", strip_colon).to_ascii_lowercase();
    let wanted = || format!("`type` is one of invoke, ok, fail and info, not {kind}");
    let mut kind: EventKind = name.parse().map_err(|_| malformed(wanted()))?;
    if let (EventKind::Ok, Some(error)) = (kind, optional("error")) {
        let problem = format!(
            "the event is `ok`, and has the error {error}: write `fail` in place of `ok` if nothing happened, or else `info`"
        );
        return Err(malformed(problem));
    }
    let is_bare = optional("value").is_none_or(|value| value.as_list() == Some(&[]))
        && names::find_other_name(fields, "f").is_none();
    let function = match required("f") {
        Ok(function) => {
            let wanted = || malformed(format!("`f` is the name of a function, not {function}"));
            strip_colon(function.as_str().ok_or_else(wanted)?)
        }
        Err(_) if has_steps => FUNCTION,
        // `conventions::name_transactions` decides about this event.
        Err(_) if is_bare => "",
        Err(missing) => return Err(missing),
    };
    let known = FUNCTIONS
        .into_iter()
        .find(|known| function.eq_ignore_ascii_case(known));
    let function: Arc<str> = known.unwrap_or(function).into();
    let is_on_object = known.is_some_and(|function| function != "txn");
    let unwrapped;
    let fields = if function.parse::<LockFunction>().is_ok() {
        unwrapped = lock_events::unwrap_nested(fields);
        &unwrapped
    } else {
        fields
    };
    let mut unread = if is_on_object {
        find_unread(fields, &function)
    } else {
        Vec::new()
    };
    if let (Process::Client(_), Some((name, found))) = (
        &process,
        names::find_misspelled(fields, kind, &function, &unread),
    ) {
        return Err(malformed(match found {
            Some(found) => {
                format!("the event has no `{name}`, but `{found}`: rename it to `{name}`")
            }
            None => format!("the `{function}` has no `{name}`: {fields}"),
        }));
    }
    let index = optional("index").map(|index| {
        let wanted = || format!("`index` must be a non-negative integer, not {index}");
        index.as_count().ok_or_else(|| malformed(wanted()))
    });
    let words = |name: &str| {
        let words = |value: &Value| match value.as_str() {
            Some(words) => Ok(Arc::<str>::from(words)),
            None => Err(malformed(format!("`{name}` is a string, not {value}"))),
        };
        optional(name).map(words).transpose()
    };
    let position = words("position")?.map(|words| words.parse::<Position>());
    let mut key = optional("key").cloned();
    let mut value = optional("value").cloned().unwrap_or_default();
    let mut refusal = None;
    let lock_event = lock_events::read(fields, &function, kind);
    let answer = lock_event.as_ref().map(|event| &event.value);
    let mut answers = std::iter::once(fields).chain(answer);
    if is_on_object
        && kind == EventKind::Ok
        && let Some((name, status)) = answers.find_map(find_http_status)
    {
        kind = outcome_of_http_status(status, &function);
        let is_release = kind == EventKind::Fail && &*function == "release";
        refusal = is_release.then(|| name.into());
    }
    if let Some(event) = lock_event {
        key = key.or(event.lock);
        value = event.value;
        if kind == EventKind::Ok {
            (kind, refusal) = (event.kind, event.refusal);
        }
    } else if is_on_object
        && key.is_none()
        && let Some(name) = names::OTHER_KEYS.iter().find(|it| optional(it).is_some())
    {
        key = optional(name).cloned();
        unread.retain(|(unread, _)| !is_same_name(unread, name));
    }
    let event = Event {
        process,
        kind,
        function,
        key,
        value,
        error: optional("error").cloned(),
        time_ns: None,
        // A `node` that is not a string is no error: other programs may use this field for something else.
        node: optional("node").and_then(Value::as_str).map(Arc::from),
        request: words("request")?,
        position: position
            .transpose()
            .map_err(|error| malformed(error.to_string()))?,
        recorded_index: index.transpose()?,
        line,
        refusal,
    };
    let time = names::TIMES
        .into_iter()
        .find_map(optional)
        .cloned()
        .unwrap_or_default();
    Ok(Recorded {
        event,
        time,
        unread,
    })
}

/// Finds an HTTP error status and its field name: `{"status": 409}`, `{"http_code": "409 Conflict"}`.
fn find_http_status(fields: &Value) -> Option<(&str, u64)> {
    fields.entries().iter().find_map(|(name, value)| {
        let status = match value.as_str() {
            Some(text) => text.split_whitespace().next()?.parse().ok()?,
            None => value.as_count()?,
        };
        let name = name.as_str().filter(|_| (400..600).contains(&status))?;
        let lower = name.to_ascii_lowercase();
        let is_status = lower.ends_with("status") || lower.ends_with("code");
        is_status.then_some((name, status))
    })
}

/// The outcome of an operation that got this HTTP status. After a timeout or a server error, the outcome is unknown.
fn outcome_of_http_status(status: u64, function: &str) -> EventKind {
    match status {
        408 | 500.. => EventKind::Info,
        // The read succeeded, and found nothing.
        404 if matches!(function, "read" | "get" | "dequeue") => EventKind::Ok,
        _ => EventKind::Fail,
    }
}

/// Lists the fields of an event for output. `name` turns a type, a function or a process name into a value.
pub(super) fn fields(
    event: &Event,
    name: impl Fn(&Arc<str>) -> Value,
) -> Vec<(&'static str, Value)> {
    let number = |number: u64| match i64::try_from(number) {
        Ok(number) => Value::Integer(number),
        Err(_) => Value::Decimal(number.to_string().into()),
    };
    let process = match &event.process {
        Process::Client(client) => number(*client),
        Process::Named(process) => name(process),
    };
    let text = |text: &Option<Arc<str>>| text.clone().map(Value::Text);
    let position = event.position.map(|position| position.to_string());
    let all = [
        ("process", Some(process)),
        ("type", Some(name(&event.kind.into_str().into()))),
        ("f", Some(name(&event.function))),
        ("key", event.key.clone()),
        ("value", Some(event.value.clone())),
        ("error", event.error.clone()),
        ("time", event.time_ns.map(number)),
        ("node", text(&event.node)),
        ("request", text(&event.request)),
        ("position", position.as_deref().map(Value::text)),
        ("index", event.recorded_index.map(number)),
    ];
    all.into_iter()
        .filter_map(|(name, value)| Some((name, value?)))
        .collect()
}
