//! The connection on which a follower forwards its proposals is reset, and the leader stays.

use crate::scripted::*;

/// Returns the leader, and a patient client of a follower that has opened its connection for proposals.
async fn leader_and_client_of_follower(cluster: &Cluster) -> (usize, usize, Client) {
    let leader = cluster.leader().await;
    let [follower, _] = others(leader);
    cluster.at(follower).take("first", 1).await;
    let client = cluster.at(follower).with_timeout(seconds(20));
    (leader, follower, client)
}

#[test]
fn lost_proposal_is_soon_unknown() {
    script(3, async |cluster| {
        let (leader, follower, client) = leader_and_client_of_follower(cluster).await;
        let request = Acquire::new("job");
        let held_back = cluster.disturb_from(follower, Disturbance::HoldsBackRequests);
        let reset = async {
            sleep(millis(100)).await;
            cluster.reset_connections(leader);
            drop(held_back);
        };
        let response = within(seconds(1), "the response", client.acquire(&request));
        let (response, ()) = tokio::join!(response, reset);
        assert_eq!(response.text("outcome"), "unknown", "{}", response.body);
        assert!(client.is_free("job").await);
        assert_eq!(cluster.leader().await, leader);
    });
}

#[test]
fn proposal_that_arrived_before_the_reset_gets_its_result() {
    script(3, async |cluster| {
        let _slow = cluster.slow_down(&NODES, Slow::Syncs(300));
        cluster.at(0).take("slow", 3).await;
        let (leader, _, client) = leader_and_client_of_follower(cluster).await;
        let request = Acquire::new("job");
        let reset = async {
            sleep(millis(50)).await;
            cluster.reset_connections(leader);
        };
        let (response, ()) = tokio::join!(client.acquire(&request), reset);
        response.expect(200);
    });
}

#[test]
fn lost_poll_costs_no_place_in_the_queue() {
    script(3, async |cluster| {
        let (leader, follower, client) = leader_and_client_of_follower(cluster).await;
        let held = client.granted(&Acquire::new("job")).await;
        let request = Acquire::waiting("job");
        let short = cluster.at(follower).with_timeout(seconds(1));
        let poll = short.queue_once(&request).await;
        let [_, other] = others(leader);
        let behind = cluster.at(other).queue_up(&Acquire::waiting("job")).await;
        let problem = poll.await.unwrap().unwrap();
        problem.expect_problem(409, "still_waiting");

        let held_back = cluster.disturb_from(follower, Disturbance::HoldsBackRequests);
        let first = tokio::spawn(async move { client.granted(&request).await });
        sleep(millis(100)).await;
        cluster.reset_connections(leader);
        drop(held_back);
        sleep(seconds(4)).await;
        cluster.at(other).release(&held).await;
        within(seconds(1), "the grant", first).await.unwrap();
        assert!(!behind.is_finished());
    });
}
