//! Recognises fields that are misspelled, or that have an alternative name.

use std::cmp::Reverse;
use std::sync::Arc;

use crate::value::is_same_name;
use crate::{EventKind, Value};

/// Trims spaces and a leading colon. Programs leave the colon in a name when they convert EDN to JSON.
pub(super) fn strip_colon(name: &str) -> &str {
    let name = name.trim();
    name.strip_prefix(':').unwrap_or(name)
}

/// Finds a field that the event lacks and that is probably misspelled. Returns the correct name, and the name that the
/// event seems to use instead, if any. `unread` are the fields that the checker does not understand.
pub(super) fn find_misspelled<'f>(
    fields: &'f Value,
    kind: EventKind,
    function: &str,
    unread: &'f [(Arc<str>, Value)],
) -> Option<(&'static str, Option<&'f str>)> {
    let has = |name: &str| fields.field_in_any_spelling(name).is_some();
    let names = || fields.field_names();
    let closest = |wanted: &'static str, others: &[&str]| {
        let of = |name: &&str| {
            let lower = name.to_ascii_lowercase();
            let is_known = KNOWN.contains(name);
            !is_known && (others.contains(&&*lower) || is_close(&lower, wanted))
        };
        names().filter(of).min_by_key(|name| Reverse(name.len()))
    };
    let changes = ["write", "put", "add", "append", "enqueue", "cas", "txn"];
    let reads = ["read", "get", "dequeue"];
    let needs_value = match kind {
        EventKind::Invoke => changes.contains(&function),
        EventKind::Ok => reads.contains(&function),
        EventKind::Fail | EventKind::Info => false,
    };
    if needs_value && !has("value") {
        let others = ["val", "v", "result", "output", "answer", "arg", "input"];
        let found = closest("value", &others).or_else(|| unread.first().map(|(name, _)| &**name));
        // A read that found nothing may omit `value`. For `cas` and `txn`, the models give a better error message.
        let says_nothing = kind == EventKind::Invoke && !matches!(function, "cas" | "txn");
        if found.is_some() || says_nothing {
            return Some(("value", found));
        }
    }
    let of_data = changes.contains(&function) || reads.contains(&function);
    ["key", "time", "index"].into_iter().find_map(|name| {
        let may_lack = has(name) || name == "key" && !of_data;
        let found = (!may_lack).then(|| closest(name, &[])).flatten()?;
        Some((name, Some(found)))
    })
}

/// Whether two names differ by at most one typing mistake.
fn is_close(name: &str, wanted: &str) -> bool {
    // Comparing takes long for a long name, and one mistake adds at most one character.
    name.chars().nth(wanted.len() + 1).is_none() && strsim::damerau_levenshtein(name, wanted) < 2
}

const KNOWN: [&str; 11] = [
    "process", "type", "f", "key", "value", "error", "time", "node", "index", "request", "position",
];

/// Whether `name` is a field that any event may have.
pub(super) fn is_known(name: &str) -> bool {
    let mut known = KNOWN.iter().chain(&TIMES);
    known.any(|known| is_same_name(known, name))
}

/// The accepted names of the field `time`.
pub(super) const TIMES: [&str; 3] = ["time", "timestamp", "ts"];

/// Alternative names of `key` in operations on data, such as `read` and `write`.
pub(super) const OTHER_KEYS: [&str; 8] = [
    "k", "register", "reg", "object", "resource", "row", "item", "topic",
];

/// Alternative names of the required fields.
const OTHER_NAMES: [(&str, &str); 3] = [
    ("process", "client thread worker proc pid"),
    ("type", "kind event phase status state"),
    ("f", "op function func operation action fn method"),
];

/// Finds the field that probably is the required field `wanted` under another name.
pub(super) fn find_other_name<'f>(fields: &'f Value, wanted: &str) -> Option<&'f str> {
    let others = OTHER_NAMES
        .iter()
        .find(|(name, _)| *name == wanted)
        .map_or("", |(_, others)| others);
    let is_it = |name: &&str| {
        let lower = name.to_ascii_lowercase();
        let is_typo = wanted.len() > 2 && is_close(&lower, wanted);
        !KNOWN.contains(name) && (is_typo || others.split(' ').any(|other| other == lower))
    };
    fields.field_names().find(is_it)
}
