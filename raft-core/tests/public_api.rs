//! Checks that the public API of this crate names no type of openraft or RocksDB, so that either can be replaced.

/// The list of public items, with their types as the compiler resolves them. `scripts/interfaces` keeps it complete.
const PUBLIC: &str = include_str!("../../tests/interfaces/rust.txt");

#[test]
fn public_api_names_no_type_of_openraft_or_rocksdb() {
    let is_ours = |line: &&str| line.contains("raft_core::");
    let ours: Vec<&str> = PUBLIC.lines().filter(is_ours).collect();
    assert!(ours.len() > 100, "only {} public items", ours.len());
    let shows = |line: &&str| line.contains("openraft") || line.contains("rocksdb");
    let shown: Vec<&str> = ours.into_iter().filter(shows).collect();
    assert!(shown.is_empty(), "{shown:#?}");
}
