//! Distinguishes a torn tail of RocksDB's write-ahead log from damage in the middle.
//!
//! Recovery stops at the first invalid record. The writer syncs each record before it begins the
//! next, so an invalid record that is followed by a valid one was durable once and is damaged. The
//! synced mark detects that too, but about a second late.
//!
//! The format is RocksDB's (`db/log_format.h`): blocks of 32 KiB with fragments, each with a masked
//! CRC-32C over type and payload, its length and its type.
//!
//! Two kinds of damage are not detected: in the newest record, which looks torn, and in the length
//! of a record in the same block, because the following records cannot be found. Without syncs
//! (`SyncPolicy::Never`), a power cut can leave what looks like damage, and the log is rejected
//! too.

use std::fs;
use std::io;
use std::path::Path;

use crate::error::corrupt_data;
use crate::storage::durable_fs::files;

pub(super) const BLOCK_BYTES: usize = 32 * 1024;
pub(super) const HEADER_BYTES: usize = 7;

/// Whether the logs of a database have a torn record. Reads whole files, one at a time. Fails with
/// `InvalidData` if a valid record follows the invalid one.
pub(super) fn has_torn_record(database: &Path) -> io::Result<bool> {
    let mut is_torn = false;
    // Their names are numbers, so the oldest comes first.
    for file in files(database, "log")? {
        let log = fs::read(&file)?;
        let Err(bad) = find_record(&log, 0, false) else {
            continue;
        };
        if let Some(next) = record_after(&log, bad) {
            return Err(corrupt_data(format!(
                "the record at byte {bad} of {} is corrupt; it was synced, because a valid record follows at byte {next}",
                file.display()
            )));
        }
        // The log is extended with zeros in advance.
        is_torn |= log[bad..].iter().any(|byte| *byte != 0);
    }
    Ok(is_torn)
}

/// The checksum in RocksDB's files.
pub(super) fn masked_crc32c(bytes: &[u8]) -> u32 {
    crc32c::crc32c(bytes)
        .rotate_right(15)
        .wrapping_add(0xa282_ead8)
}

/// The next valid record after an invalid fragment.
fn record_after(log: &[u8], bad: usize) -> Option<usize> {
    // The next fragment is where this one's length says, if that is intact, and at every block.
    let mut from = length(log, bad).map_or(next_block(bad), |length| bad + HEADER_BYTES + length);
    while from < log.len() {
        match find_record(log, from, true) {
            Ok(next) => return next,
            Err(at) => from = next_block(at),
        }
    }
    None
}

/// Follows the fragments to the end of the log, or if `is_wanted` to the beginning of the next record. The error is the
/// offset of an invalid fragment.
fn find_record(log: &[u8], from: usize, is_wanted: bool) -> Result<Option<usize>, usize> {
    let mut at = from;
    while at < log.len() {
        if next_block(at) - at < HEADER_BYTES {
            at = next_block(at);
            continue;
        }
        let (begins_record, length) = fragment(log, at).ok_or(at)?;
        if is_wanted && begins_record {
            return Ok(Some(at));
        }
        at += HEADER_BYTES + length;
    }
    Ok(None)
}

fn next_block(at: usize) -> usize {
    (at / BLOCK_BYTES + 1) * BLOCK_BYTES
}

/// The length in a fragment's header, if the log is long enough.
fn length(log: &[u8], at: usize) -> Option<usize> {
    let bytes = log.get(at + 4..at + 6)?;
    let length = usize::from(u16::from_le_bytes([bytes[0], bytes[1]]));
    (at + HEADER_BYTES + length <= next_block(at).min(log.len())).then_some(length)
}

/// Whether a fragment is the first of its record, and its length; `None` if it is invalid.
fn fragment(log: &[u8], at: usize) -> Option<(bool, usize)> {
    let length = length(log, at)?;
    let sealed = log.get(at + 6..at + HEADER_BYTES + length)?;
    let is_valid = log[at..at + 4] == masked_crc32c(sealed).to_le_bytes();
    (is_valid && matches!(sealed[0], 1..=4)).then_some((sealed[0] <= 2, length))
}

#[cfg(test)]
mod tests {
    use rocksdb::{DB, WriteBatch, WriteOptions};

    use super::super::tests::database_file;
    use super::*;
    use crate::storage::flip_bits;

    /// A log that RocksDB wrote, of records of these sizes, and where each begins.
    fn written(sizes: &[usize]) -> (Vec<u8>, Vec<usize>) {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("rocksdb");
        let db = DB::open_default(&path).unwrap();
        let mut synced = WriteOptions::default();
        synced.set_sync(true);
        let (mut log, mut begins) = (Vec::new(), Vec::new());
        for size in sizes {
            begins.push(log.len());
            let mut batch = WriteBatch::default();
            batch.put(b"key", vec![7; *size]);
            db.write_opt(batch, &synced).unwrap();
            log = fs::read(database_file(folder.path(), "log")).unwrap();
        }
        (log, begins)
    }

    /// The offsets of the invalid fragment and of the record after it.
    fn damage_in(log: &[u8]) -> Option<(usize, usize)> {
        let bad = find_record(log, 0, false).err()?;
        Some((bad, record_after(log, bad)?))
    }

    #[test]
    fn damage_in_accepts_a_torn_last_record() {
        let (log, begins) = written(&[10, 300, 70_000]);
        assert_eq!(find_record(&log, 0, false), Ok(None));
        for length in (0..log.len()).step_by(11) {
            assert_eq!(damage_in(&log[..length]), None, "cut to {length}");
        }
        for page in (begins[2] / 4096 + 1)..log.len() / 4096 {
            let mut torn = log.clone();
            torn[page * 4096..(page + 1) * 4096].fill(0);
            assert!(find_record(&torn, 0, false).is_err());
            assert_eq!(damage_in(&torn), None, "page {page}");
        }
    }

    #[test]
    fn damage_in_finds_a_flipped_bit_before_the_last_record() {
        let (log, begins) = written(&[10, 300, 70_000, 20, 30, 40]);
        let last_block = log.len() / BLOCK_BYTES * BLOCK_BYTES;
        let last = *begins.last().unwrap();
        let is_length = |at: usize| {
            begins
                .iter()
                .any(|begin| (begin + 4..begin + 6).contains(&at))
        };
        let mut missed = 0;
        for (at, flipped) in flip_bits(&log, 41) {
            match damage_in(&flipped) {
                Some((bad, next)) => {
                    assert!(bad <= at && at < next, "bit at {at}: {bad}, {next}");
                    assert!(begins.contains(&next), "bit at {at}: {next}");
                }
                // It looks torn.
                None if at >= last => {}
                None => {
                    assert!(at >= last_block && is_length(at), "bit at {at} is missed");
                    missed += 1;
                }
            }
        }
        assert!(missed <= 4, "{missed}");
    }
}
