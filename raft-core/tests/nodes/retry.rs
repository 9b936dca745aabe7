//! Real errors say the truth about a retry.

use std::time::{Duration, Instant};

use raft_core::{
    CommandId, MembershipChange, MembershipError, ProposeError, Retry, RetryAdvice, SessionError,
    Sessions, Start,
};

use crate::support::*;

type Machine = Sessions<List<Plain>>;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn command_is_not_applied_after_an_error_that_is_safe_to_retry() {
    let mut places = Place::three();
    let mut nodes = start_all::<Machine>(&places).await;
    let (at, _) = next_leader(&nodes).await;
    let (leader, _place) = (nodes.remove(at), places.remove(at));
    stop_all(nodes).await;

    // The leader accepts commands until it notices that its followers are gone.
    let soon = || Instant::now() + Duration::from_millis(200);
    let mut number = 0;
    let safe = in_time(async {
        loop {
            let proposed = leader.propose_without_session(number, soon()).await;
            match proposed.unwrap_err().retry() {
                Retry::IfIdempotent => number += 1,
                Retry::Safe => break number,
                Retry::Never => panic!("a quorum can return"),
            }
        }
    })
    .await;
    let read = leader.read_barrier(soon()).await;
    assert_eq!(read.unwrap_err().retry(), Retry::Safe);

    let _followers = start_all::<Machine>(&places).await;
    leader.read_barrier(deadline()).await.unwrap();
    assert!(!leader.read(|list| list.0.contains(&safe)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn permanent_errors_are_not_worth_a_retry() {
    let place = Place::new("n0", Start::Alone);
    let node = place.start::<Machine>().await;
    let session = node.open_session(deadline()).await.unwrap();
    node.close_session(session, deadline()).await.unwrap();
    let id = CommandId {
        session,
        sequence: 1,
    };
    let expired = node.propose_in_session(id, 1, deadline()).await;
    assert_eq!(expired.unwrap_err().retry(), Retry::Never);
    let compared = node.compare_states(deadline()).await;
    assert_eq!(compared.unwrap_err().retry(), Retry::Never);
    let last_voter = MembershipChange::Remove { node: node.id() };
    let removed = node.change_membership(last_voter, None, deadline()).await;
    assert_eq!(removed.unwrap_err().retry(), Retry::Never);
}

#[test]
fn unknown_outcome_is_never_safe_to_retry() {
    let in_session = SessionError::from(ProposeError::Unknown);
    let errors: [&dyn RetryAdvice; _] = [
        &ProposeError::Unknown,
        &in_session,
        &MembershipError::Unknown,
    ];
    assert_eq!(errors.map(RetryAdvice::retry), [Retry::IfIdempotent; 3]);
}
