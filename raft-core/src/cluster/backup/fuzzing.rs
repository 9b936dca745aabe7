//! What must hold for any bytes in a backup or a snapshot.
#![allow(clippy::unwrap_used, reason = "a panic is how a check fails")]

use std::io::{self, ErrorKind, Read, Write};

use allocation_counter::measure;
use tempfile::NamedTempFile;

use super::read_backup;
use crate::machine::{EntryContext, MachineError, SnapshotWriter, StateMachine};
use crate::storage::snapshots::SnapshotFile;

/// The buffer for reading and the longest header, and as much again for the rest.
const MAX_FIXED_BYTES: u64 = 4 << 20;

/// Reads the input as a backup and as a snapshot: as it is, and with a correct length and checksum.
pub fn check_backup(input: &[u8]) {
    for bytes in [input, &with_trailer(input)] {
        let file = file_with(bytes);
        let used = measure(|| {
            if let Ok((_, State(body))) = read_backup(file.path(), &State::default()) {
                assert!(bytes[..bytes.len() - 12].ends_with(&body));
            }
            let snapshot = SnapshotFile::open(file.path()).unwrap();
            if let Err(error) = snapshot.verify().and_then(|_| snapshot.position()) {
                assert!(
                    matches!(
                        error.kind(),
                        ErrorKind::InvalidData | ErrorKind::Unsupported
                    ),
                    "{error}"
                );
            }
        });
        // One byte of a header can announce a member.
        let limit = MAX_FIXED_BYTES + 128 * bytes.len() as u64;
        assert!(used.bytes_max <= limit, "{} bytes", used.bytes_max);
    }
}

fn file_with(bytes: &[u8]) -> NamedTempFile {
    let mut file = NamedTempFile::new().unwrap();
    file.write_all(bytes).unwrap();
    file
}

/// Replaces the last 12 bytes by the length of the body and the checksum.
fn with_trailer(file: &[u8]) -> Vec<u8> {
    let mut file = file[..file.len().saturating_sub(12)].to_vec();
    let header_bytes = file
        .get(8..12)
        .map_or(0, |length| u32::from_le_bytes(length.try_into().unwrap()));
    let body_bytes = (file.len() as u64).saturating_sub(12 + u64::from(header_bytes));
    file.extend(body_bytes.to_le_bytes());
    file.extend(crc32fast::hash(&file).to_le_bytes());
    file
}

/// A state machine whose state is any bytes.
#[derive(Default)]
struct State(Vec<u8>);

impl StateMachine for State {
    type Command = ();
    type Response = ();

    fn apply(&mut self, _: EntryContext, (): ()) -> Result<(), MachineError> {
        Ok(())
    }

    fn freeze(&self) -> SnapshotWriter {
        let bytes = self.0.clone();
        Box::new(move |out| out.write_all(&bytes))
    }

    fn restore(&self, snapshot: &mut dyn Read) -> io::Result<Self> {
        let mut bytes = Vec::new();
        snapshot.read_to_end(&mut bytes)?;
        Ok(Self(bytes))
    }
}

#[cfg(test)]
mod tests;
