//! `check_machine` passes correct stores on SQLite, RocksDB and redb, and catches mistakes in them.

use std::collections::BTreeMap;
use std::fs;
use std::io::Read;

use raft_core::SnapshotWriter;
use raft_core::disk::{Batch, DiskStateMachine, check_machine};
use raft_core::simulation::Random;
use rocksdb::WriteBatch;
use test_support::properties::{seed, seeds};

use super::redb_store::{self, READS_ALL, Redb, STOPS_AFTER_KEY_C, STOPS_AT_SHORT_READ};
use super::rocksdb_store::Store;
use super::*;

const KEYS: [&str; 3] = ["a", "b", "c"];

fn random_command<M>(random: &mut Random, _machine: &M) -> Command {
    let (key, text) = (random.pick(&KEYS).to_owned(), random.below(3).to_string());
    match random.below(3) {
        0 => Command::Put { key, value: text },
        1 => Command::Append { key, text },
        _ => Command::CompareAndSet {
            key,
            old: Some(text),
            value: "swapped".to_owned(),
        },
    }
}

/// Its values make the files grow.
fn large_command<M>(random: &mut Random, machine: &M) -> Command {
    if random.chance(0.7) {
        return random_command(random, machine);
    }
    put(
        random.pick(&KEYS),
        &"x".repeat(random.below(20_000) as usize),
    )
}

#[test]
fn rocksdb_store_keeps_the_rules() {
    let view = |store: &Store| KEYS.map(|key| store.value(key).unwrap());
    for seed in 0..2 {
        check_machine(seed, Store::open, random_command, view).unwrap();
    }
}

fn check_rocksdb(seed: u64) -> Result<(), DiskError> {
    let view = |store: &Store| KEYS.map(|key| store.value(key).unwrap());
    check_machine(seed, Store::open, large_command, view)
}

fn check_sqlite(seed: u64) -> Result<(), DiskError> {
    let view = |store: &store::Store| KEYS.map(|key| store.value(key).unwrap());
    check_machine(seed, store::Store::open, large_command, view)
}

fn check_redb(seed: u64) -> Result<(), DiskError> {
    check_machine(seed, <Redb>::open, large_command, Redb::items)
}

#[test]
fn sqlite_store_keeps_the_rules() {
    seeds(1).try_for_each(check_sqlite).unwrap();
}

#[test]
fn redb_store_keeps_the_rules() {
    seeds(1).try_for_each(check_redb).unwrap();
}

mod real_time {
    use super::*;

    #[test]
    #[ignore = "it takes minutes: `make campaigns` runs it"]
    fn correct_stores_pass_with_100_seeds() {
        std::thread::scope(|scope| {
            for check in [check_sqlite, check_rocksdb, check_redb] {
                scope.spawn(move || seeds(100).try_for_each(check).unwrap());
            }
        });
    }
}

const ATOMIC: &str = "in one transaction with its checkpoint";
const DURABLE: &str = "`sync` must make all batches and their checkpoint durable";

/// `PALISADE_CASES` shows how reliably a mistake is caught.
#[track_caller]
fn assert_fails(words: &str, check: impl Fn(u64) -> Result<(), DiskError>) {
    for seed in seeds(1) {
        let error = check(seed).expect_err(words).to_string();
        assert!(error.contains(words), "{words}: {error}");
    }
}

#[track_caller]
fn assert_caught_with_sqlite(mistake: Mistake, words: &str) {
    let open = |directory: &Path| Machine::<1>::open(directory, with_mistake(mistake));
    let view = |machine: &Machine| KEYS.map(|key| machine.store.value(key).unwrap());
    assert_fails(words, |seed| {
        check_machine(seed, open, random_command, view)
    });
}

#[test]
fn mistakes_with_sqlite_are_caught() {
    assert_caught_with_sqlite(Mistake::CommitsCheckpointSeparately, ATOMIC);
    assert_caught_with_sqlite(Mistake::CommitsCheckpointFirst, ATOMIC);
    assert_caught_with_sqlite(Mistake::StoresOnlyFirstCheckpoint, "of every batch");
    assert_caught_with_sqlite(Mistake::FreezesLate, "`freeze` must capture");
}

#[test]
fn empty_sync_is_caught_although_the_page_cache_has_everything() {
    const TMPFS: rustix::fs::FsWord = 0x0102_1994;
    if rustix::fs::statfs(std::env::temp_dir()).unwrap().f_type == TMPFS {
        return test_support::skip("TMPDIR is not on a disk");
    }
    assert_caught_with_sqlite(Mistake::DoesNotSync, "waits for the disk");
}

#[track_caller]
fn assert_caught_with_redb<const RESTORE: u8>(mistake: redb_store::Mistake, words: &str) {
    let open = |directory: &Path| Redb::<RESTORE>::open_with(mistake, directory);
    assert_fails(words, |seed| {
        check_machine(seed, open, random_command, Redb::items)
    });
}

#[test]
fn empty_sync_is_caught_although_closing_flushes() {
    assert_caught_with_redb::<READS_ALL>(redb_store::Mistake::DoesNotSync, DURABLE);
}

