//! Commands that cannot be read back, or that the state machine cannot apply.

use std::sync::OnceLock;

use futures::FutureExt;
use futures::future::select_all;
use raft_core::{
    EntryContext, MachineError, MachineFailure, NodeFailure, ProposeError, Sessions, Start, verify,
};
use serde_json::{Value, json};

use crate::support::*;

struct WithJson;

impl Build for WithJson {
    type Command = (u64, Option<Value>);

    fn number((number, _): Self::Command) -> Result<u64, MachineError> {
        Ok(number)
    }
}

struct Superstitious;

impl Build for Superstitious {
    type Command = u64;

    fn number(number: u64) -> Result<u64, MachineError> {
        assert!(number != 13, "{number} is unlucky");
        match number {
            4 => Err(MachineError("four".to_owned())),
            _ => Ok(number),
        }
    }

    fn before_freeze() {
        panic!("too cold");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn propose_refuses_a_command_that_cannot_be_read_back() {
    let places = Place::three();
    let nodes = start_all::<List<WithJson>>(&places).await;
    for node in &nodes {
        let refused = node.propose(&(1, Some(json!({"a": 1}))), deadline()).await;
        let Err(ProposeError::Unreadable(cause)) = refused else {
            panic!("{refused:?}");
        };
        assert!(cause.contains("serde_json::Value"), "{cause}");
    }
    nodes[0].propose(&(2, None), deadline()).await.unwrap();
    for node in &nodes {
        assert_eq!(numbers(node).await, [2]);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failed_explains_a_panic_and_a_new_build_continues() {
    let places = Place::three();
    let nodes = start_all::<List<Superstitious>>(&places).await;
    let before = nodes[0].propose(&12, deadline()).await.unwrap().index;
    let failures = select_all(
        nodes
            .iter()
            .map(|node| node.wait_for_failure().map(|why| why.to_string()).boxed()),
    );
    // A follower may never learn that the command was committed, because its leader stops.
    let (reason, number, _) = tokio::select! {
        failed = in_time(failures) => failed,
        () = async {
            let proposed = nodes[0].propose(&13, deadline()).await;
            assert_eq!(proposed, Err(ProposeError::Unknown));
            std::future::pending().await
        } => unreachable!(),
    };
    let failure = nodes[number].failure();
    let Some(NodeFailure::Machine(MachineFailure::Panicked { entry, message })) = failure else {
        panic!("{reason}");
    };
    assert_eq!(message, "13 is unlucky");
    assert!(entry.index > before);
    let explanation = format!("index {}, ordinal 0: 13 is unlucky", entry.index);
    assert!(reason.contains(&explanation), "{reason}");
    assert!(
        nodes[number]
            .wait_applied(before, deadline())
            .await
            .is_err()
    );
    stop_all(nodes).await;

    let nodes = start_all::<List<Plain>>(&places).await;
    nodes[1].propose(&14, deadline()).await.unwrap();
    for node in &nodes {
        assert_eq!(numbers(node).await, [12, 13, 14]);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn start_explains_the_same_failure_again() {
    for (number, message) in [(13, "13 is unlucky"), (4, "failed: four (at index")] {
        let place = Place::new("n0", Start::Alone);
        let node = place.start::<List<Superstitious>>().await;
        node.propose(&number, deadline()).await.unwrap_err();
        let first = in_time(node.wait_for_failure()).await.to_string();
        assert!(first.contains(message), "{first}");
        stop(node).await;
        let again = place.failure::<List<Superstitious>>().await;
        assert!(again.ends_with(&first), "{again}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn is_skipped_gets_past_a_command_that_nobody_can_read() {
    static SKIPPED: OnceLock<(u64, u32)> = OnceLock::new();
    /// Reads only the numbers 0 and 1.
    struct Picky;
    impl Build for Picky {
        type Command = bool;

        fn number(bit: bool) -> Result<u64, MachineError> {
            Ok(bit.into())
        }

        fn is_skipped(entry: EntryContext) -> bool {
            SKIPPED.get() == Some(&(entry.index, entry.ordinal))
        }
    }
    let place = Place::new("n0", Start::Alone);
    let node = place.start::<List<Plain>>().await;
    node.propose(&1, deadline()).await.unwrap();
    let index = node.propose(&7, deadline()).await.unwrap().index;
    node.propose(&0, deadline()).await.unwrap();
    stop(node).await;

    let reason = place.failure::<List<Picky>>().await;
    assert!(reason.contains(&format!("entry {index} ")), "{reason}");
    SKIPPED.set((index, 0)).unwrap();
    let node = place.start::<List<Picky>>().await;
    assert_eq!(numbers(&node).await, [1, 0]);
    stop(node).await;
    let verified = verify(&place.config.data_directory, &List::<Picky>::default());
    assert_eq!(verified.unwrap().problems, [""; 0]);
}

/// [`Plain`] with a field appended to its command.
struct Multiplying;

impl Build for Multiplying {
    type Command = (u64, u64);

    fn number((number, times): Self::Command) -> Result<u64, MachineError> {
        Ok(number * times)
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn old_build_stops_at_an_appended_field_and_continues_after_its_upgrade() {
    let first = Place::new("n0", Start::Alone);
    let mut second = Place::new("n1", Start::Join(vec![first.address()]));
    second.config.stay_learner = true;
    let new = first.start::<List<Multiplying>>().await;
    let old = second.start::<List<Plain>>().await;
    let index = new.propose(&(10, 3), deadline()).await.unwrap().index;

    let applied = old.wait_applied(index, deadline()).await;
    assert!(applied.is_err(), "{:?}", old.read(|list| list.0.clone()));
    let failure = in_time(old.wait_for_failure()).await;
    let NodeFailure::Machine(MachineFailure::TrailingBytes { entry, bytes, .. }) = failure else {
        panic!("{failure}");
    };
    assert_eq!((entry.index, bytes), (index, 1));
    assert_eq!(old.read(|list| list.0.len()), 0);
    stop(old).await;
    let problems = second.problems::<List<Plain>>().await;
    assert!(problems.contains("1 more bytes"), "{problems}");

    let upgraded = second.start::<List<Multiplying>>().await;
    assert_eq!(numbers(&upgraded).await, [30]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ignores_trailing_bytes_replays_commands_with_a_removed_field() {
    struct Shortened;
    impl Build for Shortened {
        type Command = u64;
        const IGNORES_TRAILING_BYTES: bool = true;

        fn number(number: u64) -> Result<u64, MachineError> {
            Ok(number)
        }
    }
    let place = Place::new("n0", Start::Alone);
    let node = place.start::<Sessions<List<Multiplying>>>().await;
    node.propose_without_session((10, 1), deadline())
        .await
        .unwrap();
    stop(node).await;

    let reason = place.failure::<Sessions<List<Plain>>>().await;
    assert!(reason.contains("`ignores_trailing_bytes`"), "{reason}");
    let node = place.start::<Sessions<List<Shortened>>>().await;
    node.propose_without_session(11, deadline()).await.unwrap();
    assert_eq!(node.read(|list| list.0.clone()), [10, 11]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failed_explains_a_panic_in_freeze() {
    let place = Place::new("n0", Start::Alone);
    let node = place.start::<List<Superstitious>>().await;
    node.propose(&1, deadline()).await.unwrap();
    node.trigger_snapshot().await.unwrap();
    let reason = in_time(node.wait_for_failure()).await.to_string();
    assert!(reason.contains("in `freeze`: too cold"), "{reason}");
    assert!(matches!(
        node.failure(),
        Some(NodeFailure::Machine(MachineFailure::Freeze(_)))
    ));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failed_explains_a_panic_in_after_election() {
    struct Shy;
    impl Build for Shy {
        type Command = u64;

        fn number(number: u64) -> Result<u64, MachineError> {
            Ok(number)
        }

        fn after_election() -> Option<u64> {
            panic!("no speech");
        }
    }
    let place = Place::new("n0", Start::Alone);
    let node = place.start::<List<Shy>>().await;
    let mut leadership = in_time(node.wait_for_leadership()).await;
    // If the node stops during a retry, the outcome is unknown.
    let error = node.propose(&1, deadline()).await.unwrap_err();
    assert!(matches!(
        error,
        ProposeError::NotProposed | ProposeError::Unknown
    ));
    let reason = in_time(node.wait_for_failure()).await.to_string();
    assert!(reason.contains("`after_election`: no speech"), "{reason}");
    in_time(leadership.lost()).await;
}
