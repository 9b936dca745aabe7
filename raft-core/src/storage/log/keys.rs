//! The layout of the log in RocksDB.
//!
//! Every key begins with the id of the Raft group, so that several groups can share a database later. Numbers are
//! big-endian, so that they sort correctly.

use std::io;

use openraft::entry::RaftEntry;
use rocksdb::{DB, Direction, IteratorMode};

use crate::error::corrupt_data;
use crate::storage::codec;
use crate::types::format::Record;
use crate::types::{Entry, GROUP, LogId};

const META: u8 = 0;
const ENTRY: u8 = 1;

pub(super) const VOTE: &str = "vote";
pub(super) const COMMITTED: &str = "committed";
pub(super) const PURGED: &str = "purged";

fn key_of(kind: u8, name: &[u8]) -> Vec<u8> {
    [&GROUP.to_be_bytes()[..], &[kind], name].concat()
}

pub(super) fn meta(name: &str) -> Vec<u8> {
    key_of(META, name.as_bytes())
}

pub(super) fn entry(index: u64) -> Vec<u8> {
    key_of(ENTRY, &index.to_be_bytes())
}

/// The first key after all entries of this group.
pub(super) fn entries_end() -> Vec<u8> {
    key_of(ENTRY + 1, &[])
}

/// Converts an error of RocksDB. Damage and missing files become `InvalidData`.
///
/// RocksDB passes on an error of the operating system only as text. This function restores its kind, so that no caller
/// needs to read the text.
pub(super) fn storage_error(error: rocksdb::Error) -> io::Error {
    let kind = match error.kind() {
        rocksdb::ErrorKind::Corruption | rocksdb::ErrorKind::NotFound => io::ErrorKind::InvalidData,
        _ if error.as_ref().contains("No such file") => io::ErrorKind::InvalidData,
        _ if error.as_ref().contains("Permission denied") => io::ErrorKind::PermissionDenied,
        _ => io::ErrorKind::Other,
    };
    io::Error::new(kind, error)
}

pub(super) fn last_entry(db: &DB) -> io::Result<Option<LogId>> {
    let end = entries_end();
    let mut backwards = db.iterator(IteratorMode::From(&end, Direction::Reverse));
    match backwards.next().transpose().map_err(storage_error)? {
        Some((key, value)) if key.starts_with(&key_of(ENTRY, &[])) => {
            let Record::<Entry>(entry) = codec::decode("log entry", &value)?;
            Ok(Some(entry.log_id()))
        }
        _ => Ok(None),
    }
}

/// Reads the entry at `index` from RocksDB.
///
/// Entries are read one at a time and never by a scan: until version 8.7, RocksDB's iterators can skip a damaged
/// block and report no error.
pub(super) fn read_entry(db: &DB, index: u64) -> io::Result<Option<Entry>> {
    let Some(record) = db.get(entry(index)).map_err(storage_error)? else {
        return Ok(None);
    };
    let Record::<Entry>(decoded) = codec::decode("log entry", &record)?;
    if decoded.index() != index {
        let found = decoded.index();
        let why = format!("log entry {found} is stored under index {index}");
        return Err(corrupt_data(why));
    }
    Ok(Some(decoded))
}
