//! Reads the snapshots of random states, whole and damaged.

use std::io::{self, Read};

use lock_model::LockTable;
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::Index;
use test_support::properties::{config, damaged, split};

use crate::checked::encode;
use crate::fuzzing::check_lock_table;
use crate::workload::Workload;

fn any_snapshot() -> impl Strategy<Value = Vec<u8>> {
    (any::<u64>(), 0..80).prop_map(|(seed, entries)| {
        let (mut workload, mut table) = (Workload::new(seed), LockTable::new());
        for _ in 0..entries {
            let (entry, command) = workload.next(&table);
            table.apply(entry, &command.into());
        }
        encode(&table)
    })
}

proptest! {
    #![proptest_config(config(500))]

    #[test]
    fn read_returns_what_was_written_in_any_pieces(snapshot in any_snapshot(), places in vec(any::<Index>(), 0..20)) {
        let mut pieces = split(&snapshot, &places)
            .into_iter()
            .fold(Box::new(io::empty()) as Box<dyn Read>, |before, piece| Box::new(before.chain(piece)));
        prop_assert_eq!(&encode(&LockTable::read(&mut pieces)?), &snapshot);
    }

    #[test]
    fn read_keeps_its_limits_on_damaged_snapshots(snapshot in damaged(any_snapshot())) {
        check_lock_table(&snapshot);
    }
}
