//! The key-value store of the examples in redb, which overwrites its file and keeps unsynced commits in memory.

use std::io::{self, BufRead, BufReader, BufWriter, Read, Write};
use std::path::Path;

use raft_core::SnapshotWriter;
use raft_core::disk::{Batch, DiskError, DiskStateMachine};
use redb::{
    Database, Durability, ReadableDatabase, ReadableTable, TableDefinition, WriteTransaction,
};

use super::commands::{Command, Outcome};

type Table = TableDefinition<'static, &'static str, &'static [u8]>;
const ITEMS: Table = TableDefinition::new("items");
const PARTS: Table = TableDefinition::new("checkpoint");

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mistake {
    None,
    DoesNotSync,
    /// It takes the parts before the first commit.
    CommitsCheckpointSeparately,
    CommitsCheckpointFirst,
    KeepsCheckpointInOwnFile,
    ReplacesAllParts,
    AssumesRisingStamps,
    ReadsClockOfSeconds,
}

/// How `restore` reads.
pub const READS_ALL: u8 = 0;
pub const STOPS_AT_SHORT_READ: u8 = 1;
pub const STOPS_AFTER_KEY_C: u8 = 2;

pub struct Redb<const RESTORE: u8 = READS_ALL> {
    database: Database,
    own_file: Option<Database>,
    mistake: Mistake,
}

fn create(path: &Path) -> Result<Database, DiskError> {
    // With a small cache, redb also writes before a commit is durable.
    let database = Database::builder().set_cache_size(64 << 10).create(path)?;
    let write = database.begin_write()?;
    write.open_table(ITEMS)?;
    write.open_table(PARTS)?;
    write.commit()?;
    Ok(database)
}

fn rows(
    table: &impl ReadableTable<&'static str, &'static [u8]>,
) -> Result<Vec<(String, Vec<u8>)>, DiskError> {
    let rows = table.iter()?.map(|row| {
        let (key, value) = row?;
        Ok((key.value().to_owned(), value.value().to_vec()))
    });
    rows.collect()
}

impl<const RESTORE: u8> Redb<RESTORE> {
    pub fn open(directory: &Path) -> Result<Self, DiskError> {
        Self::open_with(Mistake::None, directory)
    }

    pub fn open_with(mistake: Mistake, directory: &Path) -> Result<Self, DiskError> {
        let has_own_file = mistake == Mistake::KeepsCheckpointInOwnFile;
        let own_file = has_own_file.then(|| create(&directory.join("checkpoint.redb")));
        Ok(Self {
            database: create(&directory.join("store.redb"))?,
            own_file: own_file.transpose()?,
            mistake,
        })
    }

    pub fn items(&self) -> Vec<(String, Vec<u8>)> {
        let read = self.database.begin_read().unwrap();
        rows(&read.open_table(ITEMS).unwrap()).unwrap()
    }

    fn parts(&self) -> Result<Vec<(String, Vec<u8>)>, DiskError> {
        let database = self.own_file.as_ref().unwrap_or(&self.database);
        rows(&database.begin_read()?.open_table(PARTS)?)
    }

    fn execute(
        &self,
        write: &WriteTransaction,
        stamp: u64,
        command: Command,
    ) -> Result<Outcome, DiskError> {
        let mut items = write.open_table(ITEMS)?;
        let get = |key: &str| -> Result<_, DiskError> {
            let value = items.get(key)?.map(|it| it.value().to_vec());
            Ok(value.map(String::from_utf8).transpose()?)
        };
        let last: u64 = get("now")?.map_or(Ok(0), |it| it.parse())?;
        let now = match self.mistake {
            Mistake::AssumesRisingStamps if stamp < last => return Err("negative duration".into()),
            Mistake::ReadsClockOfSeconds => std::time::UNIX_EPOCH.elapsed()?.as_secs(),
            _ => last.max(stamp),
        };
        let decided = command.decide(get)?;
        items.insert("now", now.to_string().as_bytes())?;
        match decided {
            Ok((key, value)) => items.insert(&*key, value.as_bytes())?,
            Err(rejected) => return Ok(rejected),
        };
        Ok(Outcome::Done)
    }
}

