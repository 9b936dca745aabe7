//! Reads and writes histories as JSON.

use std::io::{self, Write};

use serde::Serializer;

use super::fields;
use super::json_value::InvalidJson;
use super::recorded::Recorded;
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
                return Err(Malformed::new(line, InvalidJson(error).to_string()));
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
    let (_, list) = value.entries().iter().find(|(_, list)| has_events(list))?;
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
