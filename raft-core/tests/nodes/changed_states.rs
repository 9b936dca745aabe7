//! Upgrades to a build with another type of state, while the nodes compare their states.

use std::io::{self, Read};

use itertools::Itertools;
use raft_core::{
    DataFault, EntryContext, MachineError, MachineFailure, MembershipError, Node, NodeFailure,
    RaftNode, SnapshotWriter, StartError, StateHash, StateMachine,
};

use crate::support::*;

/// The state has only the sum.
const SUM: u8 = 0;
/// The state has a second field, which old commands leave alone.
const NEW_FIELD: u8 = 1;
/// A mistake: the second field counts old commands, which an old snapshot has not counted.
const COUNTS: u8 = 2;
/// Other builds with that mistake.
const STILL_COUNTS: u8 = 3;
const COUNTS_AND_PROMISES_TO_AGREE: u8 = 4;

/// The only command of version 2.
const NEW_COMMAND: u64 = 0;

#[derive(Default)]
struct Sum<const VERSION: u32, const STATE: u8> {
    sum: u64,
    count: u64,
}

type Old = Sum<1, SUM>;
type New = Sum<2, NEW_FIELD>;

impl<const VERSION: u32, const STATE: u8> StateMachine for Sum<VERSION, STATE> {
    type Command = u64;
    type Response = ();
    const COMMAND_VERSION: u32 = VERSION;
    const BUILDS_AGREE: bool = STATE == COUNTS_AND_PROMISES_TO_AGREE;

    fn apply(&mut self, _: EntryContext, number: u64) -> Result<(), MachineError> {
        self.sum += number;
        self.count += u64::from(STATE >= COUNTS);
        Ok(())
    }

    fn version_of(command: &u64) -> u32 {
        if *command == NEW_COMMAND { 2 } else { 1 }
    }

    fn freeze(&self) -> SnapshotWriter {
        let fields = [self.sum, self.count];
        let known = if STATE == SUM { 1 } else { 2 };
        Box::new(move |out| Ok(serde_json::to_writer(out, &fields[..known])?))
    }

    fn freeze_for_comparison(&self) -> Option<SnapshotWriter> {
        Some(self.freeze())
    }

    fn restore(&self, snapshot: &mut dyn Read) -> io::Result<Self> {
        let fields: Vec<u64> = serde_json::from_reader(snapshot)?;
        Ok(Self {
            sum: fields[0],
            count: fields.get(1).copied().unwrap_or(0),
        })
    }
}

/// Starts three nodes of the old build, with the sum 7.
async fn start_old(places: &[Place]) -> Vec<Node<Old>> {
    let nodes = start_all::<Old>(places).await;
    nodes[0].propose(&7, deadline()).await.unwrap();
    for node in &nodes {
        node.read_barrier(deadline()).await.unwrap();
    }
    nodes
}

/// The hashes that `node` gets. Repeats the comparison if an election comes between.
async fn compare(node: &RaftNode) -> Vec<StateHash> {
    in_time(async {
        loop {
            if let Ok(comparison) = node.compare_states(deadline()).await {
                return comparison.hashes.into_values().flatten().collect();
            }
            tokio::time::sleep(std::time::Duration::from_millis(10)).await;
        }
    })
    .await
}

/// Checks that `node` compares its state with so many nodes, itself included, and that all agree.
async fn assert_agrees(node: &RaftNode, nodes: usize) {
    in_time(async {
        loop {
            let hashes = compare(node).await;
            assert!(
                hashes.iter().all_equal() && hashes.len() <= nodes,
                "{hashes:?}"
            );
            // A node hashes only the newest comparison entry, and the leader may have appended another.
            if hashes.len() == nodes {
                break;
            }
        }
    })
    .await;
    assert_eq!(node.failure(), None);
}

