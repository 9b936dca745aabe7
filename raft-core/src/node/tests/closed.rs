//! Tests groups whose machine rejects new members.

use std::sync::atomic::Ordering;

use super::*;
use crate::membership::MembershipChange;
use crate::network::{Channel, Dialer, Reply, Request};

fn close(node: &Node<Register>) {
    node.read(|machine| machine.is_closed.store(true, Ordering::Relaxed));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_member_serves_no_peer_once_it_is_closed() {
    let place = Place::new("a", Start::Alone);
    let node = place.open(Register::default()).await.unwrap();
    node.propose(&1, deadline()).await.unwrap();
    let peer = Dialer::new(NodeId(7), Some(node.cluster_id()), Channel::Plaintext);
    let address = &place.config.member.peer_address;
    let ask = async || peer.call(address, None, &Request::ReadIndex, LONG).await;
    assert!(matches!(ask().await, Ok(Reply::ReadIndex(_))));
    close(&node);
    assert!(matches!(ask().await, Ok(Reply::Failed(why)) if why == "closed"));
    node.propose(&2, deadline()).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn closed_follower_forwards_no_join_and_a_closed_group_can_shrink() {
    let group = Group::start().await;
    let leader = group.leader().await;
    let followers = [1, 2].map(|step| (leader + step) % 3);
    group.read_commands(followers[0]).await;
    close(group.node(followers[0]));
    let via = group.places[followers[0]]
        .config
        .member
        .peer_address
        .clone();
    let place = Place::new("new", Start::Join(vec![via]));
    let error = in_time(place.open(Register::default())).await.err();
    assert!(matches!(error, Some(StartError::Rejected(_))), "{error:?}");

    close(group.node(leader));
    for follower in followers.map(|number| group.node(number)) {
        follower.propose(&1, deadline()).await.unwrap();
        let change = MembershipChange::Remove {
            node: follower.id(),
        };
        let removal = group
            .node(leader)
            .change_membership(change, None, deadline());
        removal.await.unwrap();
        let failure = in_time(follower.wait_for_failure()).await;
        assert!(matches!(failure, NodeFailure::Removed { .. }), "{failure}");
    }
}
