//! What the counters and the audit log tell an operator.

use lock_api::path;

use crate::scripted::*;

const EXPIRED: &str = "palisade_lost_locks_total{reason=\"expired\"}";

async fn let_a_lock_expire(client: &Client, name: &str) {
    client
        .granted(&Acquire::new(name).with("ttl_ms", 2_000))
        .await;
    until("the lock expires", async || client.is_free(name).await).await;
}

async fn grants_and_expiries(client: &Client) -> [Option<f64>; 2] {
    [
        client.metric("palisade_grants_total").await,
        client.metric(EXPIRED).await,
    ]
}

#[test]
fn restarted_node_does_not_count_old_entries_again() {
    script(3, async |cluster| {
        let_a_lock_expire(&cluster.at(0), "before").await;
        assert_eq!(grants_and_expiries(&cluster.at(0)).await, [Some(1.0); 2]);
        cluster.kill([0]).await;
        cluster.restart([0]).await;
        assert_eq!(grants_and_expiries(&cluster.at(0)).await, [Some(0.0); 2]);
        let_a_lock_expire(&cluster.at(0), "after").await;
        assert_eq!(grants_and_expiries(&cluster.at(0)).await, [Some(1.0); 2]);
    });
}

#[test]
fn node_that_starts_without_a_majority_counts_once_it_has_one() {
    script(3, async |cluster| {
        let_a_lock_expire(&cluster.at(0), "before").await;
        cluster.kill(NODES).await;
        cluster.run([0]).await;
        sleep(seconds(10)).await;
        cluster.restart(NODES).await;
        sleep(seconds(1)).await;
        let_a_lock_expire(&cluster.at(0), "after").await;
        assert_eq!(grants_and_expiries(&cluster.at(0)).await, [Some(1.0); 2]);
    });
}

async fn until_audited(cluster: &Cluster, node: usize, outcome: &str, what: &str) {
    let words = ["audit", "by=\"admin\"", outcome, what];
    let has_all = |line: &str| words.iter().all(|word| line.contains(word));
    let is_logged = async || cluster.log(node).lines().any(has_all);
    until(&format!("n{node} logs {words:?}"), is_logged).await;
}

#[test]
fn audit_log_names_who_administers_the_cluster() {
    script(3, async |cluster| {
        let learner = cluster.node_id(cluster.add_learner().await).await;
        let member = json!({"node_id": learner});
        let id = learner.as_str().unwrap();
        let admin = cluster.at(0);
        for (path, body, what) in [
            (path::PROMOTE, &member, format!("promotion of node {id}")),
            (path::REMOVE, &member, format!("removal of node {id}")),
            (
                path::TRANSFER,
                &json!({}),
                "transfer of the leadership".to_owned(),
            ),
            (path::SNAPSHOT, &json!({}), "snapshot".to_owned()),
            (path::COMPARE, &json!({}), "comparison".to_owned()),
        ] {
            if path == path::REMOVE {
                cluster.kill([3]).await;
            }
            assert_eq!(admin.repeat(path, body).await.status, 200, "{path}");
            until_audited(cluster, 0, "done", &what).await;
        }
        admin.post(path::PROMOTE, &member).await;
        until_audited(cluster, 0, "member_not_found", "promotion").await;
    });
}

#[test]
fn audit_log_has_a_change_whose_client_did_not_wait() {
    script(3, async |cluster| {
        let leader = cluster.leader().await;
        for node in NODES {
            cluster.set_disk(node, Disk::Slow(millis(100)));
        }
        let (admin, body) = (cluster.at(leader), json!({"queue_max": 5}));
        let change = admin.post(path::SETTINGS, &body);
        assert!(tokio::time::timeout(millis(60), change).await.is_err());
        until_audited(cluster, leader, "outcome unknown", "queue_max").await;
    });
}
