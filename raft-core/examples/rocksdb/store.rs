//! The replicated state: a RocksDB database without a write-ahead log (WAL).
//!
//! The Raft log already has every command. RocksDB's WAL would even do harm: RocksDB begins a new file without syncing the
//! old one, so a power cut can lose a batch and keep a later one. Memtables reach the disk whole and in order.
//!
//! All rows are in one column family, because RocksDB flushes each family on its own. A prefix tells the kinds of rows apart.

use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, BufWriter, Read, Write};
use std::path::Path;
use std::sync::{Arc, mpsc};
use std::{mem, thread};

use raft_core::SnapshotWriter;
use raft_core::disk::{Batch, DiskError, DiskStateMachine};
use rocksdb::{
    ColumnFamily, DB, IteratorMode, LogLevel, Options, PrefixRange, ReadOptions, Snapshot,
    WriteBatch,
};

use super::commands::{Command, Outcome};

/// Each call names the column family, because a call without `_cf` uses the default one, whatever this name is.
const FAMILY: &str = "default";
const ITEM: &[u8] = b"i";
const PART: &[u8] = b"c";
/// `restore` writes the rows in batches of this size, and a copy passes through a buffer of this size.
const BUFFER_BYTES: usize = 1 << 20;

pub struct Store {
    pub db: Arc<DB>,
}

impl Store {
    pub fn open(directory: &Path) -> Result<Self, DiskError> {
        Self::open_with(Options::default(), directory)
    }

    pub fn open_with(mut options: Options, directory: &Path) -> Result<Self, DiskError> {
        options.create_if_missing(true);
        options.create_missing_column_families(true);
        // RocksDB writes its own messages to a file on the same disk. If that is full, a build with assertions, such as
        // Debian's, aborts the process instead of returning the error.
        options.set_log_level(LogLevel::Fatal);
        let families = [(FAMILY, options.clone())];
        let db = Arc::new(DB::open_cf_with_opts(&options, directory, families)?);
        Ok(Self { db })
    }

    pub fn value(&self, key: &str) -> Result<Option<String>, DiskError> {
        let value = self
            .db
            .get_cf(family(&self.db)?, [ITEM, key.as_bytes()].concat())?;
        Ok(value.map(String::from_utf8).transpose()?)
    }

    /// Returns the changes of a batch together with its checkpoint.
    pub fn changes<M>(&self, batch: Batch<'_, M>) -> Result<WriteBatch, DiskError>
    where
        M: DiskStateMachine<Command = Command, Response = Outcome>,
    {
        // `get` does not see a `WriteBatch`, but each command must see those before it.
        let mut changed = BTreeMap::<String, String>::new();
        let checkpoint = batch.apply_each(|_, command| {
            let get = |key: &str| match changed.get(key) {
                Some(value) => Ok(Some(value.clone())),
                None => self.value(key),
            };
            match command.decide(get)? {
                Ok((key, value)) => changed.insert(key, value),
                Err(rejected) => return Ok(rejected),
            };
            Ok(Outcome::Done)
        })?;
        let (family, mut changes) = (family(&self.db)?, WriteBatch::default());
        for (key, value) in changed {
            changes.put_cf(family, [ITEM, key.as_bytes()].concat(), value);
        }
        for (number, bytes) in checkpoint {
            changes.put_cf(family, [PART, &number.to_be_bytes()].concat(), bytes);
        }
        Ok(changes)
    }
}

impl DiskStateMachine for Store {
    type Command = Command;
    type Response = Outcome;

    fn apply(&self, batch: Batch<'_, Self>) -> Result<(), DiskError> {
        Ok(self.db.write_without_wal(self.changes(batch)?)?)
    }

    fn sync(&self) -> Result<(), DiskError> {
        Ok(self.db.flush_cf(family(&self.db)?)?)
    }

    fn checkpoint(&self) -> Result<Vec<Vec<u8>>, DiskError> {
        let mut options = ReadOptions::default();
        options.set_iterate_range(PrefixRange(PART));
        let rows = self
            .db
            .iterator_cf_opt(family(&self.db)?, options, IteratorMode::Start);
        rows.map(|row| Ok(row?.1.into())).collect()
    }

    fn freeze(&self) -> Result<SnapshotWriter, DiskError> {
        let (mut rows, pipe) = io::pipe()?;
        let (db, (frozen, is_frozen)) = (self.db.clone(), mpsc::sync_channel(1));
        // A snapshot borrows its database, so it lives in a thread. That thread exits when `rows` is dropped.
        let reader = thread::spawn(move || {
            let snapshot = db.snapshot();
            frozen.send(())?;
            write_rows(&snapshot, family(&db)?, pipe)
        });
        is_frozen.recv()?;
        Ok(Box::new(move |out| {
            io::copy(&mut rows, out)?;
            let read = reader.join().unwrap_or_else(|_| Err("it panicked".into()));
            read.map_err(io::Error::other)
        }))
    }

    fn restore(snapshot: &mut dyn Read, directory: &Path) -> Result<(), DiskError> {
        let db = Self::open(directory)?.db;
        let family = family(&db)?;
        let (mut snapshot, mut rows) = (BufReader::new(snapshot), WriteBatch::default());
        while !snapshot.fill_buf()?.is_empty() {
            rows.put_cf(
                family,
                read_field(&mut snapshot)?,
                read_field(&mut snapshot)?,
            );
            if rows.size_in_bytes() >= BUFFER_BYTES {
                db.write_without_wal(mem::take(&mut rows))?;
            }
        }
        db.write_without_wal(rows)?;
        Ok(db.flush_cf(family)?)
    }
}

fn family(db: &DB) -> Result<&ColumnFamily, DiskError> {
    Ok(db.cf_handle(FAMILY).ok_or("the column family is missing")?)
}

/// Writes each key and each value after its length.
fn write_rows(
    snapshot: &Snapshot<'_>,
    family: &ColumnFamily,
    out: impl Write,
) -> Result<(), DiskError> {
    let mut options = ReadOptions::default();
    // A copy must not push the rows that clients read out of the cache.
    options.fill_cache(false);
    let mut out = BufWriter::with_capacity(BUFFER_BYTES, out);
    for row in snapshot.iterator_cf_opt(family, options, IteratorMode::Start) {
        let (key, value) = row?;
        for field in [key, value] {
            out.write_all(&u32::try_from(field.len())?.to_le_bytes())?;
            out.write_all(&field)?;
        }
    }
    Ok(out.flush()?)
}

fn read_field(snapshot: &mut impl Read) -> io::Result<Vec<u8>> {
    let mut length = [0; 4];
    snapshot.read_exact(&mut length)?;
    let mut field = vec![0; u32::from_le_bytes(length) as usize];
    snapshot.read_exact(&mut field)?;
    Ok(field)
}
