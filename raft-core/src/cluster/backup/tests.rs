use std::fs;

use tokio::net::TcpListener;

use super::*;
use crate::config::{Config, Start, SyncPolicy};
use crate::node::Node;
use crate::node::tests::{Group, deadline, retry_while_in_use};
use crate::simulation::register::Register;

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
    let group = Group::start_with(1, |config| config.sync = SyncPolicy::Never).await;
    let node = group.node(0);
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
    let mut group = Group::start(1).await;
    for command in 0..20 {
        group.node(0).propose(&command, deadline()).await.unwrap();
    }
    let folder = tempfile::tempdir().unwrap();
    let [backup, directory] = ["backup", "new"].map(|name| folder.path().join(name));
    let file = File::create(&backup).unwrap();
    let info = group
        .node(0)
        .backup(file, 1_700_000_000_000, deadline())
        .await
        .unwrap();
    group.stop(0).await;

    fs::create_dir_all(directory.join("restore.partial")).unwrap();
    fs::write(directory.join("restore.partial/0.partial"), "half a st").unwrap();
    let made = restore_backup(&backup, &directory).unwrap();
    assert_eq!(made.backup, info);
    assert_ne!(made.cluster, info.cluster);
    let start = async || {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let member = Member::new("alone", listener.local_addr().unwrap().to_string());
        let config = Config::new(&directory, member, Start::Existing);
        Node::start(config, listener, Register::default(), ()).await
    };
    let new = retry_while_in_use(start).await.unwrap();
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
