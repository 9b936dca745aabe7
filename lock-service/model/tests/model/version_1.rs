//! Replays `version_1.txt`, which the build 846ffa0 wrote. The file has the commands of a log, one `index time command`
//! on each line. Its last line is the snapshot of the state after these commands.

use lock_model::{Entry, LockTable, ModelVersion, StoredCommand, Timestamp};

use crate::checked::{Checked, encode, next_entry, through_a_snapshot};

fn bytes(hex: &str) -> Vec<u8> {
    let byte = |at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap();
    (0..hex.len()).step_by(2).map(byte).collect()
}

#[test]
fn log_of_version_1_gives_the_state_of_its_own_build() {
    let mut checked = Checked::default();
    let written = include_str!("../version_1.txt").trim_end();
    let (log, snapshot) = written.rsplit_once('\n').unwrap();
    for line in log.lines() {
        let [index, now, command] = line.split(' ').collect::<Vec<_>>()[..] else {
            unreachable!("three fields");
        };
        let (index, now) = (index.parse().unwrap(), Timestamp(now.parse().unwrap()));
        let command: StoredCommand = postcard::from_bytes(&bytes(command)).unwrap();
        checked.apply(Entry { index, now }, &command);
    }
    let snapshot = LockTable::read(&mut bytes(snapshot).as_slice()).unwrap();
    assert_eq!(encode(&checked.table), encode(&snapshot));
    let restarted = through_a_snapshot(&checked.table);
    assert_eq!(restarted.model_version(), Some(ModelVersion::V1));

    // A cluster leaves version 1 with the first command that version 1 did not have.
    let now = checked.table.clock().0;
    checked.apply(next_entry(&checked.table, now), &StoredCommand::Tick);
    assert_eq!(checked.table.model_version(), Some(ModelVersion::V1));
    let lock = "free".parse().unwrap();
    checked.apply(
        next_entry(&checked.table, now),
        &StoredCommand::EndDelay { lock },
    );
    assert_eq!(checked.table.model_version(), Some(ModelVersion::V3));
}
