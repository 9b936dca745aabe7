//! What operators and their tools do with data directories: snapshots of disks, backups and restores.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Command};
use lock_service::simulated::{Soundness, back_up, restore, verify};
use raft_core::testbed::clock::note;
use test_support::new_secret;

use super::Cluster;
use crate::clones::{ClonedMachine, copy_folder};

/// The files of a node at one moment.
pub struct DiskSnapshot {
    node: usize,
    folder: PathBuf,
}

/// Reads the arguments of a command of `palisaded`.
fn parse<A: Args>(line: &str) -> A {
    note(format_args!("script: {line}"));
    let matches = A::augment_args(Command::default()).get_matches_from(line.split_whitespace());
    A::from_arg_matches(&matches).unwrap()
}

impl Cluster {
    fn data_dir(&self, node: usize) -> PathBuf {
        self.world.node(node).settings.data_dir.clone().unwrap()
    }

    /// Deletes the data of a node that is down.
    pub fn wipe(&self, node: usize) {
        assert!(!self.running().contains(&node), "n{node} still runs");
        self.delete_data(node);
    }

    /// Deletes the data of a node, which may be running.
    pub fn delete_data(&self, node: usize) {
        fs::remove_dir_all(self.data_dir(node)).unwrap();
    }

    /// Like [`Self::wipe`], and deletes what the node has recorded beside its data directory, as on a new machine.
    pub fn wipe_machine(&self, node: usize) {
        self.wipe(node);
        fs::remove_dir_all(self.data_dir(node).with_extension("cluster")).unwrap();
    }

    /// The node may be running.
    pub fn snapshot_disk(&self, node: usize) -> DiskSnapshot {
        let folder = PathBuf::from(new_secret());
        copy_folder(&self.data_dir(node), &folder);
        DiskSnapshot { node, folder }
    }

    /// Copies the node's data and settings to the machine [`CLONE`](crate::clones::CLONE), which does not run yet.
    pub fn clone_machine(&self, node: usize) -> ClonedMachine {
        ClonedMachine::of(self.world.clone(), node)
    }

    /// See [`ClonedMachine::left_behind_by`].
    pub async fn move_by_copying(&self, node: usize) -> ClonedMachine {
        ClonedMachine::left_behind_by(self.world.clone(), node).await
    }

    /// See [`ClonedMachine::returning_after_move`].
    pub async fn move_during_outage(&self, node: usize, connect_delay: Duration) -> ClonedMachine {
        ClonedMachine::returning_after_move(self.world.clone(), node, connect_delay).await
    }

    /// The snapshot's node must be down.
    pub fn roll_back(&self, snapshot: &DiskSnapshot) {
        note(format_args!("script: disk of n{} goes back", snapshot.node));
        self.wipe(snapshot.node);
        copy_folder(&snapshot.folder, &self.data_dir(snapshot.node));
    }

    /// Runs `palisaded backup` on a snapshot of the node's disk, and returns the name of the backup.
    pub fn back_up(&self, node: usize) -> String {
        let (data, backup) = (self.snapshot_disk(node).folder, new_secret());
        let line = format!("backup --data-dir {} {backup}", data.display());
        back_up(&parse(&line), &mut Vec::new()).unwrap();
        backup
    }

    /// Runs `palisaded restore` for a node without data. The administrator keeps its access token.
    pub fn restore(&self, backup: &str, node: usize) {
        let data = self.data_dir(node);
        let data = data.display();
        let line = format!("restore --backup {backup} --data-dir {data} --keep-tokens admin");
        restore(&parse(&line)).unwrap();
    }

    /// Runs `palisaded verify` for a node that is down. Returns the soundness, and the report as JSON.
    pub fn verify(&self, node: usize) -> (Soundness, String) {
        let line = format!("verify --json --data-dir {}", self.data_dir(node).display());
        let mut report = Vec::new();
        let soundness = verify(&parse(&line), &mut report).unwrap();
        (soundness, String::from_utf8(report).unwrap())
    }
}
