//! Keeps blocks and the journal in one SQLite file. Everything here blocks.

use std::path::Path;

use anyhow::{Context, Result};
use rusqlite::{Connection, OptionalExtension, params};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::block::{Names, Part, Summary, encode};
use super::journal::Journal;
use super::row::Row;
use super::tiers::Tier;

const FORMAT: u32 = 1;
/// Each write adds a block. Smaller blocks than this are merged, so that a search reads few.
const FULL_BLOCK_ROWS: i64 = 4_096;
const MAX_SMALL_BLOCKS: usize = 64;
/// The log of a transaction needs space itself, so a record that must shrink does so in steps.
const MAX_EVICTIONS: usize = 64;

/// With an exclusive lock, SQLite maps no shared memory, which would crash the process on a full disk. It syncs only
/// when its log is full: a power cut loses the last writes, and leaves the file intact.
const SETTINGS: &str = "
    PRAGMA locking_mode = EXCLUSIVE;
    PRAGMA auto_vacuum = FULL;
    PRAGMA journal_mode = WAL;
    PRAGMA synchronous = NORMAL;
    PRAGMA temp_store = MEMORY;
    PRAGMA journal_size_limit = 4194304;";

/// The parts of block N have the ids 4N to 4N + 3.
const SCHEMA: &str = "
    BEGIN;
    CREATE TABLE journal (name TEXT PRIMARY KEY, json TEXT) WITHOUT ROWID;
    CREATE TABLE blocks (
        id INTEGER PRIMARY KEY, tier, row_count, bytes, began_ms, ended_ms, first_index, last_index
    );
    CREATE INDEX blocks_by_size ON blocks (tier, row_count);
    CREATE TABLE parts (id INTEGER PRIMARY KEY, content BLOB);
    PRAGMA user_version = 1;
    COMMIT;";

/// A later build has written the file.
#[derive(Debug, thiserror::Error)]
#[error("it has format {0}, which this version cannot read")]
pub struct UnknownFormat(u32);

#[derive(Clone, Copy)]
pub struct Block {
    id: i64,
    pub summary: Summary,
}

pub struct Store(Connection);

impl Store {
    pub fn open(file: &Path) -> Result<Self> {
        let database = Connection::open(file)?;
        database.execute_batch(SETTINGS)?;
        match database.pragma_query_value(None, "user_version", |row| row.get(0))? {
            0 => database.execute_batch(SCHEMA)?,
            FORMAT => {}
            other => return Err(UnknownFormat(other).into()),
        }
        Ok(Self(database))
    }

    /// `None` in a new file.
    pub fn journal(&self) -> Result<Option<Journal>> {
        let Some(progress) = self.get("progress")? else {
            return Ok(None);
        };
        Ok(Some(Journal {
            progress,
            notes: self.get("notes")?.unwrap_or_default(),
            calendar: self.get("calendar")?.unwrap_or_default(),
        }))
    }

    /// Adds the rows of each tier, evicts blocks beyond `limit_bytes`, and replaces the journal `old`: all or nothing.
    pub fn write(
        &self,
        rows: &[Vec<Row>; 3],
        limit_bytes: u64,
        old: &Journal,
        new: &mut Journal,
    ) -> Result<()> {
        let transaction = self.0.unchecked_transaction()?;
        for (tier, rows) in Tier::ALL.into_iter().zip(rows) {
            if !rows.is_empty() {
                self.insert(tier, rows)?;
                self.merge_small_blocks(tier)?;
            }
        }
        for _ in 0..MAX_EVICTIONS {
            if self.bytes()? <= limit_bytes {
                break;
            }
            let Some((tier, block)) = self.next_to_evict()? else {
                break;
            };
            self.delete(block)?;
            new.notes
                .add_gap(tier.gap_reason(), 0, block.summary.ended_ms);
        }
        self.put("progress", &new.progress)?;
        if new.notes != old.notes {
            self.put("notes", &new.notes)?;
        }
        if new.calendar != old.calendar {
            self.put("calendar", &new.calendar)?;
        }
        Ok(transaction.commit()?)
    }

    pub fn bytes(&self) -> Result<u64> {
        let number = |name| {
            self.0
                .pragma_query_value(None, name, |row| row.get::<_, i64>(0))
        };
        let pages = number("page_count")? - number("freelist_count")?;
        Ok((pages * number("page_size")?).cast_unsigned())
    }

    /// The blocks that may have rows in a range of time, the one with the last row first.
    pub fn blocks_within(&self, since_ms: u64, until_ms: u64) -> Result<Vec<Block>> {
        let condition = "ended_ms >= ? AND began_ms <= ? ORDER BY last_index DESC";
        self.blocks(condition, &[signed(since_ms), signed(until_ms)])
    }

    pub fn part(&self, block: Block, part: Part) -> Result<Vec<u8>> {
        let mut select = self
            .0
            .prepare_cached("SELECT content FROM parts WHERE id = ?")?;
        let content = select.query_row([4 * block.id + part as i64], |row| row.get(0));
        content.optional()?.context("a block lacks a part")
    }

