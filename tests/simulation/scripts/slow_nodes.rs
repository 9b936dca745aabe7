//! What must still work while nodes are slow or hang.

use std::time::Duration;

use futures::future::join_all;
use lock_api::path;
use raft_core::testbed::network::DisturbedLink;

use crate::scripted::*;

const SECOND: Duration = seconds(1);

fn slow_disks(cluster: &Cluster, nodes: impl IntoIterator<Item = usize>, sync: Duration) {
    for node in nodes {
        cluster.set_disk(node, Disk::Slow(sync));
    }
}

#[must_use]
fn slow_links(cluster: &Cluster, round_trip: Duration) -> [Vec<DisturbedLink>; 3] {
    NODES.map(|node| cluster.disturb_from(node, Disturbance::Delays(round_trip / 2)))
}

/// Asserts that a lease that nobody renews ends after its TTL, and at most `late` afterwards.
async fn assert_expires_in_time(cluster: &Cluster, late: Duration) {
    let (client, asked_at) = (cluster.among(NODES), now());
    client
        .granted(&Acquire::new("left").with("ttl_ms", 15_000))
        .await;
    let next = Acquire::waiting("left");
    within(seconds(15) + late, "the lease ends", client.granted(&next)).await;
    assert!(now() - asked_at >= seconds(15));
}

#[test]
fn overlapping_requests_need_little_more_than_two_syncs() {
    script(3, async |cluster| {
        slow_disks(cluster, NODES, SECOND);
        let client = cluster.at(others(cluster.leader().await)[0]);
        client.take("before", 3).await;
        join_all((0..100).map(async |number| {
            sleep(number * millis(70)).await;
            let request = Acquire::new(&format!("job-{number}"));
            // Clients give a node this long, once they have found the cluster slow.
            within(millis(2_700), "a grant", client.granted(&request)).await;
        }))
        .await;
    });
}

#[test]
fn disks_that_become_slow_and_fast_again_cost_no_leader() {
    script(3, async |cluster| {
        let leader = cluster.leader().await;
        let client = cluster.at(others(leader)[0]);
        let (term, load) = (
            client.view().await["term"].take(),
            Load::start(client.clone()),
        );
        sleep(SECOND).await;
        slow_disks(cluster, NODES, SECOND);
        sleep(seconds(10)).await;
        NODES
            .iter()
            .for_each(|node| cluster.set_disk(*node, Disk::Fast));
        sleep(seconds(3)).await;
        assert!(load.longest_gap() < 3 * SECOND, "{:?}", load.longest_gap());
        assert_eq!(client.view().await["term"], term);

        // The limits have become short again. After split votes, the next election comes an election timeout later.
        cluster.pause([leader]).await;
        let began = now();
        let next = cluster.leader_after(leader).await;
        let took = now() - began;
        let next_term = cluster.at(next).view().await["term"].take();
        let split_votes = next_term.as_u64().unwrap() - term.as_u64().unwrap() - 1;
        assert!(took < SECOND + millis(400 * split_votes), "{took:?}");
    });
}

#[test]
fn network_that_becomes_slow_costs_no_leader() {
    script(3, async |cluster| {
        let client = cluster.at(cluster.leader().await);
        let term = client.view().await["term"].take();
        sleep(SECOND).await;
        let _far = slow_links(cluster, SECOND);
        sleep(seconds(10)).await;
        client.take("job", 1).await;
        assert_eq!(client.view().await["term"], term);
    });
}

#[test]
fn leases_expire_in_real_time_on_slow_disks() {
    script(3, async |cluster| {
        slow_disks(cluster, NODES, SECOND);
        assert_expires_in_time(cluster, 3 * SECOND).await;
    });
}

#[test]
fn leases_expire_in_real_time_on_a_slow_network() {
    script(3, async |cluster| {
        let _far = slow_links(cluster, SECOND);
        sleep(seconds(10)).await;
        assert_expires_in_time(cluster, 3 * SECOND).await;
    });
}

#[test]
fn rolling_restart_ends_on_slow_disks() {
    script(3, async |cluster| {
        slow_disks(cluster, NODES, millis(700));
        let client = cluster.among(NODES);
        let held = client.granted(&Acquire::new("held")).await;
        let leader = cluster.leader().await;
        for node in [leader].into_iter().chain(others(leader)) {
            cluster.stop(node).await;
            within(
                seconds(7),
                "a grant",
                client.take(&format!("job-{node}"), 1),
            )
            .await;
            cluster.restart([node]).await;
        }
        client.assert_holds(&held).await;
    });
}