#[test]
fn second_commit_that_overwrites_the_file_is_caught() {
    assert_caught_with_redb::<READS_ALL>(redb_store::Mistake::CommitsCheckpointSeparately, ATOMIC);
    assert_caught_with_redb::<READS_ALL>(redb_store::Mistake::CommitsCheckpointFirst, ATOMIC);
}

#[test]
fn checkpoint_in_a_second_database_is_caught() {
    assert_caught_with_redb::<READS_ALL>(redb_store::Mistake::KeepsCheckpointInOwnFile, ATOMIC);
}

#[test]
fn parts_that_replace_all_others_are_caught() {
    let mistake = redb_store::Mistake::ReplacesAllParts;
    assert_caught_with_redb::<READS_ALL>(mistake, "keep the other parts");
}

#[test]
fn wrong_uses_of_time_are_caught() {
    use redb_store::Mistake::{AssumesRisingStamps, ReadsClockOfSeconds};
    assert_caught_with_redb::<READS_ALL>(AssumesRisingStamps, "The stamp has just fallen");
    assert_caught_with_redb::<READS_ALL>(ReadsClockOfSeconds, "or a clock");
}

#[test]
fn restore_that_stops_early_is_caught() {
    let none = redb_store::Mistake::None;
    assert_caught_with_redb::<STOPS_AT_SHORT_READ>(none, "a short read");
    assert_caught_with_redb::<STOPS_AFTER_KEY_C>(none, "unread");
}

const READS_ONLY_THE_DATABASE: u8 = 0;
const WRITES_EACH_COMMAND: u8 = 1;
const DROPS_A_ROW: u8 = 2;
/// Only its checkpoint is that of the moment of `freeze`.
const COPIES_LATER_ITEMS: u8 = 3;

struct Faulty<const MISTAKE: u8>(Arc<Store>);

impl<const MISTAKE: u8> DiskStateMachine for Faulty<MISTAKE> {
    type Command = Command;
    type Response = Outcome;

    fn apply(&self, batch: Batch<'_, Self>) -> Result<(), DiskError> {
        let (store, mut changes) = (&self.0, WriteBatch::default());
        if MISTAKE > WRITES_EACH_COMMAND {
            return Ok(store.db.write_without_wal(store.changes(batch)?)?);
        }
        let checkpoint = batch.apply_each(|_, command| {
            match command.decide(|key| store.value(key))? {
                Ok((key, value)) if MISTAKE == WRITES_EACH_COMMAND => {
                    store.db.put(format!("i{key}"), value)?;
                }
                Ok((key, value)) => changes.put(format!("i{key}"), value),
                Err(rejected) => return Ok(rejected),
            }
            Ok(Outcome::Done)
        })?;
        for (number, bytes) in checkpoint {
            changes.put(format!("c{number}"), bytes);
        }
        Ok(store.db.write_without_wal(changes)?)
    }

    fn sync(&self) -> Result<(), DiskError> {
        self.0.sync()
    }

    fn checkpoint(&self) -> Result<Vec<Vec<u8>>, DiskError> {
        self.0.checkpoint()
    }

    fn freeze(&self) -> Result<SnapshotWriter, DiskError> {
        let (store, frozen) = (self.0.clone(), self.0.freeze()?);
        if MISTAKE != COPIES_LATER_ITEMS {
            return Ok(frozen);
        }
        Ok(Box::new(move |out| {
            frozen(out)?;
            let later = store
                .value("a")
                .unwrap()
                .map(|value| ["ia".to_owned(), value]);
            later.into_iter().flatten().try_for_each(|field| {
                out.write_all(&(field.len() as u32).to_le_bytes())?;
                out.write_all(field.as_bytes())
            })
        }))
    }

    fn restore(snapshot: &mut dyn Read, directory: &Path) -> Result<(), DiskError> {
        Store::restore(snapshot, directory)?;
        if MISTAKE == DROPS_A_ROW {
            Store::open(directory)?.db.delete("ic")?;
        }
        Ok(())
    }
}

fn assert_caught<const MISTAKE: u8>(words: &str) {
    let open = |directory: &Path| Ok(Faulty::<MISTAKE>(Store::open(directory)?.into()));
    let view = |faulty: &Faulty<MISTAKE>| KEYS.map(|key| faulty.0.value(key).unwrap());
    assert_fails(words, |seed| {
        check_machine(seed, open, random_command, view)
    });
}

#[test]
fn mistakes_with_rocksdb_are_caught() {
    assert_caught::<READS_ONLY_THE_DATABASE>("must see those before it");
    assert_caught::<WRITES_EACH_COMMAND>(ATOMIC);
    assert_caught::<DROPS_A_ROW>("must carry over the whole state");
    assert_caught::<COPIES_LATER_ITEMS>("must not see later batches");
}

/// Where a [`Sum`] keeps its checkpoint, and what it flushes.
#[derive(Clone, Copy, PartialEq)]
enum Layout {
    Correct,
    FlushesDefaultFamily,
    CheckpointInUnflushedFamily,
    CheckpointInSecondWrite,
    CheckpointInOwnFile,
}

