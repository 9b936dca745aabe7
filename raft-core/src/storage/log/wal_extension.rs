//! Appends zeros to RocksDB's write-ahead log (WAL) in advance, which makes syncs faster.
//!
//! After a write that makes a file longer, a sync must also write the new length. On ext4, that doubles the time of the
//! sync. RocksDB keeps its own write offset, so it overwrites the zeros. It skips zeros when it reads the WAL, and cuts
//! them off when it closes the WAL. This module only appends zeros, so they never replace data.

use std::fs::OpenOptions;
use std::io::{self, Write};
use std::path::PathBuf;

use super::wal_damage::{BLOCK_BYTES, HEADER_BYTES};
use crate::storage::durable_fs::files;

const EXTENSION_BYTES: usize = 16 * BLOCK_BYTES;

pub(super) struct WalExtension {
    database: PathBuf,
    /// The approximate number of zeros that are left.
    left: usize,
}

impl WalExtension {
    pub fn new(database: PathBuf) -> Self {
        Self { database, left: 0 }
    }

    /// Makes room for a record. The thread that writes to RocksDB calls this before it writes.
    pub fn make_room(&mut self, record_bytes: usize) {
        let needed = record_bytes + HEADER_BYTES;
        if needed > self.left {
            self.left += EXTENSION_BYTES;
            if let Err(error) = self.extend() {
                tracing::debug!(%error, "cannot extend the log; syncs take longer");
            }
        }
        self.left = self.left.saturating_sub(needed);
    }

    fn extend(&self) -> io::Result<()> {
        // RocksDB sometimes begins a new WAL file. The first records in that file are written without zeros in advance.
        let Some(newest) = files(&self.database, "log")?.pop() else {
            return Ok(());
        };
        let mut log = OpenOptions::new().append(true).open(newest)?;
        // Fill exactly to the end of a block. RocksDB would mistake a few bytes in the next block for a torn record.
        let in_last_block = log.metadata()?.len() as usize % BLOCK_BYTES;
        log.write_all(&vec![0; EXTENSION_BYTES - in_last_block])
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use rocksdb::{DB, DBRecoveryMode, IteratorMode, Options, WriteBatch, WriteOptions};

    use super::*;

    #[test]
    fn make_room_keeps_most_writes_from_growing_the_file() {
        let folder = tempfile::tempdir().unwrap();
        let database = folder.path().join("rocksdb");
        // With these options, RocksDB begins a new WAL file after every hundred records, and deletes no WAL file.
        let mut options = Options::default();
        options.create_if_missing(true);
        options.set_write_buffer_size(2 << 20);
        options.set_max_write_buffer_number(9);
        options.set_min_write_buffer_number_to_merge(8);
        let db = DB::open(&options, &database).unwrap();
        let mut synced = WriteOptions::default();
        synced.set_sync(true);
        let mut extension = WalExtension::new(database.clone());
        let (mut lengths, mut longer) = (Vec::new(), 0);
        let records = 400_u32;
        for number in 1..=records {
            let mut batch = WriteBatch::default();
            batch.put(number.to_be_bytes(), vec![7; 20_000 + number as usize]);
            extension.make_room(batch.size_in_bytes());
            db.write_opt(batch, &synced).unwrap();

            let logs = files(&database, "log").unwrap();
            let length = |log: &PathBuf| (log.clone(), fs::metadata(log).unwrap().len());
            let now: Vec<_> = logs.iter().map(length).collect();
            longer += u32::from(now != lengths);
            lengths = now;
            if number % 50 == 0 {
                let crashed = tempfile::tempdir().unwrap();
                for file in fs::read_dir(&database).unwrap() {
                    let file = file.unwrap();
                    fs::copy(file.path(), crashed.path().join(file.file_name())).unwrap();
                }
                let mut strict = Options::default();
                strict.set_wal_recovery_mode(DBRecoveryMode::AbsoluteConsistency);
                let after = DB::open(&strict, crashed.path()).unwrap();
                let found = after
                    .iterator(IteratorMode::Start)
                    .map(|record| record.unwrap().0.to_vec());
                assert!(found.eq((1..=number).map(|number| number.to_be_bytes().to_vec())));
            }
        }
        assert!(longer < records / 2, "{longer}");
    }
}