/// Lets `asking` compare the states until `wrong` fails.
async fn compare_until_failure(asking: &RaftNode, wrong: &RaftNode) -> NodeFailure {
    tokio::select! {
        failure = in_time(wrong.wait_for_failure()) => failure,
        _ = async {
            compare(asking).await;
            std::future::pending::<()>().await;
        } => unreachable!(),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn states_are_compared_only_within_a_version() {
    let places = Place::three();
    let (mut old, mut new) = (start_old(&places).await, Vec::new());
    for place in &places {
        stop(old.remove(0)).await;
        new.push(place.start::<New>().await);
        for node in &new {
            assert_agrees(node, new.len()).await;
        }
        for node in &old {
            assert_agrees(node, old.len()).await;
        }
    }
    take_snapshot(&new[0]).await;
    stop(new.remove(0)).await;
    let gone_back = places[0].start::<Old>().await;
    assert_agrees(&gone_back, 1).await;
    assert_eq!(gone_back.read(|machine| machine.sum), 7);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_state_without_a_new_version_is_blamed_on_the_build() {
    let places = Place::three();
    let mut old = start_old(&places).await;
    stop(old.remove(2)).await;
    let failure = match places[2].try_start::<Sum<1, NEW_FIELD>>().await {
        Ok(wrong) => {
            let failure = compare_until_failure(&old[0], &wrong).await;
            stop(wrong).await;
            failure
        }
        Err(StartError::Failed(failure)) => failure,
        Err(error) => panic!("{error}"),
    };
    assert!(
        matches!(
            failure,
            NodeFailure::Machine(MachineFailure::BuildsDisagree(_))
        ),
        "{failure}"
    );
    assert_eq!(old[0].diverged_members(), []);
    // A supervisor's restart must not serve the state until the next regular comparison.
    old[0].read_barrier(deadline()).await.unwrap();
    assert!(places[2].try_start::<Sum<1, NEW_FIELD>>().await.is_err());

    let gone_back = places[2].start::<Old>().await;
    assert_agrees(&gone_back, 3).await;
    stop(gone_back).await;
    let corrected = places[2].start::<New>().await;
    assert_agrees(&corrected, 1).await;
}

/// Upgrades all nodes to a build that counts old commands. The last node has a snapshot, and so diverges.
async fn diverge<const STATE: u8>(places: &[Place]) -> String {
    let old = start_old(places).await;
    take_snapshot(&old[2]).await;
    stop_all(old).await;
    let nodes = start_all::<Sum<2, STATE>>(places).await;
    let failure = compare_until_failure(&nodes[0], &nodes[2]).await;
    assert!(matches!(failure, NodeFailure::Diverged(_)), "{failure}");
    stop_all(nodes).await;
    failure.to_string()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn states_that_differ_leave_the_way_back() {
    let places = Place::three();
    let old = start_old(&places).await;
    take_snapshot(&old[2]).await;
    stop_all(old).await;
    let nodes = start_all::<Sum<2, COUNTS>>(&places).await;
    nodes[0].read_barrier(deadline()).await.unwrap();
    let refused = nodes[0].finish_upgrade(deadline()).await.unwrap_err();
    // On a slow machine, a regular comparison or an election comes first, and the node has stopped already.
    let has_stopped =
        matches!(refused, MembershipError::OldBuild { node, .. } if node == nodes[2].id());
    assert!(
        refused == MembershipError::StatesDiffer || has_stopped,
        "{refused}"
    );
    let failure = in_time(nodes[2].wait_for_failure()).await;
    assert!(matches!(failure, NodeFailure::Diverged(_)), "{failure}");
    nodes[0]
        .propose(&NEW_COMMAND, deadline())
        .await
        .unwrap_err();
    stop_all(nodes).await;
    for node in &start_all::<Old>(&places).await {
        assert_agrees(node, 3).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn states_that_agree_let_a_new_command_pass() {
    let places = Place::three();
    stop_all(start_old(&places).await).await;
    let nodes = start_all::<New>(&places).await;
    let proposals = nodes
        .iter()
        .map(|node| node.propose(&NEW_COMMAND, deadline()));
    futures::future::try_join_all(proposals).await.unwrap();
}

#[track_caller]
fn assert_diverged<M: StateMachine>(started: Result<Node<M>, StartError>) {
    let error = started.err().unwrap();
    assert!(
        matches!(error.data_fault(), Some(DataFault::Diverged(_))),
        "{error}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_that_has_diverged_serves_only_with_a_corrected_build() {
    let places = Place::three();
    let why = diverge::<COUNTS>(&places).await;
    assert!(why.contains("Suspect the state machine first"), "{why}");
    assert_diverged(places[2].try_start::<Sum<2, COUNTS>>().await);
    let problems = places[2].problems::<Sum<2, COUNTS>>().await;
    assert!(problems.contains("has diverged"), "{problems}");

    let others = start_all::<Sum<2, STILL_COUNTS>>(&places[..2]).await;
    others[0].read_barrier(deadline()).await.unwrap();
    // Nobody can confirm the state of another version, so this clears nothing.
    stop(places[2].start::<Sum<3, COUNTS>>().await).await;
    assert_diverged(places[2].try_start::<Sum<2, STILL_COUNTS>>().await);
    stop_all(others).await;

    for node in &start_all::<New>(&places).await {
        assert_agrees(node, 3).await;
        assert_eq!(node.read(|machine| machine.sum), 7);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn builds_agree_keeps_a_node_that_has_diverged_from_all_builds() {
    let places = Place::three();
    let why = diverge::<COUNTS_AND_PROMISES_TO_AGREE>(&places).await;
    assert!(!why.contains("state machine"), "{why}");
    assert_diverged(places[2].try_start::<New>().await);
}
