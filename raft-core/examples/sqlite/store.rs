//! The replicated state: an SQLite database, and the commands that change it.
//!
//! Every node must reach the same state, so no statement may use `random()`, the time, or an unspecified order of rows.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use raft_core::SnapshotWriter;
use raft_core::disk::{Batch, DiskError, DiskStateMachine};
use rusqlite::backup::NO_PROGRESS;
use rusqlite::{Connection, MAIN_DB, OptionalExtension};
use serde::{Deserialize, Serialize};
use tempfile::NamedTempFile;

const FILE: &str = "store.db";
/// The directory for temporary copies of the database.
const COPIES: &str = "copies";
/// `apply` uses this limit, so it is part of the commands' meaning.
const MAX_VALUE_BYTES: usize = 1 << 20;

/// In this mode, a commit is atomic but does not wait for the disk, and readers do not wait for the writer.
const SET_UP: &str = "
    PRAGMA journal_mode = WAL;
    PRAGMA synchronous = NORMAL;
    CREATE TABLE IF NOT EXISTS items (key TEXT PRIMARY KEY, value TEXT NOT NULL);
    CREATE TABLE IF NOT EXISTS raft_checkpoint (number INTEGER PRIMARY KEY, bytes BLOB NOT NULL);";

/// Commands are stored in the log. Add new variants at the end, and never change the old ones.
#[derive(Debug, Serialize, Deserialize)]
pub enum Command {
    Put {
        key: String,
        value: String,
    },
    /// With `None`, the key must be absent.
    CompareAndSet {
        key: String,
        old: Option<String>,
        value: String,
    },
    Append {
        key: String,
        text: String,
    },
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub enum Outcome {
    Done,
    ValueDiffers,
    ValueTooLong,
}

pub struct Store {
    directory: PathBuf,
    idle_readers: Mutex<Vec<Connection>>,
    pub writer: Mutex<Connection>,
}

impl Store {
    pub fn open(directory: &Path) -> Result<Self, DiskError> {
        let writer = Connection::open(directory.join(FILE))?;
        writer.execute_batch(SET_UP)?;
        fs::create_dir_all(directory.join(COPIES))?;
        for left_by_a_crash in fs::read_dir(directory.join(COPIES))? {
            fs::remove_file(left_by_a_crash?.path())?;
        }
        Ok(Self {
            directory: directory.to_owned(),
            idle_readers: Mutex::default(),
            writer: Mutex::new(writer),
        })
    }

    pub fn value(&self, key: &str) -> rusqlite::Result<Option<String>> {
        let reader = self.reader()?;
        let value = select(&reader, key)?;
        self.idle_readers.lock().push(reader);
        Ok(value)
    }

    fn reader(&self) -> rusqlite::Result<Connection> {
        let idle = self.idle_readers.lock().pop();
        idle.map_or_else(|| Connection::open(self.directory.join(FILE)), Ok)
    }
}

impl DiskStateMachine for Store {
    type Command = Command;
    type Response = Outcome;

    fn apply(&self, batch: Batch<'_, Self>) -> Result<(), DiskError> {
        let mut writer = self.writer.lock();
        let transaction = writer.transaction()?;
        let checkpoint = batch.apply_each(|_, command| Ok(execute(&transaction, command)?))?;
        for part in checkpoint {
            let replace = "REPLACE INTO raft_checkpoint VALUES (?1, ?2)";
            transaction.prepare_cached(replace)?.execute(part)?;
        }
        Ok(transaction.commit()?)
    }

    fn checkpoint(&self) -> Result<Vec<Vec<u8>>, DiskError> {
        let writer = self.writer.lock();
        let mut select = writer.prepare("SELECT bytes FROM raft_checkpoint")?;
        let parts = select.query_map((), |row| row.get(0))?;
        Ok(parts.collect::<Result<_, _>>()?)
    }

    fn sync(&self) -> Result<(), DiskError> {
        // One synced write makes all earlier commits durable.
        let write =
            "PRAGMA synchronous = FULL; PRAGMA user_version = 1; PRAGMA synchronous = NORMAL;";
        Ok(self.writer.lock().execute_batch(write)?)
    }

    fn freeze(&self) -> Result<SnapshotWriter, DiskError> {
        let reader = self.reader()?;
        // A transaction sees the database as it was at its first read.
        reader.execute_batch("BEGIN")?;
        reader.query_row("SELECT count(*) FROM sqlite_schema", (), |_| Ok(()))?;
        let directory = self.directory.join(COPIES);
        Ok(Box::new(move |out| write_copy(reader, &directory, out)))
    }

    fn restore(snapshot: &mut dyn Read, directory: &Path) -> Result<(), DiskError> {
        io::copy(snapshot, &mut File::create(directory.join(FILE))?)?;
        Ok(())
    }
}

/// A rejected command is an `Outcome`. An error, such as a full disk, stops this node.
pub fn execute(database: &Connection, command: Command) -> rusqlite::Result<Outcome> {
    let (key, value) = match command {
        Command::Put { key, value } => (key, value),
        Command::CompareAndSet { key, old, value } if select(database, &key)? == old => {
            (key, value)
        }
        Command::CompareAndSet { .. } => return Ok(Outcome::ValueDiffers),
        Command::Append { key, text } => {
            let value = select(database, &key)?.unwrap_or_default() + &text;
            (key, value)
        }
    };
    if value.len() > MAX_VALUE_BYTES {
        return Ok(Outcome::ValueTooLong);
    }
    let upsert = "INSERT INTO items VALUES (?1, ?2) ON CONFLICT DO UPDATE SET value = ?2";
    database.prepare_cached(upsert)?.execute((key, value))?;
    Ok(Outcome::Done)
}

fn select(database: &Connection, key: &str) -> rusqlite::Result<Option<String>> {
    let mut select = database.prepare_cached("SELECT value FROM items WHERE key = ?1")?;
    select.query_row([key], |row| row.get(0)).optional()
}

/// SQLite can copy a database only to a file.
fn write_copy(reader: Connection, directory: &Path, out: &mut dyn Write) -> io::Result<()> {
    let copy = NamedTempFile::new_in(directory)?;
    reader
        .backup(MAIN_DB, copy.path(), NO_PROGRESS)
        .map_err(io::Error::other)?;
    // SQLite cannot shorten its write-ahead log while the transaction is open.
    drop(reader);
    io::copy(&mut copy.into_file(), out).map(drop)
}
