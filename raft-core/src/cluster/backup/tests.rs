use std::fs;

use super::*;
use crate::config::{Start, SyncPolicy};
use crate::node::tests::{Place, Register, deadline, stop};

const FIRST: u64 = 4242;

fn restore_backup(backup: &Path, directory: &Path) -> Result<Restored, StartError> {
    let machine = Register::default();
    restore(backup, directory, &machine, |state, entry, _, _| {
        let applied = state.apply(entry, FIRST);
        applied.map(drop).map_err(|error| error.to_string())
    })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn backup_under_load_contains_all_acknowledged_commands() {
    let folder = tempfile::tempdir().unwrap();
    let mut place = Place::new("n0", Start::Alone);
    place.config.sync = SyncPolicy::Never;
    let node = place.start::<Register>().await;
    let load = async {
        for command in 0..2000_u64 {
            node.propose(&command, deadline()).await.unwrap();
        }
    };
    let back_up = async {
        let mut backups = Vec::new();
        for number in 0..10 {
            let acknowledged = node.read(|machine| machine.seen.len());
            let path = folder.path().join(format!("backup-{number}"));
            let info = node.backup(File::create(&path).unwrap(), 7, deadline());
            backups.push((path, acknowledged, info.await.unwrap()));
        }
        backups
    };
    let ((), backups) = tokio::join!(load, back_up);
    let all = node.read(|machine| machine.seen.clone());
    for (path, acknowledged, info) in backups {
        let (found, state) = read_backup(&path, &Register::default()).unwrap();
        assert_eq!(found, info);
        assert!(state.seen.len() >= acknowledged);
        assert_eq!(state.seen, all[..state.seen.len()]);
        // The index in the header is that of the last command in the state.
        if let Some(((index, _), ..)) = state.seen.last() {
            assert_eq!(*index, info.index);
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restore_can_be_repeated_after_an_interruption() {
    let place = Place::new("n0", Start::Alone);
    let node = place.start::<Register>().await;
    for command in 0..20 {
        node.propose(&command, deadline()).await.unwrap();
    }
    let new_place = Place::new("alone", Start::Existing);
    let directory = new_place.config.data_directory.clone();
    let backup = directory.with_file_name("backup");
    let file = File::create(&backup).unwrap();
    let info = node
        .backup(file, 1_700_000_000_000, deadline())
        .await
        .unwrap();
    stop(node).await;

    fs::create_dir_all(directory.join("restore.partial")).unwrap();
    fs::write(directory.join("restore.partial/0.partial"), "half a st").unwrap();
    let made = restore_backup(&backup, &directory).unwrap();
    assert_eq!(made.backup, info);
    assert_ne!(made.cluster, info.cluster);
    let new = new_place.start::<Register>().await;
    assert_eq!(new.cluster_id(), made.cluster);
    assert_ne!(new.id(), info.node);
    new.read_barrier(deadline()).await.unwrap();
    let expected: Vec<u64> = (0..20).chain([FIRST]).collect();
    assert_eq!(new.read(Register::commands), expected);
    // The node has written its own name into the membership.
    assert_eq!(new.membership().members[&new.id()].name, "alone");
    new.stop().await.unwrap();
    let error = restore_backup(&backup, &directory).unwrap_err().to_string();
    assert!(error.contains("data directory already"), "{error}");
}

#[test]
fn backup_may_contain_the_signature_of_an_archive() {
    let info = BackupInfo {
        cluster: ClusterId(1),
        node: NodeId(1),
        term: 1,
        index: 1,
        members: Vec::new(),
        taken_unix_ms: 1,
    };
    // One of the shifts puts the signature where tar has it.
    for shift in 0..5 {
        let file = tempfile::NamedTempFile::new().unwrap();
        let state = " ".repeat(shift) + &"ustar".repeat(100);
        write(&file, &info, |out| out.write_all(state.as_bytes())).unwrap();
        assert_eq!(open(file.path()).unwrap().0, info);
    }
}
