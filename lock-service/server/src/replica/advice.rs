//! Tells operators what `raft-core` reports, in the terms of this program: its options, its handbook, and locks.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use raft_core::simulated_host::spawn_blocking;
use raft_core::{
    Config, DataFault, MachineFailure, Member, Node, NodeFailure, SecondCluster, Start, StartError,
    StateMachine,
};
use tokio::time::sleep;

use crate::replica::machine::LockMachine;
use crate::settings::config::PROTECT_PEERS;

const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// An empty node that finds its cluster has joined it after this time.
const JOIN_TIME: Duration = Duration::from_secs(2);

const HOW_TO_COME_BACK: &str = "A removed node cannot return, and its data directory cannot be used again. To add this \
    machine to the cluster again, start it with --join and an empty data directory";
pub const AFTER_DIVERGENCE: &str = "See \"Disk snapshots\" in the handbook";
pub const AGAINST_NEW_CLUSTER: &str =
    "A new cluster in place of an old one would grant locks that are still held";

/// Says why a node cannot start, or why its data cannot be read, and what to do.
pub fn explain_error(error: &StartError) -> String {
    match error {
        StartError::EmptyDirectory => "the data directory is empty. If this node had data, mount its disk or restore \
            a backup. For a new node, give --initial-peers, the same list on every node, to bootstrap a cluster, or \
            --join to join a running one. If this node has lost its disk and others still run, remove it with \
            `palisade members remove`, and give it --join. Do not run `palisaded init` then, because that makes a \
            second cluster"
            .to_owned(),
        StartError::DataMissing { cluster, record, .. } => format!(
            "this would bootstrap a second cluster, which grants locks that are still held: the data directory is empty, \
             but this node was a member of cluster {cluster}. If its volume is not mounted, mount it. If its data is \
             lost, restore a backup. To start a new cluster anyway, stop all lock holders and delete the directory {}",
            record.display()
        ),
        StartError::OwnAddressNotListed { address, peers } => format!(
            "this node advertises the peer address {address}, which is not among the initial peers ({}); list it, or \
             set --advertise-peer to the listed address",
            peers.join(",")
        ),
        StartError::OneInitialPeer => {
            "a list of one initial peer would make a cluster of one; use `palisaded init` for that".to_owned()
        }
        StartError::PeerAddressDiffers => "the initial peers do not advertise the addresses they are listed under; give \
            each its listed address with --advertise-peer"
            .to_owned(),
        StartError::DuplicateNode { node, address } => format!(
            "node {node} already runs at {address}: this data directory is a copy of another node's, or that process \
             was not stopped. A node must not vote twice. Stop that process to move the node, and delete the file \
             `cloned` here if it exists; for another node, give an empty directory and --join"
        ),
        StartError::SecondCluster(found) => explain_second_cluster(found),
        // The unit's `pause-before-restart` looks for these words.
        StartError::Removed { node } => {
            format!("this node ({node}) was removed from its cluster. {HOW_TO_COME_BACK}")
        }
        StartError::Failed(failure) => format!("raft cannot start: {}", explain_failure(failure)),
        _ => match error.data_fault() {
            Some(DataFault::Damaged(what)) => format!(
                "{what}. This node must not vote with it, so it will not start. To rebuild the node from its peers: keep \
                 the directory for analysis, remove the node from the cluster, and start it with --join and an empty \
                 data directory; it comes back as a new node. If the peers cannot serve either, see `A damaged node` in \
                 docs/operating/problems.md first"
            ),
            Some(DataFault::Diverged(_)) => format!("{error}. {AFTER_DIVERGENCE}"),
            _ => error.to_string(),
        },
    }
}

/// Says why a running node stops, and what to do.
pub fn explain_failure(failure: &NodeFailure) -> String {
    match failure {
        NodeFailure::Removed { cluster, version } => {
            format!(
                "it was removed from cluster {cluster} (membership {version}). {HOW_TO_COME_BACK}"
            )
        }
        NodeFailure::SecondCluster(found) => explain_second_cluster(found),
        NodeFailure::Diverged(_) => format!("{failure}. {AFTER_DIVERGENCE}"),
        NodeFailure::Machine(MachineFailure::Panicked { entry, message }) => format!(
            "the lock table panicked at entry {}: {message}. This is a bug in Palisade; keep the data directory",
            entry.index
        ),
        NodeFailure::Machine(MachineFailure::Restore(why)) => format!(
            "this build cannot read a snapshot whose checksum is valid: {why}. Keep the data directory, and run the \
             build that wrote the snapshot, or a newer one"
        ),
        _ => failure.to_string(),
    }
}

