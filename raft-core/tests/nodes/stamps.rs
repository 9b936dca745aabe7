//! The example of a `Stamper` in docs/library/state-machine.md, and one that panics.

use std::io::{self, Read};
use std::time::{SystemTime, UNIX_EPOCH};

use raft_core::{
    EntryContext, MachineError, Node, NodeFailure, SnapshotWriter, Stamper, Start, StateMachine,
};

use crate::support::*;

struct WallClock;

#[expect(clippy::disallowed_methods, reason = "only the leader reads it")]
impl Stamper for WallClock {
    fn stamp(&mut self) -> u64 {
        let elapsed = SystemTime::now().duration_since(UNIX_EPOCH);
        elapsed.unwrap_or_default().as_millis() as u64
    }

    fn rebase(&mut self) {}
}

#[derive(Default)]
struct Clock {
    now_unix_ms: u64,
}

impl StateMachine for Clock {
    type Command = ();
    type Response = u64;

    fn apply(&mut self, entry: EntryContext, (): ()) -> Result<u64, MachineError> {
        self.now_unix_ms = self.now_unix_ms.max(entry.stamp);
        Ok(self.now_unix_ms)
    }

    fn freeze(&self) -> SnapshotWriter {
        let now_unix_ms = self.now_unix_ms;
        Box::new(move |out| Ok(serde_json::to_writer(out, &now_unix_ms)?))
    }

    fn restore(&self, snapshot: &mut dyn Read) -> io::Result<Self> {
        let now_unix_ms = serde_json::from_reader(snapshot)?;
        Ok(Self { now_unix_ms })
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stamp_of_the_leader_is_kept_in_the_log() {
    let place = Place::new("n0", Start::Alone);
    let listener = place.listen();
    let opened = Node::open(place.config.clone(), listener, Clock::default(), WallClock);
    let node = opened.await.unwrap();
    let stamp = node.propose(&(), deadline()).await.unwrap().response;
    assert_ne!(stamp, 0);
    stop(node).await;

    let without_stamper = place.start::<Clock>().await;
    let applied = without_stamper.propose(&(), deadline()).await;
    assert_eq!(applied.unwrap().response, stamp);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wait_for_failure_names_the_task_that_panics() {
    struct BrokenClock;
    impl Stamper for BrokenClock {
        fn rebase(&mut self) {}

        fn stamp(&mut self) -> u64 {
            panic!("the clock is broken")
        }
    }
    let place = Place::new("n0", Start::Alone);
    let (config, listener) = (place.config.clone(), place.listen());
    let opening = Node::open(config, listener, Clock::default(), BrokenClock);
    let node = in_time(opening).await.unwrap();
    let proposing = async {
        node.propose(&(), deadline()).await.unwrap_err();
        std::future::pending().await
    };
    let failure = tokio::select! {
        failure = in_time(node.wait_for_failure()) => failure,
        never = proposing => never,
    };
    let expected = "the task `proposer` panicked: the clock is broken";
    assert_eq!(failure, NodeFailure::Other(expected.to_owned()));
}
