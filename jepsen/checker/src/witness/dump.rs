//! Reads a dump of the committed log from JSON lines.

use std::sync::Arc;

use serde::Deserialize;
use serde_json::value::RawValue;

use crate::{Malformed, Position};

/// The entries that a replicated log applied between two indexes.
///
/// # Format
///
/// The first line says which indexes the dump covers. Each other line is an applied entry:
///
/// ```text
/// {"format":"palisade-log","version":1,"first_index":1,"last_index":40213}
/// {"index":7,"ordinal":0,"request_id":"r-19","command":{"acquire":{"lock":"a"}}}
/// {"index":7,"ordinal":1,"request_id":"r-20","command":{"renew":{"lease":"x"}}}
/// ```
///
/// `index` and `ordinal` (default 0) are the position, as in the answers to clients. Positions rise from line to
/// line. `request_id` is the client's id, as in the history. `command` may be any JSON, and is shown to people.
/// The dump must have every request between `first_index` and `last_index`; other entries, such as membership
/// changes, may be left out. Other fields are ignored.
#[derive(Clone, Debug)]
pub struct LogDump {
    pub first_index: u64,
    pub last_index: u64,
    pub entries: Vec<LogEntry>,
}

#[derive(Clone, Debug)]
pub struct LogEntry {
    pub position: Position,
    pub request: Option<Arc<str>>,
    pub command: Option<Arc<str>>,
}

#[derive(Deserialize)]
struct Header {
    format: String,
    version: u64,
    first_index: u64,
    last_index: u64,
}

#[derive(Deserialize)]
struct Line<'a> {
    index: u64,
    #[serde(default)]
    ordinal: u32,
    #[serde(borrow)]
    request_id: Option<std::borrow::Cow<'a, str>>,
    #[serde(borrow)]
    command: Option<&'a RawValue>,
}

impl LogDump {
    pub fn read(text: &str) -> Result<Self, Malformed> {
        let mut lines = (1..)
            .zip(text.lines())
            .filter(|(_, line)| !line.trim().is_empty());
        let Some((number, first)) = lines.next() else {
            let problem = "the dump is empty; its first line must say what it covers";
            return Err(Malformed::new(1, problem));
        };
        let header: Header = serde_json::from_str(first).map_err(|error| {
            let problem = format!("this is not the first line of a log dump: {error}");
            Malformed::new(number, problem)
        })?;
        if header.format != "palisade-log" || header.version != 1 {
            let problem = format!(
                "this is {:?}, version {}; supported is \"palisade-log\", version 1",
                header.format, header.version
            );
            return Err(Malformed::new(number, problem));
        }
        let mut entries: Vec<LogEntry> = Vec::new();
        for (number, line) in lines {
            let line: Line<'_> = serde_json::from_str(line)
                .map_err(|error| Malformed::new(number, error.to_string()))?;
            let position = Position {
                index: line.index,
                ordinal: line.ordinal,
            };
            if !(header.first_index..=header.last_index).contains(&line.index) {
                let problem = format!(
                    "index {} is not in {} to {}, which the dump covers",
                    line.index, header.first_index, header.last_index
                );
                return Err(Malformed::new(number, problem));
            }
            let last = entries.last().map(|entry| entry.position);
            if let Some(last) = last.filter(|last| *last >= position) {
                let problem = format!("{position} follows {last}: positions must increase");
                return Err(Malformed::new(number, problem));
            }
            entries.push(LogEntry {
                position,
                request: line.request_id.map(|id| id.as_ref().into()),
                command: line.command.map(|command| command.get().into()),
            });
        }
        Ok(LogDump {
            first_index: header.first_index,
            last_index: header.last_index,
            entries,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEADER: &str = r#"{"format":"palisade-log","version":1,"first_index":3,"last_index":9}"#;

    #[test]
    fn read_log_dump_keeps_requests_and_commands() {
        let text = format!(
            "{HEADER}\n{}\n\n{}\n",
            r#"{"index":3,"request_id":"a\"b","command":{"put":1},"term":2}"#,
            r#"{"index":3,"ordinal":1}"#
        );
        let dump = LogDump::read(&text).unwrap();
        assert_eq!((dump.first_index, dump.last_index), (3, 9));
        assert_eq!(dump.entries[0].position.to_string(), "3.0");
        assert_eq!(dump.entries[0].request.as_deref(), Some("a\"b"));
        assert_eq!(dump.entries[0].command.as_deref(), Some("{\"put\":1}"));
        assert_eq!(dump.entries[1].position.to_string(), "3.1");
        assert_eq!(dump.entries[1].request, None);
    }

    #[test]
    fn read_log_dump_names_the_malformed_line() {
        let newer = HEADER.replace("version\":1", "version\":2");
        // Each row has a dump and the expected error. A slash stands for a line break.
        let table = r#"
                                           | line 1: the dump is empty
            {"index":3}                    | line 1: this is not the first line of a log dump
            NEWER                          | line 1: this is "palisade-log", version 2
            HEADER/{"index":10}            | line 2: index 10 is not in 3 to 9
            HEADER/{"index":4}/{"index":4} | line 3: 4.0 follows 4.0
            HEADER/{"index":-4}            | line 2: invalid value"#;
        for row in table.trim().lines() {
            let (text, problem) = row.split_once('|').unwrap();
            let text = text
                .trim()
                .replace('/', "\n")
                .replace("NEWER", &newer)
                .replace("HEADER", HEADER);
            let error = LogDump::read(&text).unwrap_err().to_string();
            assert!(error.starts_with(problem.trim()), "{error}");
        }
    }
}