/// One row in a named column family of RocksDB, without a write-ahead log.
struct Sum {
    db: rocksdb::DB,
    layout: Layout,
}

impl Sum {
    fn open(layout: Layout, directory: &Path) -> Result<Self, DiskError> {
        let mut options = rocksdb::Options::default();
        options.create_if_missing(true);
        options.create_missing_column_families(true);
        let db = rocksdb::DB::open_cf(&options, directory, ["state", "other"])?;
        Ok(Self { db, layout })
    }

    fn rows(&self) -> &rocksdb::ColumnFamily {
        self.db.cf_handle("state").unwrap()
    }

    fn parts(&self) -> &rocksdb::ColumnFamily {
        match self.layout {
            Layout::CheckpointInUnflushedFamily => self.db.cf_handle("other").unwrap(),
            _ => self.rows(),
        }
    }

    fn value(&self) -> u64 {
        let row = self.db.get_cf(self.rows(), "sum").unwrap();
        row.map_or(0, |bytes| u64::from_le_bytes(bytes.try_into().unwrap()))
    }

    fn stored_parts(&self) -> Result<BTreeMap<u32, Vec<u8>>, DiskError> {
        if let Ok(bytes) = fs::read(self.db.path().join("checkpoint")) {
            return Ok(serde_json::from_slice(&bytes)?);
        }
        let rows = self
            .db
            .iterator_cf(self.parts(), rocksdb::IteratorMode::Start);
        let parts = rows.map(Result::unwrap).filter_map(|(key, bytes)| {
            Some((u32::from_le_bytes((*key).try_into().ok()?), bytes.into()))
        });
        Ok(parts.collect())
    }

    fn store(&self, sum: u64, parts: Vec<(u32, Vec<u8>)>) -> Result<(), DiskError> {
        let mut changes = WriteBatch::default();
        changes.put_cf(self.rows(), "sum", sum.to_le_bytes());
        if self.layout == Layout::CheckpointInOwnFile {
            let (mut all, new) = (self.stored_parts()?, self.db.path().join("new"));
            all.extend(parts);
            fs::write(&new, serde_json::to_vec(&all)?)?;
            fs::rename(new, self.db.path().join("checkpoint"))?;
            return Ok(self.db.write(changes)?);
        }
        if self.layout == Layout::CheckpointInSecondWrite {
            self.db.write_without_wal(std::mem::take(&mut changes))?;
        }
        for (number, bytes) in parts {
            changes.put_cf(self.parts(), number.to_le_bytes(), bytes);
        }
        Ok(self.db.write_without_wal(changes)?)
    }
}

impl DiskStateMachine for Sum {
    type Command = u64;
    type Response = u64;

    fn apply(&self, batch: Batch<'_, Self>) -> Result<(), DiskError> {
        let mut sum = self.value();
        let checkpoint = batch.apply_each(|_, number| {
            sum += number;
            Ok(sum)
        })?;
        self.store(sum, checkpoint.into_iter().collect())
    }

    fn sync(&self) -> Result<(), DiskError> {
        Ok(match self.layout {
            Layout::FlushesDefaultFamily => self.db.flush(),
            _ => self.db.flush_cf(self.rows()),
        }?)
    }

    fn checkpoint(&self) -> Result<Vec<Vec<u8>>, DiskError> {
        Ok(self.stored_parts()?.into_values().collect())
    }

    fn freeze(&self) -> Result<SnapshotWriter, DiskError> {
        let state = (self.value(), Vec::from_iter(self.stored_parts()?));
        Ok(Box::new(move |out| Ok(serde_json::to_writer(out, &state)?)))
    }

    fn restore(snapshot: &mut dyn Read, directory: &Path) -> Result<(), DiskError> {
        let (sum, parts) = serde_json::from_reader(snapshot)?;
        let store = Self::open(Layout::Correct, directory)?;
        store.store(sum, parts)?;
        store.sync()
    }
}

fn check_sum(layout: Layout, seed: u64) -> Result<(), DiskError> {
    let open = |directory: &Path| Sum::open(layout, directory);
    check_machine(seed, open, |random, _| random.below(10), Sum::value)
}

#[test]
fn flush_of_the_wrong_column_family_is_caught() {
    check_sum(Layout::Correct, seed()).unwrap();
    assert_fails(DURABLE, |seed| {
        check_sum(Layout::FlushesDefaultFamily, seed)
    });
    assert_fails(DURABLE, |seed| {
        check_sum(Layout::CheckpointInUnflushedFamily, seed)
    });
}

#[test]
fn second_write_that_stays_in_memory_is_caught() {
    assert_fails(ATOMIC, |seed| {
        check_sum(Layout::CheckpointInSecondWrite, seed)
    });
}

#[test]
fn checkpoint_in_a_renamed_file_is_caught() {
    assert_fails(ATOMIC, |seed| check_sum(Layout::CheckpointInOwnFile, seed));
}