    pub fn text(&self, block: Block, part: Part) -> Result<String> {
        Ok(String::from_utf8(self.part(block, part)?)?)
    }

    fn blocks(&self, condition: &str, values: &[i64]) -> Result<Vec<Block>> {
        let mut select = self.0.prepare_cached(&format!(
            "SELECT id, began_ms, ended_ms, first_index, last_index FROM blocks WHERE {condition}"
        ))?;
        let blocks = select.query_map(rusqlite::params_from_iter(values), |row| {
            let number = |column: usize| row.get(column).map(i64::cast_unsigned);
            let summary = Summary {
                began_ms: number(1)?,
                ended_ms: number(2)?,
                first_index: number(3)?,
                last_index: number(4)?,
            };
            Ok(Block {
                id: row.get(0)?,
                summary,
            })
        })?;
        Ok(blocks.collect::<Result<_, _>>()?)
    }

    fn insert(&self, tier: Tier, rows: &[Row]) -> Result<()> {
        let (summary, parts) = encode(rows)?;
        let insert = "INSERT INTO blocks VALUES (NULL, ?, ?, ?, ?, ?, ?, ?)";
        let id = self.0.prepare_cached(insert)?.insert([
            tier as i64,
            signed(rows.len() as u64),
            signed(parts.iter().map(|part| part.len() as u64).sum()),
            signed(summary.began_ms),
            signed(summary.ended_ms),
            signed(summary.first_index),
            signed(summary.last_index),
        ])?;
        let mut insert = self.0.prepare_cached("INSERT INTO parts VALUES (?, ?)")?;
        for (id, content) in (4 * id..).zip(parts) {
            insert.execute(params![id, content])?;
        }
        Ok(())
    }

    fn merge_small_blocks(&self, tier: Tier) -> Result<()> {
        let mut small = self.blocks(
            "tier = ? AND row_count < ?",
            &[tier as i64, FULL_BLOCK_ROWS],
        )?;
        let total = "SELECT total(row_count) >= ?2 FROM blocks WHERE tier = ?1 AND row_count < ?2";
        let mut total = self.0.prepare_cached(total)?;
        let fill_a_block: bool =
            total.query_row([tier as i64, FULL_BLOCK_ROWS], |row| row.get(0))?;
        if small.len() < MAX_SMALL_BLOCKS && !fill_a_block {
            return Ok(());
        }
        small.sort_by_key(|block| block.summary.first_index);
        let mut rows = Vec::new();
        for block in small {
            let (locks, parties) = (
                self.text(block, Part::Locks)?,
                self.text(block, Part::Parties)?,
            );
            let names = Names::new(&locks, &parties);
            let lines = names.lines(block.summary, &self.part(block, Part::Measures)?)?;
            rows.extend(names.rows(&lines, &self.part(block, Part::Details)?, |_| true)?);
            self.delete(block)?;
        }
        self.insert(tier, &rows)
    }

    /// The oldest block of the largest tier.
    fn next_to_evict(&self) -> Result<Option<(Tier, Block)>> {
        let largest =
            "SELECT tier FROM blocks NOT INDEXED GROUP BY tier ORDER BY sum(bytes) DESC LIMIT 1";
        let Some(number) = self.0.query_row(largest, [], |row| row.get(0)).optional()? else {
            return Ok(None);
        };
        let tier = Tier::ALL.into_iter().find(|tier| *tier as i64 == number);
        let oldest = self.blocks("tier = ? ORDER BY last_index LIMIT 1", &[number])?;
        Ok(tier.zip(oldest.first().copied()))
    }

    fn delete(&self, block: Block) -> Result<()> {
        for delete in [
            "DELETE FROM blocks WHERE id = ?1",
            "DELETE FROM parts WHERE id BETWEEN 4 * ?1 AND 4 * ?1 + 3",
        ] {
            self.0.prepare_cached(delete)?.execute([block.id])?;
        }
        Ok(())
    }

    fn get<T: DeserializeOwned>(&self, name: &str) -> Result<Option<T>> {
        let select = "SELECT json FROM journal WHERE name = ?";
        let json: Option<String> = self
            .0
            .query_row(select, [name], |row| row.get(0))
            .optional()?;
        Ok(json.map(|json| serde_json::from_str(&json)).transpose()?)
    }

    fn put(&self, name: &str, value: &impl Serialize) -> Result<()> {
        let mut replace = self
            .0
            .prepare_cached("REPLACE INTO journal VALUES (?, ?)")?;
        replace.execute([name, &serde_json::to_string(value)?])?;
        Ok(())
    }
}

fn signed(number: u64) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}

/// Whether an error of this module means that the file's content is wrong, and not that the disk has failed.
pub fn is_corruption(error: &anyhow::Error) -> bool {
    use rusqlite::ErrorCode::{DatabaseCorrupt, NotADatabase};

    match error.downcast_ref::<rusqlite::Error>() {
        Some(error) => matches!(
            error.sqlite_error_code(),
            Some(DatabaseCorrupt | NotADatabase)
        ),
        None => !error.is::<UnknownFormat>() && !error.is::<std::io::Error>(),
    }
}