#[test]
fn cluster_starts_again_on_a_slow_network_with_slow_disks() {
    script(3, async |cluster| {
        cluster.kill(NODES).await;
        let _far = slow_links(cluster, SECOND);
        slow_disks(cluster, NODES, millis(500));
        cluster.run(NODES).await;
        within(seconds(30), "a grant", cluster.among(NODES).take("job", 1)).await;
    });
}

#[test]
fn slow_disk_of_a_follower_delays_no_grant() {
    script(3, async |cluster| {
        let leader = cluster.leader().await;
        slow_disks(cluster, [others(leader)[0]], SECOND);
        let load = Load::start(cluster.at(leader));
        sleep(seconds(5)).await;
        assert!(load.longest_gap() < millis(200), "{:?}", load.longest_gap());
    });
}

#[test]
fn very_slow_disk_is_named_and_only_a_slow_majority_needs_a_setting() {
    script(3, async |cluster| {
        let leader = cluster.leader().await;
        let ([slow, second], client) = (others(leader), cluster.at(leader));
        slow_disks(cluster, [slow], seconds(2));
        let _load = Load::start(client.clone());
        cluster.until_logged(slow, "this node is slow").await;
        client
            .until_finding("slow", &format!("n{slow} has a very slow disk"))
            .await;
        let view = client.view().await.to_string();
        assert!(!view.contains("election_timeout"), "{view}");
        let needed = cluster
            .at(slow)
            .metric("raft_needed_election_timeout_seconds")
            .await;
        assert_eq!(needed, Some(0.0));
        assert!(!cluster.log(slow).contains("election_timeout"));

        slow_disks(cluster, [second], seconds(2));
        cluster
            .until_logged(slow, "Increase election_timeout_ms")
            .await;
        client
            .until_finding("timing", "increase election_timeout_ms to 3")
            .await;
    });
}

#[test]
fn slow_and_distant_learner_delays_no_failover() {
    script(3, async |cluster| {
        let (learner, leader) = (cluster.add_learner().await, cluster.leader().await);
        slow_disks(cluster, [learner], SECOND);
        let _far = NODES
            .map(|node| cluster.disturb_between([node, learner], Disturbance::Delays(SECOND / 2)));
        cluster.at(leader).take("before", 3).await;
        sleep(seconds(10)).await;
        let health = cluster.at(leader).get(path::HEALTH).await.expect(200);
        assert_eq!(health["verdict"]["findings"], json!([]), "{health}");
        cluster.pause([leader]).await;
        within(millis(1_500), "an election", cluster.leader_after(leader)).await;
    });
}

#[test]
fn healthy_cluster_with_a_long_election_timeout_always_has_a_majority() {
    script(3, async |cluster| {
        cluster.set_election_timeout_ms(8_000).await;
        sleep(seconds(3)).await;
        for _ in 0..25 {
            for client in NODES.map(|node| cluster.at(node)) {
                assert_eq!(client.view().await["may_fail"], 1);
                assert_eq!(client.metric("raft_has_quorum").await, Some(1.0));
            }
            sleep(millis(200)).await;
        }
    });
}

#[test]
fn view_of_the_cluster_does_not_wait_for_nodes_that_hang() {
    script(3, async |cluster| {
        let client = cluster.at(0).with_timeout(SECOND);
        assert_eq!(client.get(path::READYZ).await.expect(200)["ready"], true);
        cluster.pause(others(0)).await;
        // The node notices meanwhile that the others are gone.
        for _ in 0..20 {
            let members = within(millis(50), "the view", cluster.at(0).members()).await;
            assert_eq!(members.len(), 3, "{members:?}");
            sleep(millis(100)).await;
        }
        until("only this node has a report", async || {
            let members = client.members().await;
            let has_report = |it: &Value| !it["reported_ms_ago"].is_null();
            members
                .iter()
                .all(|it| has_report(it) == (it["name"] == "n0"))
        })
        .await;
        for path in [path::READYZ, path::BACKUP] {
            let response = client.get(path).await;
            assert!(response.headers.contains_key("retry-after"), "{path}");
            response.expect_problem(503, "no_leader");
        }
        assert_eq!(client.get(path::HEALTHZ).await.expect(200), "ok\n");
        client.get(path::VERSION).await.expect(200);
    });
}
