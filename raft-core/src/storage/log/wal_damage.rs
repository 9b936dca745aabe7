//! Distinguishes a torn (partly written) last record in RocksDB's write-ahead log (WAL) from damage in the middle.
//!
//! Recovery stops at the first invalid record. The writer syncs each record before it begins the next record. So if a
//! valid record follows an invalid record, the invalid record was durable and is now damaged. The synced mark detects
//! such damage too, but not in the records of about the last second.
//!
//! RocksDB defines the format in `db/log_format.h`. The WAL consists of blocks of 32 KiB, and a record consists of
//! fragments in these blocks. A fragment begins with a masked CRC-32C over its type and payload, its length, and its
//! type.
//!
//! Two kinds of damage are not detected. Damage in the newest record looks like a torn write. A damaged length in the
//! last block hides the records that follow. Without syncs (`SyncPolicy::Never`), a power cut can leave a WAL that
//! looks damaged, and then the log is rejected too.

use std::fs;
use std::io;
use std::path::Path;

use crate::error::corrupt_data;
use crate::storage::durable_fs::files;

pub(super) const BLOCK_BYTES: usize = 32 * 1024;
pub(super) const HEADER_BYTES: usize = 7;

/// Whether a WAL file of the database has a torn record. Reads whole files, one at a time. Fails with `InvalidData` if
/// a valid record follows an invalid record.
pub(super) fn has_torn_record(database: &Path) -> io::Result<bool> {
    let mut is_torn = false;
    // The file names are numbers, so the oldest file comes first.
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
        // Zeros are not a torn record, because `wal_extension` appends them in advance.
        is_torn |= log[bad..].iter().any(|byte| *byte != 0);
    }
    Ok(is_torn)
}

/// Computes the checksum that RocksDB uses in its files.
pub(super) fn masked_crc32c(bytes: &[u8]) -> u32 {
    crc32c::crc32c(bytes)
        .rotate_right(15)
        .wrapping_add(0xa282_ead8)
}

/// Returns the offset of the next valid record after the invalid fragment at `bad`.
fn record_after(log: &[u8], bad: usize) -> Option<usize> {
    // An intact length field leads to the next fragment. Also, every block begins with a fragment.
    let mut from = length(log, bad).map_or(next_block(bad), |length| bad + HEADER_BYTES + length);
    while from < log.len() {
        match find_record(log, from, true) {
            Ok(next) => return next,
            Err(at) => from = next_block(at),
        }
    }
    None
}

/// Follows the fragments from offset `from` to the end of the log. With `stop_at_record`, stops at the first fragment
/// that begins a record, and returns its offset. The error is the offset of an invalid fragment.
fn find_record(log: &[u8], from: usize, stop_at_record: bool) -> Result<Option<usize>, usize> {
    let mut at = from;
    while at < log.len() {
        if next_block(at) - at < HEADER_BYTES {
            at = next_block(at);
            continue;
        }
        let (begins_record, length) = fragment(log, at).ok_or(at)?;
        if stop_at_record && begins_record {
            return Ok(Some(at));
        }
        at += HEADER_BYTES + length;
    }
    Ok(None)
}

pub(super) fn next_block(at: usize) -> usize {
    (at / BLOCK_BYTES + 1) * BLOCK_BYTES
}

/// Returns the length from the header of a fragment, or `None` if the fragment would not fit in its block and the log.
pub(super) fn length(log: &[u8], at: usize) -> Option<usize> {
    let bytes = log.get(at + 4..at + 6)?;
    let length = usize::from(u16::from_le_bytes([bytes[0], bytes[1]]));
    (at + HEADER_BYTES + length <= next_block(at).min(log.len())).then_some(length)
}

/// Returns whether the fragment at `at` begins a record, and the length of the fragment. `None` if it is invalid.
fn fragment(log: &[u8], at: usize) -> Option<(bool, usize)> {
    let length = length(log, at)?;
    let covered = log.get(at + 6..at + HEADER_BYTES + length)?;
    let is_valid = log[at..at + 4] == masked_crc32c(covered).to_le_bytes();
    (is_valid && matches!(covered[0], 1..=4)).then_some((covered[0] <= 2, length))
}

#[cfg(test)]
mod tests {
    use rocksdb::{DB, WriteBatch, WriteOptions};

    use super::super::tests::database_file;
    use super::*;
    use crate::storage::flip_bits;

    /// Writes records of these sizes with RocksDB. Returns the WAL and the offset of each record.
    fn write_wal(sizes: &[usize]) -> (Vec<u8>, Vec<usize>) {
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
        let (log, begins) = write_wal(&[10, 300, 70_000]);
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
        let (log, begins) = write_wal(&[10, 300, 70_000, 20, 30, 40]);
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
                // Damage in the last record looks like a torn write.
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
