//! Opens the log and decides whether it is intact.
//!
//! A log that has lost synced data is rejected. If a node forgot an acknowledged entry or a vote, it could elect a
//! leader that lacks committed entries. The error says what is missing, and how to rebuild the node from its peers.
//!
//! Recovery never repairs a log, and never changes a rejected log. It first reads everything in read-only mode, because
//! RocksDB replays and then deletes its write-ahead log (WAL) when it opens a database for writing.

use std::io;
use std::path::Path;

use openraft::entry::RaftEntry;
use openraft::{EntryPayload, LogIdOptionExt};
use rocksdb::{DB, DBCompressionType, DBRecoveryMode, LogLevel, Options};

use super::keys;
use super::synced_mark::{Mark, Reading};
use super::{table_files, wal_damage};
use crate::error::{DataFault, corrupt_data};
use crate::storage::codec;
use crate::storage::durable_fs::{OWNER_AND_GROUP, create_private, sync};
use crate::types::format::{HasFormat, Record};
use crate::types::{Entry, LogId, NodeId, StoredMembership, Vote};

pub(crate) const DATABASE: &str = "rocksdb";
pub(crate) const MARK: &str = "synced-mark";

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Contents {
    pub vote: Option<Vote>,
    pub committed: Option<LogId>,
    pub purged: Option<LogId>,
    pub first: Option<LogId>,
    /// The id of the last entry, or `purged` if the log is empty.
    pub last: Option<LogId>,
    pub membership: Option<StoredMembership>,
}

#[derive(Debug, Default)]
pub(crate) struct Examined {
    /// `None` if the file of the synced mark is missing or damaged; see `problems`.
    pub mark: Option<Reading>,
    /// `None` if the database cannot be read.
    pub contents: Option<Contents>,
    /// Reasons to reject the log. Empty if it is intact.
    pub problems: Vec<io::Error>,
    /// Whether the WAL contains an invalid record.
    pub torn: bool,
}

fn rejection_error(directory: &Path, why: io::Error) -> io::Error {
    let kind = why.kind();
    let directory = directory.display();
    let verdict = match kind {
        // Another build wrote the log. Nothing is lost.
        io::ErrorKind::Unsupported => format!("the log in {directory}: {why}"),
        io::ErrorKind::InvalidData => format!("the log in {directory} is corrupt: {why}"),
        // The log may be intact: file descriptors or permissions may be missing, or the disk may be unreadable.
        _ => format!("the log in {directory} cannot be used: {why}"),
    };
    with_remedy(io::Error::new(kind, verdict))
}

/// If `error` is about damaged data, makes it a [`DataFault`], which says how to rebuild the node.
pub(crate) fn with_remedy(error: io::Error) -> io::Error {
    if error.kind() == io::ErrorKind::InvalidData && DataFault::of(&error).is_none() {
        DataFault::Damaged(error.to_string()).into_error()
    } else {
        error
    }
}

fn options() -> Options {
    let mut options = Options::default();
    // RocksDB stops at the first invalid record. The mark then shows whether this is an unfinished write or lost data.
    options.set_wal_recovery_mode(DBRecoveryMode::PointInTime);
    options.set_paranoid_checks(true);
    options.set_max_total_wal_size(256 << 20);
    options.set_write_buffer_size(super::WRITE_BUFFER_BYTES);
    options.set_max_background_jobs(2);
    options.set_max_open_files(256);
    options.set_keep_log_file_num(4);
    // Not every build of RocksDB can read compressed tables, and the entries are small.
    options.set_compression_type(DBCompressionType::None);
    // RocksDB writes its own messages to a file on the same disk. If that fails, Debian's build of RocksDB aborts the
    // process before it returns the error of the real write.
    options.set_log_level(LogLevel::Fatal);
    options.set_block_based_table_factory(&table_files::options());
    options
}

pub(super) fn open(directory: &Path) -> io::Result<(DB, Mark, Contents)> {
    create_private(directory, OWNER_AND_GROUP)?;
    let reject = |error| rejection_error(directory, error);
    let database = directory.join(DATABASE);
    let mark_path = directory.join(MARK);
    let exists = mark_path.exists() || database.join("CURRENT").exists();
    let (mark, mut contents) = if exists {
        let examined = examine(directory, &mut |_| Ok(()));
        if let Some(problem) = examined.problems.into_iter().next() {
            return Err(reject(problem));
        }
        let mark = Mark::open(&mark_path).map_err(reject)?;
        (mark, examined.contents.unwrap_or_default())
    } else {
        let mark = Mark::create(&mark_path)?;
        // Sync the mark before creating the database. Otherwise, a power cut could leave a database without a mark.
        sync(directory)?;
        (mark, Contents::default())
    };
    let mut options = options();
    options.create_if_missing(true);
    let db = DB::open(&options, &database).map_err(|error| reject(keys::storage_error(error)))?;
    for folder in [directory, &database] {
        sync(folder)?;
    }
    // A cheap check that the database still has the contents that were read.
    let opened_last = keys::last_entry(&db).map_err(reject)?;
    if opened_last.or(contents.purged) != contents.last {
        let differs = "it reads differently when it is opened for writing";
        return Err(reject(corrupt_data(differs)));
    }
    contents.committed = contents.committed.min(contents.last);
    Ok((db, mark, contents))
}

