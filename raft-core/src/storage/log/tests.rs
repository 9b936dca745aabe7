use futures::{Stream, StreamExt, stream};
use openraft::entry::RaftEntry;
use openraft::storage::{
    EntryResponder, IOFlushed, RaftLogReader, RaftLogStorage, RaftLogStorageExt, RaftStateMachine,
};
use openraft::testing::log::{StoreBuilder, Suite};
use openraft::type_config::alias::SnapshotOf;
use rocksdb::{BottommostLevelCompaction, CompactOptions, DBCompressionType, Options, WriteBatch};

use super::*;
use crate::consensus::apply::{Applier, Machine};
use crate::node::tests::Register;
use crate::storage::durable_fs::files;
use crate::storage::flip_bits;
use crate::storage::snapshots::SnapshotStore;
use crate::types::{Proposal, SnapshotMeta};

/// Applies blank entries where openraft's test suite leaves gaps, because [`Applier`] refuses gaps.
struct GapFiller<M>(M);

impl<M: RaftStateMachine<TypeConfig>> RaftStateMachine<TypeConfig> for GapFiller<M> {
    type SnapshotData = M::SnapshotData;
    type SnapshotBuilder = M::SnapshotBuilder;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        self.0.applied_state().await
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin + Send,
    {
        while let Some(item) = entries.next().await {
            let LogId { leader_id, index } = item.as_ref().unwrap().0.log_id;
            let (last, _) = self.0.applied_state().await?;
            let missing = last.map_or(index, |last| last.index + 1)..index;
            let blank = |index| Ok((Entry::new_blank(LogId::new(leader_id, index)), None));
            let items: Vec<_> = missing.map(blank).chain([item]).collect();
            self.0.apply(stream::iter(items)).await?;
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> M::SnapshotBuilder {
        self.0.get_snapshot_builder().await
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        data: M::SnapshotData,
    ) -> io::Result<()> {
        self.0.install_snapshot(meta, data).await
    }

    async fn get_current_snapshot(
        &mut self,
    ) -> io::Result<Option<SnapshotOf<TypeConfig, M::SnapshotData>>> {
        self.0.get_current_snapshot().await
    }
}

struct Builder;

impl StoreBuilder<TypeConfig, LogStore, GapFiller<Applier>, tempfile::TempDir> for Builder {
    async fn build(
        &self,
    ) -> Result<(tempfile::TempDir, LogStore, GapFiller<Applier>), openraft::StorageError<TypeConfig>>
    {
        let folder = tempfile::tempdir().unwrap();
        let log = LogStore::open(&folder.path().join("log"), SyncPolicy::Always).unwrap();
        let snapshots = SnapshotStore::open(&folder.path().join("snapshots")).unwrap();
        let machine = Arc::new(RwLock::new(Register::default()));
        let (machine, position) = (Machine::InMemory(machine), Default::default());
        let applier = Applier::new(machine, position, Arc::default(), snapshots, log.clone());
        Ok((folder, log, GapFiller(applier)))
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn log_store_passes_the_tests_of_openraft() {
    Suite::test_all(Builder).await.unwrap();
}

fn log_id(term: u64, index: u64) -> LogId {
    LogId::new(term.into(), index)
}

fn entry(term: u64, index: u64) -> Entry {
    let proposal = Proposal {
        stamp: index,
        ..Proposal::default()
    };
    Entry::new(
        log_id(term, index),
        openraft::EntryPayload::Normal(proposal),
    )
}

async fn append(log: &mut LogStore, term: u64, indexes: std::ops::Range<u64>) {
    log.blocking_append(indexes.map(|index| entry(term, index)))
        .await
        .unwrap();
}

#[tokio::test]
async fn open_names_what_a_log_has_lost() {
    type Lose = fn(&Path);
    let losses: [(&str, Lose); 4] = [
        // The database is in an earlier state than the mark.
        (
            "log entries 40 to 49 are missing, although they were synced to disk",
            |log| delete_entries(log, 40..50),
        ),
        ("entry 20 is missing", |log| delete_entries(log, 20..21)),
        ("mark is missing", |log| {
            std::fs::remove_file(log.join("synced-mark")).unwrap();
        }),
        ("the database is missing", |log| {
            std::fs::remove_dir_all(log.join("rocksdb")).unwrap();
        }),
    ];
    for (expected, lose) in losses {
        let folder = stopped_log().await;
        lose(folder.path());
        let error = reopen_error(folder.path()).await;
        assert!(error.contains(expected), "{error}");
    }
}

fn delete_entries(log: &Path, indexes: std::ops::Range<u64>) {
    let mut batch = WriteBatch::default();
    batch.delete_range(keys::entry(indexes.start), keys::entry(indexes.end));
    change_database(log, batch);
}

#[tokio::test]
async fn dropped_log_releases_its_database() {
    let folder = tempfile::tempdir().unwrap();
    for index in 0..50 {
        let mut log = LogStore::open(folder.path(), SyncPolicy::Always).unwrap();
        append(&mut log, 1, index..index + 1).await;
        let database = Arc::downgrade(&log.shared.db);
        drop(log);
        assert_eq!(database.strong_count(), 0);
    }
}

/// Creates a closed log with 50 entries and a vote. Everything is durable, and the mark records this.
async fn stopped_log() -> tempfile::TempDir {
    let folder = tempfile::tempdir().unwrap();
    let mut log = LogStore::open(folder.path(), SyncPolicy::Always).unwrap();
    log.save_vote(&Vote::new_committed(1, 7.into()))
        .await
        .unwrap();
    for start in (0..50).step_by(5) {
        append(&mut log, 1, start..start + 5).await;
    }
    log.close().await.unwrap();
    folder
}

#[tokio::test]
async fn end_of_an_election_is_written_with_the_first_entries() {
    let (vote, won) = (Vote::new(2, 8.into()), Vote::new_committed(2, 8.into()));
    for (end, expected) in [(50, vote), (51, won)] {
        let folder = stopped_log().await;
        let mut log = LogStore::open(folder.path(), SyncPolicy::Always).unwrap();
        log.save_vote(&vote).await.unwrap();
        log.save_vote(&won).await.unwrap();
        if end > 50 {
            append(&mut log, 2, 50..end).await;
        }
        log.close().await.unwrap();
        drop(log);
        let log = LogStore::open(folder.path(), SyncPolicy::Always).unwrap();
        assert_eq!(log.vote(), Some(expected));
    }
}

#[tokio::test]
async fn open_uses_a_vote_that_only_the_mark_has() {
    let folder = stopped_log().await;
    let path = folder.path().join("synced-mark");
    let mut mark = super::synced_mark::Mark::open(&path).unwrap();
    let mut newer = mark.value;
    (newer.term, newer.voted_for) = (2, 8.into());
    mark.advance(newer).unwrap();
    let log = LogStore::open(folder.path(), SyncPolicy::Always).unwrap();
    assert_eq!(log.shared.state.read().vote, Some(Vote::new(2, 8.into())));
    drop(log);

    newer.voted_for = 0.into();
    mark.advance(newer).unwrap();
    let error = reopen_error(folder.path()).await;
    assert!(error.contains("a vote of term 2 was synced"), "{error}");
}

/// The only non-empty file of the database with this extension.
pub(super) fn database_file(folder: &Path, extension: &str) -> std::path::PathBuf {
    let mut found = files(&folder.join("rocksdb"), extension).unwrap();
    found.retain(|path| path.metadata().unwrap().len() > 0);
    assert_eq!(found.len(), 1, "{found:?}");
    found.remove(0)
}

#[tokio::test]
async fn open_drops_only_a_torn_unsynced_tail() {
    let folder = stopped_log().await;
    let wal = database_file(folder.path(), "log");
    let synced = std::fs::read(&wal).unwrap();
    // Append a part of the first record again. This looks like an append that a power cut has interrupted.
    for length in [1, 6, 7, 20] {
        let torn = [&synced[..], &synced[..length]].concat();
        std::fs::write(&wal, torn).unwrap();
        let examined = examine(folder.path(), &mut |_| Ok(()));
        assert!(examined.problems.is_empty(), "{:?}", examined.problems);
        assert_eq!(examined.contents.unwrap().last, Some(log_id(1, 49)));
    }
    let mut log = LogStore::open(folder.path(), SyncPolicy::Always).unwrap();
    let state = log.get_log_state().await.unwrap();
    assert_eq!(state.last_log_id, Some(log_id(1, 49)));
    append(&mut log, 1, 50..60).await;
    log.close().await.unwrap();
    drop(log);
    let examined = examine(folder.path(), &mut |_| Ok(()));
    assert_eq!(examined.contents.unwrap().last, Some(log_id(1, 59)));
    assert!(!examined.torn);
}

#[tokio::test]
async fn open_rejects_damaged_synced_records() {
    let folder = stopped_log().await;
    let wal = database_file(folder.path(), "log");
    let whole = std::fs::read(&wal).unwrap();
    let cuts = (0..whole.len()).step_by(37).map(|at| whole[..at].to_vec());
    let damaged = flip_bits(&whole, 297).map(|(_, bytes)| bytes).chain(cuts);
    for bytes in damaged {
        std::fs::write(&wal, &bytes).unwrap();
        let error = reopen_error(folder.path()).await;
        assert!(error.contains("synced"), "{error}");
        assert!(error.contains("Start::Join"), "{error}");
        assert!(std::fs::read(&wal).unwrap() == bytes, "evidence was lost");
    }
    std::fs::write(&wal, &whole).unwrap();
    LogStore::open(folder.path(), SyncPolicy::Always).unwrap();
}

#[tokio::test]
async fn open_rejects_damage_that_is_newer_than_the_mark() {
    let folder = stopped_log().await;
    // A new mark, as if nothing had been synced yet.
    super::synced_mark::Mark::create(&folder.path().join("synced-mark")).unwrap();
    let wal = database_file(folder.path(), "log");
    let mut bytes = std::fs::read(&wal).unwrap();
    bytes[20] ^= 1;
    std::fs::write(&wal, bytes).unwrap();
    let error = reopen_error(folder.path()).await;
    assert!(error.contains("a valid record follows"), "{error}");
}

#[tokio::test]
async fn read_never_serves_a_damaged_table() {
    let folder = stopped_log().await;
    // When RocksDB opens, it writes the records of the WAL into a table.
    let log = LogStore::open(folder.path(), SyncPolicy::Always).unwrap();
    log.close().await.unwrap();
    drop(log);
    let table = database_file(folder.path(), "sst");
    let whole = std::fs::read(&table).unwrap();
    let compression = b"NoCompression";
    assert!(whole.windows(compression.len()).any(|at| at == compression));
    let expected = examine(folder.path(), &mut |_| Ok(())).contents.unwrap();
    let mut refused = 0;
    for (at, bytes) in flip_bits(&whole, 25) {
        std::fs::write(&table, bytes).unwrap();
        let examined = examine(folder.path(), &mut |_| Ok(()));
        if examined.problems.is_empty() {
            // The flipped bit is in statistics or padding, which do not belong to the log.
            assert_eq!(examined.contents.as_ref(), Some(&expected), "byte {at}");
        } else {
            refused += 1;
        }
    }
    assert!(
        refused * 6 > whole.len(),
        "{refused} of {}",
        whole.len() / 3
    );
    for end in (0..whole.len()).step_by(37) {
        std::fs::write(&table, &whole[..end]).unwrap();
        let examined = examine(folder.path(), &mut |_| Ok(()));
        assert!(!examined.problems.is_empty(), "{end} of {}", whole.len());
    }
}

/// Until version 8.7, a scan in RocksDB skips a table whose first block is damaged, if that table follows another
/// table.
#[tokio::test]
async fn read_skips_no_entries_of_damaged_tables() {
    const ENTRIES: u64 = 10_000;
    let folder = tempfile::tempdir().unwrap();
    let mut log = LogStore::open(folder.path(), SyncPolicy::Always).unwrap();
    append(&mut log, 1, 0..ENTRIES).await;
    log.close().await.unwrap();
    drop(log);
    for table in &split_table(folder.path()) {
        let whole = std::fs::read(table).unwrap();
        for (at, bytes) in flip_bits(&whole, 4 * whole.len()) {
            let mut log = LogStore::open(folder.path(), SyncPolicy::Always).unwrap();
            std::fs::write(table, bytes).unwrap();
            let mut reader = log.get_log_reader().await;
            for start in [0, ENTRIES / 2, ENTRIES - 10] {
                match reader.try_get_log_entries(start..ENTRIES).await {
                    Ok(entries) => {
                        let indexes = entries.iter().map(RaftEntry::index);
                        assert!(indexes.eq(start..ENTRIES), "byte {at}");
                    }
                    Err(error) => assert_eq!(error.kind(), io::ErrorKind::InvalidData, "{error}"),
                }
            }
            log.close().await.unwrap();
            drop((log, reader));
            let error = reopen_error(folder.path()).await;
            assert!(error.contains("is corrupt"), "{error}");
            std::fs::write(table, &whole).unwrap();
        }
    }
}

/// Makes RocksDB split the log into several tables, as it does with a large log.
fn split_table(folder: &Path) -> Vec<std::path::PathBuf> {
    let database = folder.join("rocksdb");
    let mut options = Options::default();
    options.set_target_file_size_base(50_000);
    options.set_compression_type(DBCompressionType::None);
    options.set_block_based_table_factory(&table_files::options());
    let db = DB::open(&options, &database).unwrap();
    let mut all = CompactOptions::default();
    all.set_bottommost_level_compaction(BottommostLevelCompaction::Force);
    db.compact_range_opt(None::<&[u8]>, None::<&[u8]>, &all);
    drop(db);
    let tables = files(&database, "sst").unwrap();
    assert!(tables.len() > 2, "{tables:?}");
    tables
}

#[tokio::test]
async fn open_names_the_unknown_version_of_a_record() {
    let folder = stopped_log().await;
    let mut record = codec::encode(&entry(1, 49).to_format()).unwrap();
    record[0] = 9;
    let mut batch = WriteBatch::default();
    batch.put(keys::entry(49), record);
    change_database(folder.path(), batch);
    let error = reopen_error(folder.path()).await;
    assert!(error.contains("format version 9"), "{error}");
    assert!(!error.contains("corrupt"), "{error}");
    assert!(!error.contains("Start::Join"), "{error}");
}

#[tokio::test]
async fn read_finds_entries_older_than_the_tail() {
    let folder = tempfile::tempdir().unwrap();
    let mut log = LogStore::open(folder.path(), SyncPolicy::Always).unwrap();
    let command = bytes::Bytes::from(vec![7; 64 << 10]);
    for start in (0..600).step_by(50) {
        let entries = (start..start + 50).map(|index| {
            let proposal = Proposal {
                command: command.clone(),
                ..Proposal::default()
            };
            Entry::new(log_id(1, index), openraft::EntryPayload::Normal(proposal))
        });
        log.blocking_append(entries).await.unwrap();
    }
    let held_from = log.shared.state.read().tail.first().unwrap();
    assert!(
        held_from > 100,
        "the tail keeps to its budget, holds from {held_from}"
    );
    let mut reader = log.get_log_reader().await;
    let entries = reader.try_get_log_entries(0..600).await.unwrap();
    let indexes: Vec<u64> = entries.iter().map(RaftEntry::index).collect();
    assert_eq!(indexes, (0..600).collect::<Vec<_>>());
}

#[tokio::test]
async fn append_makes_entries_readable_before_they_are_synced() {
    let folder = tempfile::tempdir().unwrap();
    let mut log = LogStore::open(folder.path(), SyncPolicy::Always).unwrap();
    let mut reader = log.get_log_reader().await;
    for index in 0..100 {
        let appended = log.append([entry(1, index)], IOFlushed::noop());
        appended.await.unwrap();
        let read = reader.try_get_log_entries(index..=index).await.unwrap();
        assert_eq!(read.len(), 1, "entry {index}");
    }
}

fn change_database(folder: &Path, batch: WriteBatch) {
    let db = DB::open(&Options::default(), folder.join("rocksdb")).unwrap();
    db.write(batch).unwrap();
}

async fn reopen_error(folder: &Path) -> String {
    let opened = LogStore::open(folder, SyncPolicy::Always);
    let error = opened.err().expect("a damaged log must be refused");
    error.to_string()
}
