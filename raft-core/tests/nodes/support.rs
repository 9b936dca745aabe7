//! What only these tests do with nodes, and a state machine whose builds differ.

use std::io::{self, Read};
use std::marker::PhantomData;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{join_all, select_all};
use raft_core::{
    EntryContext, Leadership, MachineError, Node, RaftNode, SnapshotWriter, StateMachine, verify,
};
use serde::Serialize;
use serde::de::DeserializeOwned;

pub use crate::place::*;

impl Place {
    /// What `verify` says about the folder of a node that was stopped.
    pub async fn problems<M: StateMachine + Default>(&self) -> String {
        let inspect = async || verify(&self.config.data_directory, &M::default());
        let seen = retry_while_in_use(inspect).await.unwrap();
        seen.problems.join("; ")
    }

    /// Starts a node that must fail, at its start or soon after, and returns the reason.
    pub async fn failure<M: StateMachine + Default>(&self) -> String {
        match self.try_start::<M>().await {
            Ok(node) => {
                let reason = in_time(node.wait_for_failure()).await.to_string();
                stop(node).await;
                reason
            }
            Err(error) => error.to_string(),
        }
    }
}

pub async fn start_all<M: StateMachine + Default>(places: &[Place]) -> Vec<Node<M>> {
    join_all(places.iter().map(Place::start)).await
}

pub async fn next_leader<M: StateMachine>(nodes: &[Node<M>]) -> (usize, Leadership) {
    let waiting = nodes.iter().map(|node| node.wait_for_leadership().boxed());
    let (leadership, number, _) = in_time(select_all(waiting)).await;
    (number, leadership)
}

pub async fn stop_all<M: StateMachine>(nodes: Vec<Node<M>>) {
    join_all(nodes.into_iter().map(stop)).await;
}

/// Takes a snapshot of everything that was committed. The node's next start does not apply these entries again.
/// Returns an index that the snapshot covers.
pub async fn take_snapshot(node: &RaftNode) -> Option<u64> {
    node.read_barrier(deadline()).await.unwrap();
    // The status lags behind the barrier, so a new node may show no commit yet.
    let read_committed = || node.status().progress.committed_index;
    wait_for("a commit", || read_committed().is_some()).await;
    let committed = read_committed();
    in_time(async {
        while node.status().progress.snapshot_index < committed {
            node.trigger_snapshot().await.unwrap();
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    })
    .await;
    committed
}

/// One build of a service that keeps a list of numbers.
pub trait Build: Send + Sync + 'static {
    type Command: Serialize + DeserializeOwned + Send;
    const COMMAND_VERSION: u32 = 1;
    const IGNORES_TRAILING_BYTES: bool = false;

    fn number(command: Self::Command) -> Result<u64, MachineError>;

    fn version_of(_: &Self::Command) -> u32 {
        1
    }

    fn is_skipped(_: EntryContext) -> bool {
        false
    }

    fn before_freeze() {}

    fn after_election() -> Option<Self::Command> {
        None
    }
}

pub struct List<B>(pub Vec<u64>, PhantomData<B>);

impl<B> Default for List<B> {
    fn default() -> Self {
        Self(Vec::new(), PhantomData)
    }
}

impl<B: Build> StateMachine for List<B> {
    type Command = B::Command;
    type Response = usize;
    const COMMAND_VERSION: u32 = B::COMMAND_VERSION;

    fn apply(&mut self, _: EntryContext, command: B::Command) -> Result<usize, MachineError> {
        self.0.push(B::number(command)?);
        Ok(self.0.len())
    }

    fn version_of(command: &B::Command) -> u32 {
        B::version_of(command)
    }

    fn is_skipped(&self, entry: EntryContext) -> bool {
        B::is_skipped(entry)
    }

    fn ignores_trailing_bytes(&self, _: EntryContext) -> bool {
        B::IGNORES_TRAILING_BYTES
    }

    fn after_election(&self) -> Option<B::Command> {
        B::after_election()
    }

    fn freeze(&self) -> SnapshotWriter {
        B::before_freeze();
        let numbers = self.0.clone();
        Box::new(move |out| Ok(serde_json::to_writer(out, &numbers)?))
    }

    fn restore(&self, snapshot: &mut dyn Read) -> io::Result<Self> {
        Ok(Self(serde_json::from_reader(snapshot)?, PhantomData))
    }
}

pub async fn numbers<B: Build>(node: &Node<List<B>>) -> Vec<u64> {
    node.read_barrier(deadline()).await.unwrap();
    node.read(|list| list.0.clone())
}

pub struct Plain;

impl Build for Plain {
    type Command = u64;

    fn number(number: u64) -> Result<u64, MachineError> {
        Ok(number)
    }
}
