//! The replicated state: an SQLite database.
//!
//! Every node must reach the same state, so no statement may use `random()`, the time, or an unspecified order of rows.

use std::io::{self, BufRead, BufReader, BufWriter, Read, Write};
use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use raft_core::SnapshotWriter;
use raft_core::disk::{Batch, DiskError, DiskStateMachine};
use rusqlite::{Connection, OptionalExtension};
use serde::{Deserialize, Serialize};

use super::commands::{Command, Outcome};

const FILE: &str = "store.db";

/// In this mode, a commit is atomic but does not wait for the disk, and readers do not wait for the writer.
const MODE: &str =
    "PRAGMA journal_mode = WAL; PRAGMA synchronous = NORMAL; PRAGMA journal_size_limit = 16000000;";
const TABLES: &str = "
    CREATE TABLE IF NOT EXISTS items (key TEXT PRIMARY KEY, value TEXT NOT NULL);
    CREATE TABLE IF NOT EXISTS raft_checkpoint (number INTEGER PRIMARY KEY, bytes BLOB NOT NULL);";
const PUT_ITEM: &str = "INSERT INTO items VALUES (?1, ?2) ON CONFLICT DO UPDATE SET value = ?2";
const PUT_PART: &str = "REPLACE INTO raft_checkpoint VALUES (?1, ?2)";

/// A line of a copy. It needs a variant for each table.
#[derive(Serialize, Deserialize)]
enum Row {
    Item((String, String)),
    Part((u32, Vec<u8>)),
}

pub struct Store {
    directory: PathBuf,
    idle_readers: Mutex<Vec<Connection>>,
    pub writer: Mutex<Connection>,
}

impl Store {
    pub fn open(directory: &Path) -> Result<Self, DiskError> {
        let writer = Connection::open(directory.join(FILE))?;
        writer.execute_batch(MODE)?;
        writer.execute_batch(TABLES)?;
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
            transaction.prepare_cached(PUT_PART)?.execute(part)?;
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
        // One synced write makes all earlier commits durable. This one changes nothing.
        let writer = self.writer.lock();
        let version: i32 = writer.pragma_query_value(None, "user_version", |row| row.get(0))?;
        writer.pragma_update(None, "synchronous", "FULL")?;
        writer.pragma_update(None, "user_version", version)?;
        Ok(writer.pragma_update(None, "synchronous", "NORMAL")?)
    }

    fn freeze(&self) -> Result<SnapshotWriter, DiskError> {
        let reader = self.reader()?;
        // A transaction sees the database as it was at its first read.
        reader.execute_batch("BEGIN")?;
        reader.query_row("SELECT count(*) FROM sqlite_schema", (), |_| Ok(()))?;
        Ok(Box::new(move |out| {
            write_rows(&reader, out).map_err(io::Error::other)
        }))
    }

    fn restore(snapshot: &mut dyn Read, directory: &Path) -> Result<(), DiskError> {
        let mut database = Connection::open(directory.join(FILE))?;
        database.execute_batch("PRAGMA journal_mode = OFF; PRAGMA synchronous = OFF;")?;
        database.execute_batch(TABLES)?;
        let transaction = database.transaction()?;
        for line in BufReader::new(snapshot).lines() {
            match serde_json::from_str(&line?)? {
                Row::Item(item) => transaction.prepare_cached(PUT_ITEM)?.execute(item)?,
                Row::Part(part) => transaction.prepare_cached(PUT_PART)?.execute(part)?,
            };
        }
        Ok(transaction.commit()?)
    }
}

/// A rejected command is an `Outcome`. An error, such as a full disk, stops this node.
pub fn execute(database: &Connection, command: Command) -> rusqlite::Result<Outcome> {
    match command.decide(|key| select(database, key))? {
        Ok(item) => database.prepare_cached(PUT_ITEM)?.execute(item)?,
        Err(rejected) => return Ok(rejected),
    };
    Ok(Outcome::Done)
}

fn select(database: &Connection, key: &str) -> rusqlite::Result<Option<String>> {
    let mut select = database.prepare_cached("SELECT value FROM items WHERE key = ?1")?;
    select.query_row([key], |row| row.get(0)).optional()
}

fn write_rows(reader: &Connection, out: &mut dyn Write) -> Result<(), DiskError> {
    let mut items = reader.prepare("SELECT key, value FROM items")?;
    let mut parts = reader.prepare("SELECT number, bytes FROM raft_checkpoint")?;
    let items = items.query_map((), |row| row.try_into().map(Row::Item))?;
    let parts = parts.query_map((), |row| row.try_into().map(Row::Part))?;
    let mut out = BufWriter::new(out);
    for row in items.chain(parts) {
        serde_json::to_writer(&mut out, &row?)?;
        writeln!(out)?;
    }
    Ok(out.flush()?)
}
