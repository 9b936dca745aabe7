//! What must hold for any bytes in RocksDB's files.
#![allow(clippy::unwrap_used, reason = "a panic is how a check fails")]

use std::io::{self, ErrorKind, Write};
use std::ops::Range;

use allocation_counter::measure;

use super::table_files::{self, FOOTER_BYTES, varint};
use super::wal_damage::{self, HEADER_BYTES, masked_crc32c};

/// Checks the input as a table: as it is, and with correct checksums.
pub fn check_rocksdb_table(input: &[u8]) {
    for table in [input, &with_table_checksums(input)] {
        // The index and the properties may overlap in a damaged table.
        check_within(2 * table.len(), || examine_table(table));
    }
}

/// Checks the input as a write-ahead log: as it is, and with correct checksums.
pub fn check_rocksdb_log(input: &[u8]) {
    for log in [input, &with_log_checksums(input)] {
        check_within(log.len(), || has_torn_record(log).map(drop));
    }
}

/// Whatever the bytes are, `examine` must not report a failure of the disk.
fn check_within(limit_bytes: usize, examine: impl FnOnce() -> io::Result<()>) {
    let mut examined = Ok(());
    let used = measure(|| examined = examine()).bytes_max;
    assert!(used <= 8_192 + limit_bytes as u64, "{used} bytes");
    if let Err(error) = examined {
        assert!(
            matches!(
                error.kind(),
                ErrorKind::InvalidData | ErrorKind::Unsupported
            ),
            "{error}"
        );
    }
}

fn examine_table(table: &[u8]) -> io::Result<()> {
    let mut file = tempfile::tempfile()?;
    file.write_all(table)?;
    table_files::check_table(&file)
}

fn has_torn_record(log: &[u8]) -> io::Result<bool> {
    let database = tempfile::tempdir()?;
    std::fs::write(database.path().join("000001.log"), log)?;
    wal_damage::has_torn_record(database.path())
}

/// Corrects the checksum of the index, so that the check follows it to the properties.
fn with_table_checksums(table: &[u8]) -> Vec<u8> {
    let mut table = table.to_vec();
    if let Some(index) = index_block(&table) {
        let checksum = masked_crc32c(&table[index.clone()]);
        table[index.end..][..4].copy_from_slice(&checksum.to_le_bytes());
    }
    table
}

/// The bytes that the checksum of the index covers; `None` if they are not before the footer.
fn index_block(table: &[u8]) -> Option<Range<usize>> {
    let footer = table.len().checked_sub(FOOTER_BYTES)?;
    let mut place = &table[footer + 1..];
    let (offset, length) = (varint(&mut place), varint(&mut place));
    let end = offset.checked_add(length)?.checked_add(1)?;
    (end <= footer).then_some(offset..end)
}

fn with_log_checksums(log: &[u8]) -> Vec<u8> {
    let (mut log, mut at) = (log.to_vec(), 0);
    while at < log.len() {
        let Some(length) = wal_damage::length(&log, at) else {
            at = wal_damage::next_block(at);
            continue;
        };
        let end = at + HEADER_BYTES + length;
        let checksum = masked_crc32c(&log[at + HEADER_BYTES - 1..end]);
        log[at..at + 4].copy_from_slice(&checksum.to_le_bytes());
        at = end;
    }
    log
}

#[cfg(test)]
mod tests;
