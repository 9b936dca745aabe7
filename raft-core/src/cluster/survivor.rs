//! Writes a backup from the data directory of a stopped node, for a cluster that has permanently lost its majority.
//!
//! The backup has everything that this node stored. It includes entries that this node does not know to be committed,
//! because a leader may have acknowledged them. Entries that only the lost nodes stored are missing.

use std::cell::Cell;
use std::io::{Read, Write};
use std::path::Path;
use std::sync::Arc;

use openraft::EntryPayload;
use parking_lot::RwLock;

use super::backup::{self, BackupInfo};
use crate::error::{corrupt_data, with_context};
use crate::failure::StartError;
use crate::inspection::{Inspection, LogPosition, inspect};
use crate::machine::{ErasedMachine, StateMachine, for_each_command};
use crate::types::Entry;

/// Writes a backup from the data directory of a stopped node, without changing the directory.
/// [`restore`](crate::restore) makes a new cluster from the backup. Use this function only if the cluster has
/// permanently lost its majority, because the backup lacks what only other nodes have stored. `machine` must be in its
/// initial state. `out` is flushed but not synced. Blocking.
///
/// # Errors
/// Fails like [`verify`](crate::verify). Also returns [`StartError::Storage`] if the directory is damaged, and
/// [`StartError::Configuration`] if its node has stored nothing yet.
pub fn back_up_directory<M: StateMachine>(
    directory: &Path,
    machine: M,
    out: impl Write,
    taken_unix_ms: u64,
) -> Result<(BackupInfo, Inspection), StartError> {
    let machine = Arc::new(RwLock::new(machine));
    let covered = Cell::new(None);
    let mut restore = |last: Option<LogPosition>, body: &mut dyn Read| {
        drop(machine.clone().restore(body)?());
        covered.set(last.map(|last| last.index));
        Ok(())
    };
    let mut apply = |entry: &Entry| match &entry.payload {
        EntryPayload::Normal(proposal) if Some(entry.log_id.index) > covered.get() => {
            for_each_command(entry.log_id, proposal, |entry, _, command| {
                Ok(machine.apply(entry, command).map(drop)?)
            })
        }
        _ => Ok(()),
    };
    let seen = inspect(directory, &mut restore, &mut apply)?;
    let info = backup_info(directory, &seen, taken_unix_ms)?;
    backup::write(out, &info, machine.freeze())?;
    Ok((info, seen))
}

/// Describes the backup of an inspected directory. Fails if the directory is damaged or empty.
pub(crate) fn backup_info(
    directory: &Path,
    seen: &Inspection,
    taken_unix_ms: u64,
) -> Result<BackupInfo, StartError> {
    if !seen.problems.is_empty() {
        let problems = corrupt_data(seen.problems.join("; "));
        let what = format!("data directory {}", directory.display());
        return Err(with_context(what, problems).into());
    }
    let (Some(cluster), Some(last)) = (seen.cluster, seen.last) else {
        return Err(StartError::Configuration(format!(
            "the node of the data directory {} has not stored anything yet",
            directory.display()
        )));
    };
    let members = seen.membership.iter().flat_map(|known| &known.members);
    Ok(BackupInfo {
        cluster,
        node: seen.node,
        term: last.term,
        index: last.index,
        members: members
            .map(|(node, member)| (*node, member.clone()))
            .collect(),
        taken_unix_ms,
    })
}

#[cfg(test)]
mod tests {
    use std::fs::File;

    use super::*;
    use crate::config::Config;
    use crate::node::tests::{Group, Register, deadline, retry_while_in_use};

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn back_up_directory_keeps_what_the_last_node_stored() {
        let with_snapshot: fn(&mut Config) = |config| {
            config.snapshot_after_entries = 5;
            config.keep_entries = 0;
        };
        for adjust in [with_snapshot, |_| {}] {
            let mut group = Group::start_with(adjust).await;
            for number in 0..20 {
                group.node(0).propose(&number, deadline()).await.unwrap();
            }
            let expected = group.node(0).read(|machine| machine.seen.clone());
            for node in 0..3 {
                group.stop(node).await;
            }
            let folder = tempfile::tempdir().unwrap();
            let path = folder.path().join("last.backup");
            let data = &group.places[0].config.data_directory;
            let written = retry_while_in_use(async || {
                let out = File::create(&path).unwrap();
                back_up_directory(data, Register::default(), out, 7)
            });
            let (info, _) = written.await.unwrap();
            assert_eq!(info.members.len(), 3);
            let (read, machine) = backup::read_backup(&path, &Register::default()).unwrap();
            assert_eq!(read, info);
            assert_eq!(machine.seen, expected);
        }
    }
}
