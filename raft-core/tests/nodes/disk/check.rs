//! `check_machine` passes the stores of the examples, and catches mistakes in them.

use std::io::Read;

use raft_core::SnapshotWriter;
use raft_core::disk::{Batch, DiskStateMachine, check_machine};
use raft_core::simulation::Random;
use rocksdb::WriteBatch;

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

#[test]
fn rocksdb_store_keeps_the_rules() {
    let view = |store: &Store| KEYS.map(|key| store.value(key).unwrap());
    for seed in 0..2 {
        check_machine(seed, Store::open, random_command, view).unwrap();
    }
}

fn check_sqlite(mistake: Mistake) -> Result<(), DiskError> {
    let open = |directory: &Path| Machine::<1>::open(directory, with_mistake(mistake));
    let view = |machine: &Machine| KEYS.map(|key| machine.store.value(key).unwrap());
    check_machine(test_support::properties::seed(), open, random_command, view)
}

#[test]
fn sqlite_store_keeps_the_rules() {
    check_sqlite(Mistake::None).unwrap();
}

#[test]
fn mistakes_with_sqlite_are_caught() {
    for (mistake, words) in [
        (Mistake::CommitsCheckpointSeparately, "in one transaction"),
        (Mistake::CommitsCheckpointFirst, "in one transaction"),
        (Mistake::StoresOnlyFirstCheckpoint, "of every batch"),
        (Mistake::FreezesLate, "`freeze` must capture"),
    ] {
        let error = check_sqlite(mistake).unwrap_err().to_string();
        assert!(error.contains(words), "{mistake:?}: {error}");
    }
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
    let checked = check_machine(test_support::properties::seed(), open, random_command, view);
    let error = checked.unwrap_err().to_string();
    assert!(error.contains(words), "{error}");
}

#[test]
fn mistakes_with_rocksdb_are_caught() {
    assert_caught::<READS_ONLY_THE_DATABASE>("must see those before it");
    assert_caught::<WRITES_EACH_COMMAND>("in one transaction");
    assert_caught::<DROPS_A_ROW>("must carry over the whole state");
    assert_caught::<COPIES_LATER_ITEMS>("must not see later batches");
}
