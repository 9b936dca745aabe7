//! Writes a record for the test harness: each command that this node applies, with its outcome, as a line of JSON.
//! Unlike the log, the record is never purged. If it cannot be written, the node stops.

use std::fs::{File, OpenOptions};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::path::Path;
use std::sync::Arc;

use lock_model::{Command, EntryOutcome};
use parking_lot::Mutex;
use raft_core::EntryContext;
use serde::Serialize;

#[derive(Serialize)]
struct Line<'a> {
    #[serde(flatten)]
    entry: &'a EntryContext,
    command: &'a Command,
    outcome: &'a EntryOutcome,
}

#[derive(Clone, Debug)]
pub struct AppliedRecord(Arc<Mutex<File>>);

impl AppliedRecord {
    pub fn open(path: &Path) -> io::Result<Self> {
        let mut file = OpenOptions::new()
            .create(true)
            .read(true)
            .append(true)
            .open(path)?;
        // If the node was killed while writing, the last line is incomplete. End it.
        let mut last = *b"\n";
        if file.metadata()?.len() > 0 {
            file.seek(SeekFrom::End(-1))?;
            file.read_exact(&mut last)?;
        }
        if last != *b"\n" {
            file.write_all(b"\n")?;
        }
        Ok(Self(Arc::new(Mutex::new(file))))
    }

    pub fn add(
        &self,
        entry: &EntryContext,
        command: &Command,
        outcome: &EntryOutcome,
    ) -> io::Result<()> {
        let line = Line {
            entry,
            command,
            outcome,
        };
        let mut line = serde_json::to_vec(&line)?;
        line.push(b'\n');
        self.0.lock().write_all(&line)
    }
}

#[cfg(test)]
mod tests {
    use lock_model::{Entry, LockTable, Operation, Timestamp};

    use super::*;

    #[test]
    fn open_ends_a_line_that_was_cut_short() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("applied.jsonl");
        std::fs::write(&path, "{\"index\":1}\n{\"ind").unwrap();
        let record = AppliedRecord::open(&path).unwrap();
        let entry = EntryContext {
            index: 2,
            ordinal: 0,
            term: 1,
            stamp: 5,
        };
        let (index, now) = (2, Timestamp(5));
        let tick = Operation::Tick.into();
        let outcome = LockTable::new().apply(Entry { index, now }, &tick);
        record.add(&entry, &tick, &outcome).unwrap();
        let text = std::fs::read_to_string(&path).unwrap();
        let last: serde_json::Value = serde_json::from_str(text.lines().last().unwrap()).unwrap();
        assert_eq!(text.lines().count(), 3);
        assert_eq!(last["index"], 2);
        assert_eq!(last["command"], "Tick");
        assert_eq!(last["outcome"]["position"], "2.0");
    }
}
