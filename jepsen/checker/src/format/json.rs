//! Reads and writes histories as JSON.

use std::fmt;
use std::io::{self, Write};

use serde::de::{Deserialize, Deserializer, Error, MapAccess, Visitor};
use serde::ser::{Serialize, Serializer};
use serde_json::value::RawValue;

use super::fields::{self, Recorded};
use crate::{Event, History, Malformed, Value};

/// Reads a sequence or an array of events. An event may span several lines, as in the output of `jq`.
pub(super) fn read(text: &str) -> Result<Vec<Recorded>, Malformed> {
    let mut cursor = Cursor {
        rest: text,
        line: 1,
    };
    let is_array = cursor.take('[');
    let mut events = Vec::new();
    // True while every value has its own line. An error is then reported at the line where its value begins.
    let mut has_lines = true;
    loop {
        // Some programs end their lines with a comma.
        while !is_array && (cursor.take(',') || cursor.take(RECORD_SEPARATOR)) {}
        cursor.skip_space();
        if is_array && cursor.take(']') {
            break;
        }
        let line = cursor.line;
        let mut values = serde_json::Deserializer::from_str(cursor.rest).into_iter::<Value>();
        let value = match values.next() {
            Some(Ok(value)) => value,
            Some(Err(error)) => {
                let mut line = line;
                if !has_lines || events.is_empty() {
                    line += (error.line() as u64).saturating_sub(1);
                }
                let problem = format!("this is no JSON value: {error}");
                return Err(Malformed::new(line, problem));
            }
            None if is_array => return Err(Malformed::new(line, "the history ends without `]`")),
            None => break,
        };
        let length = values.byte_offset();
        has_lines &= !cursor.rest[..length].contains('\n');
        match list_of_events(&value).filter(|_| events.is_empty()) {
            Some(list) => {
                for event in list {
                    events.push(fields::event(event, line)?);
                }
            }
            None => events.push(fields::event(&value, line)?),
        }
        cursor.advance(length);
        cursor.skip_space();
        if is_array && !cursor.take(',') && !cursor.rest.starts_with(']') {
            let problem = match cursor.rest {
                "" => "the history ends without `]`",
                _ => "an event is followed by neither `,` nor `]`",
            };
            return Err(Malformed::new(cursor.line, problem));
        }
    }
    if cursor.rest.is_empty() {
        Ok(events)
    } else {
        let problem = "something follows the end of the history";
        Err(Malformed::new(cursor.line, problem))
    }
}

/// The character before each value of a JSON text sequence (RFC 7464).
const RECORD_SEPARATOR: char = '\u{1e}';

/// Returns the list of events if `value` is an object that wraps them: `{"history": [...]}`.
fn list_of_events(value: &Value) -> Option<&[Value]> {
    if value.field_in_any_spelling("process").is_some() {
        return None;
    }
    let has_events = |value: &Value| {
        let first = value.as_list().and_then(<[Value]>::first);
        first.is_some_and(|first| first.field_in_any_spelling("process").is_some())
    };
    let (_, list) = value
        .entries()
        .iter()
        .filter(|(_, list)| has_events(list))
        .next()?;
    list.as_list()
}

struct Cursor<'t> {
    rest: &'t str,
    line: u64,
}

impl Cursor<'_> {
    fn advance(&mut self, length: usize) {
        let (read, rest) = self.rest.split_at(length);
        self.line += read.bytes().filter(|byte| *byte == b'\n').count() as u64;
        self.rest = rest;
    }

    fn skip_space(&mut self) {
        self.advance(self.rest.len() - self.rest.trim_start().len());
    }

    /// Skips white space, then `letter` and more white space if `letter` comes next. Returns whether it came next.
    fn take(&mut self, letter: char) -> bool {
        self.skip_space();
        let is_next = self.rest.starts_with(letter);
        if is_next {
            self.advance(letter.len_utf8());
            self.skip_space();
        }
        is_next
    }
}

/// Writes a history as JSON lines. JSON has no keywords: they become strings.
pub fn write(history: &History, output: &mut dyn Write) -> io::Result<()> {
    history
        .events()
        .iter()
        .try_for_each(|event| write_event(event, output))
}

