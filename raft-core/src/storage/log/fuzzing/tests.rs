use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::{Index, select};
use rocksdb::{DB, DBCompressionType, Options};
use test_support::properties::{config, damaged};

use super::super::tests::database_file;
use super::super::wal_damage::BLOCK_BYTES;
use super::*;

/// The files in which RocksDB has stored some values.
#[derive(Clone)]
struct Files {
    log: Vec<u8>,
    /// The offset in the log at which each record ends.
    ends: Vec<usize>,
    table: Vec<u8>,
}

impl std::fmt::Debug for Files {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(out, "records that end at {:?}", self.ends)
    }
}

fn write_files(value_sizes: &[usize]) -> Files {
    let folder = tempfile::tempdir().unwrap();
    let mut options = Options::default();
    options.create_if_missing(true);
    options.set_compression_type(DBCompressionType::None);
    options.set_block_based_table_factory(&table_files::options());
    let database = DB::open(&options, folder.path().join("rocksdb")).unwrap();
    let read = |extension| std::fs::read(database_file(folder.path(), extension)).unwrap();
    let mut ends = Vec::new();
    for (key, size) in value_sizes.iter().enumerate() {
        database.put(key.to_be_bytes(), vec![7; *size]).unwrap();
        ends.push(read("log").len());
    }
    let log = read("log");
    database.flush().unwrap();
    Files {
        log,
        ends,
        table: read("sst"),
    }
}

/// RocksDB syncs when it opens a database, so it writes a few files for each test, and not new ones for each case.
fn any_files() -> impl Strategy<Value = Files> {
    // After the first record of the second list, less than a header is left of the block.
    let sizes: [&[usize]; 3] = [
        &[0, 10, 30],
        &[BLOCK_BYTES - 35, 10, 10],
        &[10, 2 * BLOCK_BYTES, 300, 20],
    ];
    select(sizes.map(write_files).to_vec())
}

/// Generates tables with damage in their last bytes, where the properties, the index and the footer are.
fn any_damaged_table() -> impl Strategy<Value = Vec<u8>> {
    let changes = vec((1..150_usize, prop_oneof![any::<u8>(), Just(0xff)]), 1..6);
    (any_files(), changes).prop_map(|(Files { mut table, .. }, changes)| {
        let end = table.len();
        for (from_end, byte) in changes {
            table[end - from_end] = byte;
        }
        table
    })
}

proptest! {
    #![proptest_config(config(500))]

    #[test]
    fn check_table_finds_any_flipped_bit_of_the_index(files in any_files(), place: Index, bit in 0..8_u8) {
        let mut table = files.table;
        examine_table(&table)?;
        let index = index_block(&table).unwrap();
        table[index.start + place.index(index.len())] ^= 1_u8 << bit;
        prop_assert_eq!(examine_table(&table).unwrap_err().kind(), ErrorKind::InvalidData);
    }

    #[test]
    fn check_table_keeps_its_limits_on_damaged_tables(table in any_damaged_table()) {
        check_rocksdb_table(&table);
    }

    #[test]
    fn has_torn_record_takes_no_cut_for_damage(files in any_files(), place: Index, zeros in 0..100_usize) {
        let cut = [&files.log[..place.index(files.log.len())], &vec![0; zeros]].concat();
        has_torn_record(&cut)?;
        let whole = [&files.log[..*place.get(&files.ends)], &vec![0; zeros]].concat();
        prop_assert!(!has_torn_record(&whole)?);
    }

    #[test]
    fn has_torn_record_finds_damage_before_a_record(files in any_files(), record: Index, bit in 0..8_u8) {
        let Files { mut log, ends, .. } = files;
        let end = *record.get(&ends);
        log[end - 1] ^= 1_u8 << bit;
        let expected = if end == log.len() { Ok(true) } else { Err(ErrorKind::InvalidData) };
        prop_assert_eq!(has_torn_record(&log).map_err(|error| error.kind()), expected);
    }

    #[test]
    fn has_torn_record_keeps_its_limits_on_damaged_logs(log in damaged(any_files().prop_map(|files| files.log))) {
        check_rocksdb_log(&log);
    }
}

#[test]
fn repaired_checksums_are_those_of_rocksdb() {
    let Files { log, table, .. } = write_files(&[10, 2 * BLOCK_BYTES]);
    let (mut damaged_log, mut damaged_table) = (log.clone(), table.clone());
    damaged_log[BLOCK_BYTES] ^= 1;
    damaged_table[index_block(&table).unwrap().end] ^= 1;
    assert!(with_log_checksums(&damaged_log) == log);
    assert!(with_table_checksums(&damaged_table) == table);
}