impl<const RESTORE: u8> DiskStateMachine for Redb<RESTORE> {
    type Command = Command;
    type Response = Outcome;

    fn apply(&self, batch: Batch<'_, Self>) -> Result<(), DiskError> {
        let mut write = self.database.begin_write()?;
        let parts =
            batch.apply_each(|entry, command| self.execute(&write, entry.stamp, command))?;
        let parts: Vec<_> = parts.into_iter().collect();
        let mut postponed = Vec::new();
        match self.mistake {
            Mistake::CommitsCheckpointFirst => {
                postponed = rows(&write.open_table(ITEMS)?)?;
                write.abort()?;
                write = self.database.begin_write()?;
            }
            Mistake::CommitsCheckpointSeparately | Mistake::KeepsCheckpointInOwnFile => {
                write.commit()?;
                let database = self.own_file.as_ref().unwrap_or(&self.database);
                write = database.begin_write()?;
            }
            Mistake::ReplacesAllParts => drop(write.delete_table(PARTS)?),
            _ => write.set_durability(Durability::None)?,
        }
        let mut table = write.open_table(PARTS)?;
        for (number, bytes) in parts {
            table.insert(&*number.to_string(), &*bytes)?;
        }
        drop(table);
        if !postponed.is_empty() {
            write.commit()?;
            write = self.database.begin_write()?;
        }
        for (key, value) in postponed {
            write.open_table(ITEMS)?.insert(&*key, &*value)?;
        }
        Ok(write.commit()?)
    }

    fn checkpoint(&self) -> Result<Vec<Vec<u8>>, DiskError> {
        Ok(self.parts()?.into_iter().map(|(_, bytes)| bytes).collect())
    }

    fn sync(&self) -> Result<(), DiskError> {
        if self.mistake != Mistake::DoesNotSync {
            self.database.begin_write()?.commit()?;
        }
        Ok(())
    }

    /// Each row has the number of its table, and the lengths of its key and its value.
    fn freeze(&self) -> Result<SnapshotWriter, DiskError> {
        let tables = [self.parts()?, self.items()];
        Ok(Box::new(move |out| {
            let mut out = BufWriter::new(out);
            for (table, rows) in tables.iter().enumerate() {
                for (key, value) in rows {
                    let head = [table, key.len(), value.len()].map(|it| (it as u32).to_le_bytes());
                    out.write_all(&[head.as_flattened(), key.as_bytes(), value].concat())?;
                }
            }
            out.flush()
        }))
    }

    fn restore(snapshot: &mut dyn Read, directory: &Path) -> Result<(), DiskError> {
        let store = Self::open(directory)?;
        let (write, mut snapshot) = (store.database.begin_write()?, BufReader::new(snapshot));
        while !snapshot.fill_buf()?.is_empty() {
            let mut head = [[0; 4]; 3];
            if RESTORE != STOPS_AT_SHORT_READ {
                snapshot.read_exact(head.as_flattened_mut())?;
            } else if snapshot.read(head.as_flattened_mut())? < 12 {
                break;
            }
            let [table, key, value] = head.map(|it| u32::from_le_bytes(it) as usize);
            let (key, value) = (
                read_bytes(&mut snapshot, key)?,
                read_bytes(&mut snapshot, value)?,
            );
            let mut table = write.open_table([PARTS, ITEMS][table])?;
            table.insert(str::from_utf8(&key)?, &*value)?;
            if RESTORE == STOPS_AFTER_KEY_C && key == b"c" {
                break;
            }
        }
        Ok(write.commit()?)
    }
}

fn read_bytes(input: &mut impl Read, count: usize) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; count];
    input.read_exact(&mut bytes)?;
    Ok(bytes)
}