fn explain_second_cluster(found: &SecondCluster) -> String {
    format!(
        "{found}. Both clusters would grant the same locks. `palisaded init` bootstraps a node alone"
    )
}

/// Whether this data directory is marked as contradicting its cluster. Blocking.
pub fn has_diverged(data_dir: &Path) -> bool {
    let checked = Config::new(data_dir, Member::default(), Start::Existing).check();
    checked.is_err_and(|error| matches!(error.data_fault(), Some(DataFault::Diverged(_))))
}

/// Runs `start`. If the node waits because it may not begin a cluster, logs why that matters for locks.
pub async fn warn_of_new_cluster<T>(config: &Config, start: impl Future<Output = T>) -> T {
    // Check first, because a node that starts takes its data directory. `start` reports the errors.
    let config = config.clone();
    let checked = spawn_blocking(move || config.check()).await;
    let is_refused = matches!(checked, Ok(Ok(Some(_))));
    tokio::pin!(start);
    tokio::select! {
        started = &mut start => return started,
        () = sleep(JOIN_TIME), if is_refused => {
            tracing::warn!("this node has no data, and waits for its cluster. {AGAINST_NEW_CLUSTER}");
        }
    }
    start.await
}

/// Logs advice on the problems that a running node notices. Runs for the life of the node.
pub async fn log_advice(node: Arc<Node<LockMachine>>) {
    let (mut was_slow, mut diverged_before) = (false, BTreeSet::new());
    let mut has_warned_of_peers = false;
    loop {
        sleep(CHECK_INTERVAL).await;
        if !has_warned_of_peers
            && node.read(StateMachine::rejects_new_members).is_some()
            && node.membership().members.len() > 1
        {
            has_warned_of_peers = true;
            tracing::warn!(
                "the cluster has access tokens, but no TLS between peers. It admits no new member, but a process on \
                 this machine could impersonate one. {PROTECT_PEERS}"
            );
        }
        let needed_ms = node.view().needed_election_timeout_ms();
        if let (false, Some(needed_ms)) = (was_slow, needed_ms) {
            tracing::warn!(
                "a majority is so slow that elections and requests can fail. Increase election_timeout_ms to \
                 {needed_ms} on all nodes"
            );
        }
        was_slow = needed_ms.is_some();
        let diverged: BTreeSet<_> = node.diverged_members().into_iter().collect();
        for peer in diverged.difference(&diverged_before) {
            tracing::error!(
                %peer,
                "a lock may have been granted twice, because this member's data has diverged from the cluster's. \
                 {AFTER_DIVERGENCE}"
            );
        }
        diverged_before = diverged;
    }
}

#[cfg(test)]
mod tests {
    use std::io;

    use raft_core::{ClusterId, MembershipVersion, NodeId};

    use super::*;

    #[test]
    fn explain_error_speaks_of_options_and_not_of_rust() {
        let (node, address) = (NodeId(1), "a:1".to_owned());
        let storage = |fault: DataFault| StartError::Storage(io::Error::other(fault));
        let not_listed = StartError::OwnAddressNotListed {
            address: address.clone(),
            peers: Vec::new(),
        };
        let removed = NodeFailure::Removed {
            cluster: ClusterId(1),
            version: MembershipVersion { term: 1, index: 1 },
        };
        for (error, advice) in [
            (StartError::EmptyDirectory, "--initial-peers"),
            (not_listed, "--advertise-peer"),
            (StartError::OneInitialPeer, "palisaded init"),
            (StartError::PeerAddressDiffers, "--advertise-peer"),
            (StartError::DuplicateNode { node, address }, "--join"),
            (StartError::Removed { node }, "--join"),
            (StartError::Failed(removed), "--join"),
            (
                StartError::Failed(NodeFailure::Diverged(String::new())),
                "Disk snapshots",
            ),
            (
                StartError::Failed(NodeFailure::Machine(MachineFailure::Restore(String::new()))),
                "or a newer one",
            ),
            (storage(DataFault::Damaged(String::new())), "--join"),
            (
                storage(DataFault::Diverged(String::new())),
                "Disk snapshots",
            ),
        ] {
            let text = explain_error(&error);
            assert!(text.contains(advice) && !text.contains("::"), "{text}");
        }
    }
}
