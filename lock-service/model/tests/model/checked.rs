//! Applies each command to a lock table and to the specification, and compares the outcomes.

use lock_model::{Command, Entry, EntryOutcome, LockTable, StoredCommand, Timestamp};
use lock_specification::{Specification, difference};

/// A lock table and a specification that have applied the same commands.
#[derive(Default)]
pub struct Checked {
    pub table: LockTable,
    pub specification: Specification,
}

impl Checked {
    /// Applies a command. The outcome must be as specified, and the table must keep its invariants. A node must store
    /// the command in the same form.
    pub fn apply(&mut self, entry: Entry, command: &StoredCommand) -> EntryOutcome {
        let working = Command::from(command.clone());
        let outcome = self.table.apply(entry, &working);
        assert_eq!(StoredCommand::from(working), *command);
        let expected = self.specification.apply(entry, command);
        let difference = difference(&outcome, &expected);
        let wrong = difference.or_else(|| self.table.check().err().map(|found| found.to_string()));
        let histories = self.table.histories("", None);
        let wrong = wrong.or_else(|| {
            let expected = &self.specification.histories;
            (!histories.eq(expected)).then(|| format!("the histories are not {expected:#?}"))
        });
        if let Some(wrong) = wrong {
            panic!("{wrong}\n{entry:?} {command:?}\n{outcome:#?}");
        }
        outcome
    }
}

pub fn next_entry(table: &LockTable, now: u64) -> Entry {
    let (index, now) = (table.last_position().index + 1, Timestamp(now));
    Entry { index, now }
}

pub fn encode(table: &LockTable) -> Vec<u8> {
    let mut bytes = Vec::new();
    table.freeze().write(&mut bytes).unwrap();
    bytes
}

/// Writes a snapshot of the state and reads it back. Checks that the new state encodes to the same bytes.
pub fn through_a_snapshot(table: &LockTable) -> LockTable {
    let bytes = encode(table);
    let mut rest = bytes.as_slice();
    let back = LockTable::read(&mut rest).unwrap();
    assert!(rest.is_empty(), "bytes of the snapshot were not read");
    assert_eq!(encode(&back), bytes);
    back
}