/// Writes one event as a line of JSON, for a history that is still being recorded.
pub fn write_event(event: &Event, output: &mut dyn Write) -> io::Result<()> {
    let fields = fields::fields(event, |name| Value::Text(name.clone()));
    let mut object = serde_json::Serializer::new(&mut *output);
    object.collect_map(fields)?;
    output.write_all(b"\n")
}

pub fn write_value(output: &mut dyn Write, value: &Value) -> io::Result<()> {
    Ok(serde_json::to_writer(output, value)?)
}

impl Serialize for Value {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Value::Nil => serializer.serialize_unit(),
            Value::Bool(truth) => serializer.serialize_bool(*truth),
            Value::Integer(number) => serializer.serialize_i64(*number),
            // Numbers that JSON cannot express, such as ratios, become strings.
            Value::Decimal(number) => match RawValue::from_string(number.to_string()) {
                Ok(number) => number.serialize(serializer),
                Err(_) => serializer.serialize_str(number),
            },
            Value::Text(text) | Value::Keyword(text) => serializer.serialize_str(text),
            Value::List(items) => serializer.collect_seq(items.iter()),
            Value::Map(entries) => {
                let name = |key: &Value| key.as_str().map_or_else(|| key.to_string(), String::from);
                serializer.collect_map(entries.iter().map(|(key, value)| (name(key), value)))
            }
        }
    }
}

pub fn read_value(text: &str) -> Result<Value, String> {
    serde_json::from_str(text).map_err(|error| format!("this is no JSON value: {error}"))
}

/// The limit protects the stack, because reading is recursive. Real histories nest only a few levels deep.
const MAX_DEPTH: usize = 64;

/// Numbers keep all their digits, and a repeated field is an error.
impl<'de> Deserialize<'de> for Value {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        // Take the raw text, because parsing a number as a float would round it.
        let raw = <&'de RawValue>::deserialize(deserializer)?.get();
        let read = match raw.as_bytes().first() {
            Some(b'[' | b'{') if depth(raw) > MAX_DEPTH => {
                let problem = format!("values nest deeper than {MAX_DEPTH}");
                return Err(D::Error::custom(problem));
            }
            Some(b'[') => serde_json::from_str::<Vec<Value>>(raw).map(Value::list),
            Some(b'{') => serde_json::Deserializer::from_str(raw).deserialize_map(Object),
            Some(b'"') => serde_json::from_str::<String>(raw).map(|text| Value::text(&text)),
            Some(b't') => Ok(Value::Bool(true)),
            Some(b'f') => Ok(Value::Bool(false)),
            Some(b'n') => Ok(Value::Nil),
            _ => Ok(Value::number(raw).unwrap_or_else(|| Value::Decimal(raw.into()))),
        };
        // Remove the position from the message: it is relative to this value, not to the file.
        read.map_err(|error| {
            let error = error.to_string();
            let (words, _) = error.split_once(" at line ").unwrap_or((&error, ""));
            D::Error::custom(words)
        })
    }
}

/// The deepest nesting of arrays and objects in a JSON text.
fn depth(text: &str) -> usize {
    let (mut depth, mut deepest, mut in_string, mut is_escaped) = (0usize, 0, false, false);
    for byte in text.bytes() {
        match byte {
            _ if is_escaped => is_escaped = false,
            b'\\' => is_escaped = in_string,
            b'"' => in_string = !in_string,
            _ if in_string => {}
            b'[' | b'{' => {
                depth += 1;
                deepest = deepest.max(depth);
            }
            b']' | b'}' => depth = depth.saturating_sub(1),
            _ => {}
        }
    }
    deepest
}

struct Object;

impl<'de> Visitor<'de> for Object {
    type Value = Value;

    fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("a JSON object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Value, A::Error> {
        let mut map: Vec<(Value, Value)> = Vec::new();
        while let Some((name, value)) = entries.next_entry::<String, Value>()? {
            map.push((Value::text(&name), value));
        }
        let twice = |name| A::Error::custom(format!("the object has {name} twice"));
        Value::unique_map(map).map_err(twice)
    }
}