/// Reads the whole log without changing it, verifies every checksum, and reports problems. Calls `visit_entry` for each
/// entry.
pub(crate) fn examine(
    directory: &Path,
    visit_entry: &mut dyn FnMut(&Entry) -> io::Result<()>,
) -> Examined {
    let mut problems = Vec::new();
    let database = directory.join(DATABASE);
    let mark_path = directory.join(MARK);
    // Read the mark, which says what was durable.
    let mark = if mark_path.exists() {
        Mark::read(&mark_path)
            .map_err(|error| problems.push(error))
            .ok()
    } else {
        problems.push(corrupt_data(format!("its {MARK} is missing")));
        None
    };
    let mut torn = false;
    // Read the database, and check its WAL for damage.
    let mut contents = if database.join("CURRENT").exists() {
        let read = table_files::check(&database)
            .and_then(|()| {
                DB::open_for_read_only(&options(), &database, false).map_err(keys::storage_error)
            })
            .and_then(|db| read_db(&db, visit_entry));
        match wal_damage::has_torn_record(&database) {
            Ok(is_torn) => torn = is_torn,
            Err(error) => problems.push(error),
        }
        read.map_err(|error| problems.push(error)).ok()
    } else {
        // There is no database yet. The mark is created first, and the process may have ended before it created the
        // database.
        Some(Contents::default())
    };
    // Check that the database has everything that was durable.
    if let (Some(mark), Some(contents)) = (&mark, &mut contents) {
        let exists = database.join("CURRENT").exists();
        check_mark(mark, contents, exists, &mut problems);
    }
    Examined {
        mark,
        contents,
        problems,
        torn,
    }
}

/// Compares the database with the mark. If the mark has a newer vote, copies that vote into `contents`.
fn check_mark(
    mark: &Reading,
    contents: &mut Contents,
    exists: bool,
    problems: &mut Vec<io::Error>,
) {
    let durable = mark.value;
    if !exists && durable != Default::default() {
        problems.push(corrupt_data(
            "the database is missing, although entries or a vote were synced",
        ));
        return;
    }
    let below = contents.last.next_index();
    if below < durable.synced_below {
        problems.push(corrupt_data(format!(
            "log entries {below} to {} are missing, although they were synced to disk",
            durable.synced_below - 1
        )));
    }
    let found = contents.vote.map_or(0, |vote| vote.leader_id().term);
    if found < durable.term {
        match durable.voted_for {
            NodeId(0) => problems.push(corrupt_data(format!(
                "a vote of term {} was synced, and the newest found is of term {found}",
                durable.term
            ))),
            node => contents.vote = Some(Vote::new(durable.term, node)),
        }
    }
}

fn read_meta<T: HasFormat>(db: &DB, name: &str) -> io::Result<Option<T>> {
    db.get(keys::meta(name))
        .map_err(keys::storage_error)?
        .map(|bytes| codec::decode(name, &bytes).map(|Record(value)| value))
        .transpose()
}

/// Reads the whole database. Fails if an entry cannot be decoded or is missing, or if the terms decrease.
fn read_db(db: &DB, visit_entry: &mut dyn FnMut(&Entry) -> io::Result<()>) -> io::Result<Contents> {
    let purged: Option<LogId> = read_meta(db, keys::PURGED)?;
    let mut contents = Contents {
        vote: read_meta(db, keys::VOTE)?,
        committed: read_meta::<Option<LogId>>(db, keys::COMMITTED)?.flatten(),
        purged,
        last: purged,
        ..Contents::default()
    };
    let mut next = purged.next_index();
    while let Some(entry) = keys::read_entry(db, next)? {
        let log_id = entry.log_id();
        if let Some(last) = contents.last.filter(|last| *last > log_id) {
            return Err(corrupt_data(format!("entry {log_id} follows {last}")));
        }
        if let EntryPayload::Membership(membership) = &entry.payload {
            contents.membership = Some(StoredMembership::new(Some(log_id), membership.clone()));
        }
        visit_entry(&entry)?;
        contents.first.get_or_insert(log_id);
        contents.last = Some(log_id);
        next += 1;
    }
    if let Some(later) = keys::last_entry(db)?.filter(|last| last.index >= next) {
        let why = format!("entry {next} is missing, although the log continues to {later}");
        return Err(corrupt_data(why));
    }
    Ok(contents)
}

/// Checks that a snapshot covers all entries that were purged. Otherwise, the state cannot be rebuilt.
pub(crate) fn check_snapshot(purged: Option<LogId>, covered: Option<u64>) -> io::Result<()> {
    match purged {
        Some(LogId { index, .. }) if covered < Some(index) => Err(corrupt_data(format!(
            "entries up to {index} were compacted into a snapshot, which is missing"
        ))),
        _ => Ok(()),
    }
}
