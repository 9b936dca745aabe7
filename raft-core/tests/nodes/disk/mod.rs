//! State machines on disk, with the stores of the examples `sqlite` and `rocksdb`.

mod backups;
mod check;
#[path = "../../../examples/sqlite/commands.rs"]
mod commands;
mod copies;
mod imports;
mod machine;
mod power_cuts;
mod real_time;
mod redb_store;
mod replication;
mod restarts;
mod rocksdb_power_cuts;
#[path = "../../../examples/rocksdb/store.rs"]
mod rocksdb_store;
mod space;
#[path = "../../../examples/sqlite/store.rs"]
mod store;
mod unread_copies;
mod victim;
mod waiting;

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures::future::join_all;
use raft_core::disk::{self, DiskError, DiskNode};
use raft_core::{CommandId, RaftNode, SessionError, Start, StartError};

use self::commands::{Command, Outcome};
use self::machine::{Machine, Mistake, Switches};
use crate::support::*;

type TestNode<const VERSION: u32 = 1> = DiskNode<Machine<VERSION>>;

fn with_mistake(mistake: Mistake) -> Arc<Switches> {
    Arc::new(Switches {
        mistake,
        ..Switches::default()
    })
}

async fn try_start<const VERSION: u32>(
    place: &Place,
    switches: &Arc<Switches>,
) -> Result<TestNode<VERSION>, StartError> {
    retry_while_in_use(async || {
        let switches = switches.clone();
        let open = move |directory: &Path| Machine::open(directory, switches.clone());
        in_time(DiskNode::open(
            place.config.clone(),
            place.listen(),
            open,
            (),
        ))
        .await
    })
    .await
}

async fn start(place: &Place) -> TestNode {
    try_start(place, &Arc::default()).await.unwrap()
}

async fn start_three(switches: &Arc<Switches>) -> (Vec<Place>, Vec<TestNode>) {
    let places = Place::three();
    let starting = places.iter().map(|place| try_start(place, switches));
    let nodes = join_all(starting)
        .await
        .into_iter()
        .map(Result::unwrap)
        .collect();
    (places, nodes)
}

async fn stop<const VERSION: u32>(node: TestNode<VERSION>) {
    node.stop().await.unwrap();
}

/// Waits until the stopped node has closed its machine, and returns what is wrong with its directory.
async fn problems(place: &Place) -> String {
    let verify = async || disk::verify(&place.config.data_directory, open);
    retry_while_in_use(verify)
        .await
        .unwrap()
        .problems
        .join("; ")
}

async fn close(node: TestNode, place: &Place) {
    stop(node).await;
    assert_eq!(problems(place).await, "");
}

fn open(directory: &Path) -> Result<Machine, DiskError> {
    Machine::open(directory, Arc::default())
}

fn put(key: &str, value: &str) -> Command {
    let (key, value) = (key.to_owned(), value.to_owned());
    Command::Put { key, value }
}

fn append(text: &str) -> Command {
    let (key, text) = ("list".to_owned(), text.to_owned());
    Command::Append { key, text }
}

/// Retries while the outcome is unknown, as it is after a change of the leader.
async fn write_once(node: &TestNode, id: CommandId, command: impl Fn() -> Command) -> Outcome {
    in_time(async {
        loop {
            match node.propose_in_session(id, command(), deadline()).await {
                Err(SessionError::Propose(_)) => tokio::task::yield_now().await,
                result => return result.unwrap().response,
            }
        }
    })
    .await
}

/// Appends in a new session. Returns the id for a retry.
async fn add(node: &TestNode, text: &str) -> CommandId {
    let session = node.open_session(deadline()).await.unwrap();
    let id = CommandId {
        session,
        sequence: 1,
    };
    assert_eq!(write_once(node, id, || append(text)).await, Outcome::Done);
    id
}

async fn list<const VERSION: u32>(node: &TestNode<VERSION>) -> String {
    node.read_barrier(deadline()).await.unwrap();
    let value = node.read(deadline(), |machine| machine.store.value("list"));
    value.await.unwrap().unwrap().unwrap_or_default()
}

/// Purges everything that was committed from the node's log.
async fn purge(node: &RaftNode) {
    let committed = take_snapshot(node).await;
    wait_for("the purge", || {
        node.status().progress.purged_index >= committed
    })
    .await;
}

/// A node that does not vote, so that its failures cause no elections.
fn learner_of(leader: &Place) -> Place {
    let mut place = Place::new("learner", Start::Join(vec![leader.address()]));
    place.config.stay_learner = true;
    place
}
