use std::collections::BTreeMap;

use openraft::Membership;
use proptest::collection::vec;
use proptest::prelude::*;
use test_support::properties::{config, damaged};

use super::super::{BackupInfo, restore, write};
use super::*;
use crate::storage::snapshots::SnapshotStore;
use crate::types::{ClusterId, LogId, Member, NodeId, SnapshotMeta, StoredMembership};

fn any_info() -> impl Strategy<Value = BackupInfo> {
    let member = any::<(u64, String)>()
        .prop_map(|(node, name)| (NodeId(node), Member::new(name, "n1:7001")));
    (any::<(u128, u64, u64, u64)>(), vec(member, 1..4)).prop_map(
        |((cluster, term, index, taken_unix_ms), members)| BackupInfo {
            cluster: ClusterId(cluster),
            node: members[0].0,
            term,
            index,
            members,
            taken_unix_ms,
        },
    )
}

fn any_state() -> impl Strategy<Value = Vec<u8>> {
    vec(any::<u8>(), 0..50)
}

fn backup_of(info: &BackupInfo, state: &[u8]) -> Vec<u8> {
    let mut backup = Vec::new();
    write(&mut backup, info, |out| out.write_all(state)).unwrap();
    backup
}

fn any_backup() -> impl Strategy<Value = Vec<u8>> {
    (any_info(), any_state()).prop_map(|(info, state)| backup_of(&info, &state))
}

fn any_snapshot() -> impl Strategy<Value = Vec<u8>> {
    (any_info(), 1..4_u32, any_state()).prop_map(|(info, command_version, state)| {
        let last_log_id = Some(LogId::new(info.term.into(), info.index));
        let membership =
            Membership::new(vec![[info.node].into()], BTreeMap::from_iter(info.members)).unwrap();
        let meta = SnapshotMeta {
            last_log_id,
            last_membership: StoredMembership::new(last_log_id, membership),
        };
        let folder = tempfile::tempdir().unwrap();
        let snapshot = SnapshotStore::existing(folder.path())
            .build(&meta, command_version, |out| out.write_all(&state))
            .unwrap();
        std::fs::read(snapshot.file().unwrap().path).unwrap()
    })
}

proptest! {
    #![proptest_config(config(500))]

    #[test]
    fn read_backup_returns_what_was_written(info in any_info(), state in any_state()) {
        let backup = backup_of(&info, &state);
        prop_assert_eq!(&with_trailer(&backup), &backup);
        let (read_info, State(read_state)) = read_backup(file_with(&backup).path(), &State::default())?;
        prop_assert_eq!((read_info, read_state), (info, state));
    }

    #[test]
    fn read_backup_keeps_its_limits_on_damaged_files(file in damaged(prop_oneof![any_backup(), any_snapshot()])) {
        check_backup(&file);
    }
}

#[test]
fn restore_rejects_a_backup_with_the_highest_index() {
    let info = BackupInfo {
        cluster: ClusterId(1),
        node: NodeId(1),
        term: 1,
        index: u64::MAX,
        members: Vec::new(),
        taken_unix_ms: 0,
    };
    let (backup, folder) = (
        file_with(&backup_of(&info, b"")),
        tempfile::tempdir().unwrap(),
    );
    let error = restore(
        backup.path(),
        folder.path(),
        &State::default(),
        |_, _, _, _| Ok(()),
    )
    .unwrap_err();
    assert!(
        error.to_string().contains("its log index is too high"),
        "{error}"
    );
}
