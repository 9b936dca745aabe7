//! Tests groups of real nodes in one process, with real sockets and RocksDB.

mod closed;
mod divergence;
mod failures;
mod json;
#[path = "../../../tests/nodes/place.rs"]
mod place;
mod register;
mod snapshots;

use std::sync::atomic::AtomicBool;
use std::time::Instant;

use futures::future::join_all;

pub(crate) use self::place::{LONG, Place, deadline, retry_while_in_use, stop};
use self::place::{in_time, wait_for};
pub(crate) use self::register::Register;
use super::*;
use crate::config::Start;

/// So long that a busy machine causes no election. A node that stops or ends is still replaced at once.
const ELECTION_TIMEOUT: (Duration, Duration) = (Duration::from_secs(4), Duration::from_secs(8));

/// Three nodes, which keep their numbers when some of them stop.
#[derive(Default)]
pub(crate) struct Group {
    nodes: Vec<Option<Node<Register>>>,
    pub places: Vec<Place>,
    padding_bytes: usize,
    restore_hangs: Arc<AtomicBool>,
}

impl Group {
    async fn start() -> Self {
        Self::start_with(|_| {}).await
    }

    pub async fn start_with(adjust: fn(&mut Config)) -> Self {
        let mut group = Self::prepare(adjust);
        group.start_all().await;
        group
    }

    fn prepare(adjust: fn(&mut Config)) -> Self {
        let mut places = Place::three();
        for place in &mut places {
            place.config.election_timeout = ELECTION_TIMEOUT;
            adjust(&mut place.config);
        }
        Self {
            places,
            ..Self::default()
        }
    }

    async fn start_all(&mut self) {
        let started = join_all((0..3).map(|number| self.start_node(number))).await;
        self.nodes = started.into_iter().map(Some).collect();
    }

    async fn start_node(&self, number: usize) -> Node<Register> {
        let machine = || Register {
            padding_bytes: self.padding_bytes,
            restore_hangs: self.restore_hangs.clone(),
            ..Register::default()
        };
        let open = async || self.places[number].open(machine()).await;
        retry_while_in_use(open).await.unwrap()
    }

    pub fn node(&self, number: usize) -> &Node<Register> {
        self.nodes[number].as_ref().unwrap()
    }

    pub async fn stop(&mut self, number: usize) {
        stop(self.nodes[number].take().unwrap()).await;
    }

    async fn leader(&self) -> usize {
        let leads = |node: &Option<Node<_>>| node.as_ref().is_some_and(|node| node.is_leader());
        let mut leader = None;
        wait_for("a node leads", || {
            leader = self.nodes.iter().position(leads);
            leader.is_some()
        })
        .await;
        leader.unwrap()
    }

    async fn read_commands(&self, number: usize) -> Vec<u64> {
        self.node(number).read_barrier(deadline()).await.unwrap();
        self.node(number).read(Register::commands)
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn propose_fails_if_the_leader_is_full() {
    let mut group = Group::start_with(|config| config.max_in_flight_proposals = 4).await;
    let leader = group.leader().await;
    let follower = (leader + 1) % 3;
    group.node(follower).propose(&1, deadline()).await.unwrap();
    let taken = group.node(leader).router.admission.clone();
    let mut held = Vec::new();
    wait_for("the first proposal's share is free too", || {
        held.extend(std::iter::from_fn(|| {
            taken.admit(crate::Priority::Critical, 8)
        }));
        held.len() == 4
    })
    .await;
    let refused = group.node(follower).propose(&2, deadline()).await;
    assert_eq!(refused, Err(ProposeError::Overloaded));
    drop(held);
    group.node(follower).propose(&3, deadline()).await.unwrap();
    group.stop(leader).await;
    assert_eq!(group.read_commands(follower).await, vec![1, 3]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_that_is_gone_is_replaced_without_delay() {
    // If the followers only noticed the missing heartbeats, this test would give up before the election.
    let mut group = Group::start_with(|config| {
        config.election_timeout = (2 * LONG, 3 * LONG);
    })
    .await;
    let leader = group.leader().await;
    group.node(leader).propose(&1, deadline()).await.unwrap();
    for number in 0..3 {
        group.read_commands(number).await;
    }
    // Drop the node instead of calling `stop`, which would transfer the leadership.
    drop(group.nodes[leader].take());
    let next = group.leader().await;
    group.node(next).propose(&2, deadline()).await.unwrap();
    assert_eq!(group.read_commands(next).await, vec![1, 2]);
}
