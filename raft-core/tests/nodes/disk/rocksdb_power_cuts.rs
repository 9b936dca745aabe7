//! Cuts the power of a node with the store of the example `rocksdb`. The node writes the keys 1, 2, 3 and so on, so a lost
//! batch leaves a gap. Its write buffer is so small that RocksDB nearly always flushes one.
//!
//! `PALISADE_CASES` sets the number of rounds.

use std::borrow::Borrow;
use std::io::Read;

use anyhow::Result;
use raft_core::SnapshotWriter;
use raft_core::disk::{Batch, DiskStateMachine};
use rocksdb::{IteratorMode, Options};

use super::rocksdb_store::Store;
use super::victim::{PURGE, Settings, Victim};
use super::*;

const CHILD_TEST: &str = "disk::rocksdb_power_cuts::write_until_power_cut";
/// Words in the child's output.
const ACKNOWLEDGED: &str = "acknowledged ";
const WRITE: &str = "a write buffer is full";
const SYNC: &str = "state machine synced";
const RECEIVE: &str = "receiving a snapshot";
const INSTALL: &str = "snapshot installed";

fn open_small(directory: &Path) -> Result<Store, DiskError> {
    let mut options = Options::default();
    options.set_write_buffer_size(64 << 10);
    Store::open_with(options, directory)
}

/// Returns the number of keys, unless one is missing.
fn count_keys(store: &Store) -> Result<u64, String> {
    let rows = store.db.iterator(IteratorMode::Start);
    let mut keys = rows.filter_map(|row| str::from_utf8(&row.unwrap().0[1..]).ok()?.parse().ok());
    keys.try_fold(0, |last, key: u64| match last + 1 {
        next if next == key => Ok(key),
        next => Err(format!("key {next} is lost, but key {key} is there")),
    })
}

/// Writes to RocksDB's WAL, and syncs only that.
struct WithWal(Store);

impl Borrow<Store> for WithWal {
    fn borrow(&self) -> &Store {
        &self.0
    }
}

impl DiskStateMachine for WithWal {
    type Command = Command;
    type Response = Outcome;

    fn apply(&self, batch: Batch<'_, Self>) -> Result<(), DiskError> {
        Ok(self.0.db.write(self.0.changes(batch)?)?)
    }

    fn sync(&self) -> Result<(), DiskError> {
        Ok(self.0.db.flush_wal(true)?)
    }

    fn checkpoint(&self) -> Result<Vec<Vec<u8>>, DiskError> {
        self.0.checkpoint()
    }

    fn freeze(&self) -> Result<SnapshotWriter, DiskError> {
        self.0.freeze()
    }

    fn restore(snapshot: &mut dyn Read, directory: &Path) -> Result<(), DiskError> {
        Store::restore(snapshot, directory)
    }
}

/// Checks the keys, and then writes more. Returns what is wrong.
async fn check_and_write<M>(node: &DiskNode<M>, acknowledged: u64) -> String
where
    M: DiskStateMachine<Command = Command> + Borrow<Store>,
{
    node.read_barrier(deadline()).await.unwrap();
    let counted = node
        .read(deadline(), |store| count_keys(store.borrow()))
        .await;
    let mut count = match counted.unwrap() {
        Ok(count) if count >= acknowledged => count,
        Ok(_) => return format!("the acknowledged key {acknowledged} is lost"),
        Err(gap) => return gap,
    };
    let first = count;
    loop {
        let next = put(&format!("{:09}", count + 1), &"x".repeat(12_000));
        if node.propose(next, deadline()).await.is_ok() {
            count += 1;
            println!("{ACKNOWLEDGED}{count}");
        }
        if count == first + 6 {
            println!("{WRITE}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "the process of the other tests in this file"]
async fn write_until_power_cut() {
    let Some(settings) = Settings::of_child() else {
        return;
    };
    let acknowledged = settings.acknowledged;
    if settings.mistake.is_some() {
        let open = |directory: &Path| open_small(directory).map(WithWal);
        let work = async |node: &_| check_and_write(node, acknowledged).await;
        settings.run(open, work).await;
    } else {
        let work = async |node: &_| check_and_write(node, acknowledged).await;
        settings.run(open_small, work).await;
    }
}

/// Cuts the power once after each of `words`.
async fn cut_after_each(victim: &mut Victim, words: &[&[&str]]) -> Result<()> {
    for words in words {
        let output = victim.cut_after(words).await?;
        let mut written = output
            .iter()
            .filter_map(|line| line.split_once(ACKNOWLEDGED));
        if let Some((_, count)) = written.next_back() {
            victim.settings.acknowledged = count.parse()?;
        }
    }
    Ok(())
}

#[tokio::test]
async fn power_cuts_neither_lose_a_write_nor_a_purged_entry_of_a_leader() {
    let mut leader = Victim::new(CHILD_TEST, None).unwrap();
    for _ in 0..test_support::properties::cases(1) {
        cut_after_each(&mut leader, &[&[SYNC], &[PURGE]])
            .await
            .unwrap();
        cut_after_each(&mut leader, &[&[WRITE][..]; 20])
            .await
            .unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn power_cuts_neither_lose_a_write_nor_a_copy_of_a_follower() {
    let place = Place::new("leader", Start::Alone);
    let leader = DiskNode::open(place.config.clone(), place.listen(), Store::open, ());
    let leader = leader.await.unwrap();
    let mut learner = Victim::new(CHILD_TEST, Some(&place)).unwrap();
    for _ in 0..test_support::properties::cases(1) {
        let writes = [&[WRITE][..]; 4];
        cut_after_each(&mut learner, &writes).await.unwrap();
        // The learner must lack an entry that is purged.
        leader.propose(put("other", ""), deadline()).await.unwrap();
        purge(&leader).await;
        // `WRITE` is for the case that the last cut came after the installation.
        let copy: [&[&str]; 4] = [&[RECEIVE], &[RECEIVE, WRITE], &[INSTALL, WRITE], &[WRITE]];
        cut_after_each(&mut learner, &copy).await.unwrap();
    }
}

#[tokio::test]
async fn store_that_relies_on_an_unsynced_wal_is_caught() {
    let mut leader = Victim::new(CHILD_TEST, None).unwrap();
    leader.settings.mistake = Some("WAL".to_owned());
    let cut = cut_after_each(&mut leader, &[&[WRITE][..]; 1_000]).await;
    let error = cut.unwrap_err().to_string();
    assert!(error.contains("is lost, but key"), "{error}");
}
