//! A node can open connections to its peers, while its peers cannot open connections to it.

use std::time::Duration;

use crate::scripted::*;

/// The longest allowed time without a grant. A node needs 2 s to notice that a connection gets no answer.
const LONGEST_GAP: Duration = seconds(4);

/// Counts the connections between nodes that the client's node reports as impossible.
async fn count_blocked(client: &Client) -> usize {
    let blocked = |member: &Value| member["cannot_connect_to"].as_array().unwrap().len();
    client.members().await.iter().map(blocked).sum()
}

/// Blocks all connections to a node for a while.
async fn assert_firewall_costs_no_leader(cluster: &Cluster, node: usize) {
    let client = cluster.at(others(node)[0]);
    let term = client.view().await["term"].take();
    let loads = others(node).map(|other| Load::start(cluster.at(other).with_timeout(millis(500))));
    let firewall = cluster.disturb_to(node, Disturbance::HoldsBackRequests);
    sleep(seconds(10)).await;
    until("both others are shown as blocked", async || {
        count_blocked(&client).await == 2
    })
    .await;
    drop(firewall);
    until("nothing is shown as blocked", async || {
        count_blocked(&client).await == 0
    })
    .await;

    let address = cluster.peer_address(node).to_string();
    for other in others(node) {
        let log = cluster.log(other);
        for words in ["cannot open connections to", "can open connections to"] {
            let is_about_it = |line: &&str| line.contains(words) && line.contains(&address);
            assert_eq!(log.lines().filter(is_about_it).count(), 1, "{words}: {log}");
        }
    }
    let gaps = loads.each_ref().map(Load::longest_gap);
    assert!(gaps.iter().all(|gap| *gap < LONGEST_GAP), "{gaps:?}");
    assert_eq!(client.view().await["term"], term);
}

#[test]
fn leader_behind_a_firewall_stays_the_leader() {
    script(3, async |cluster| {
        assert_firewall_costs_no_leader(cluster, cluster.leader().await).await;
    });
}

#[test]
fn follower_behind_a_firewall_costs_no_leader() {
    script(3, async |cluster| {
        let [follower, _] = others(cluster.leader().await);
        assert_firewall_costs_no_leader(cluster, follower).await;
        cluster.until_ready([follower]).await;
    });
}

#[test]
fn leader_that_reaches_only_a_minority_lets_it_vote() {
    script(3, async |cluster| {
        for _ in 0..2 {
            cluster.add_voter(0).await;
        }
        let leader = cluster.leader().await;
        let followers: Vec<usize> = (0..5).filter(|node| *node != leader).collect();
        // The first follower still hears the leader, and the next two need its vote.
        cluster.kill([followers[3]]).await;
        let _cut = [followers[1], followers[2]]
            .map(|node| cluster.disturb_between([leader, node], Disturbance::HoldsBack));
        let client = cluster.at(followers[1]).with_timeout(millis(500));
        within(LONGEST_GAP, "a grant", client.take("job", 1)).await;
    });
}
