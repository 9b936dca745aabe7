//! Tests the inputs of the verdict that only one member knows. Faults of networks and clocks are in the nights of
//! `tests/campaigns/operations`.

use std::fs;

use lock_api::{TokenHash, path};
use serde_json::{Value, json};
use tests::{Cluster, Scrape, eventually, make_token, others, run_to_end, until};
use tokio::process::Command;

use crate::storage_faults::files;
use crate::tokens::{ADMIN, admin, run, start_with_administrator};

/// Waits until all nodes give the same verdict, with exactly these topics. Returns it.
async fn until_topics(cluster: &Cluster, topics: &[&str]) -> Value {
    eventually(&format!("all nodes find {topics:?}"), async || {
        let mut verdicts = Vec::new();
        for node in cluster.running() {
            verdicts.push(admin(cluster, node).cluster().await["verdict"].take());
        }
        verdicts.dedup();
        let found = verdicts[0]["findings"]
            .as_array()?
            .iter()
            .map(|it| &it["topic"]);
        (verdicts.len() == 1 && found.eq(topics)).then(|| verdicts[0].clone())
    })
    .await
}

#[tokio::test]
async fn node_whose_data_is_deleted_or_replaced_does_not_count() {
    let mut cluster = Cluster::builder(5).start().await;
    let [deleted, replaced, cleaned] = [0, 1, 2].map(|node| cluster.files(node).data.clone());
    fs::remove_dir_all(deleted).unwrap();
    until_topics(&cluster, &["sick"]).await;
    let aside = replaced.with_extension("aside");
    fs::rename(&replaced, &aside).unwrap();
    run_to_end(Command::new("cp").arg("-a").args([aside, replaced]), 0).await;
    let all = files(&cleaned).into_keys();
    for log in all.filter(|it| it.extension().is_some_and(|it| it == "log")) {
        fs::remove_file(log).unwrap();
    }
    let verdict = until_topics(&cluster, &["sick"; 3]).await;
    assert_eq!(verdict["can_grant"], true);
    assert_eq!(verdict["stops"][4]["may_stop"], false);
    let intact = json!({"node_id": cluster.node_id(4).await});
    let refused = cluster.http(0).post(path::REMOVE, &intact).await;
    refused.expect_problem(409, "change_refused");
    for (node, file) in [(3, "log/rocksdb/CURRENT"), (4, "log/synced-mark")] {
        fs::remove_file(cluster.files(node).data.join(file)).unwrap();
    }
    until_topics(&cluster, &["sick"; 5]).await;
    cluster.kill9_all();
}

#[tokio::test]
async fn crashes_are_reported_and_planned_restarts_are_not() {
    let mut cluster = Cluster::builder(1).start().await;
    for _ in 0..3 {
        until_topics(&cluster, &[]).await;
        cluster.kill9(0);
        cluster.restart_and_wait(0).await;
    }
    until_topics(&cluster, &["crashes"]).await;
    for _ in 0..4 {
        cluster.terminate(0).await;
        cluster.restart_and_wait(0).await;
        until_topics(&cluster, &[]).await;
    }
}

#[tokio::test]
async fn access_token_that_expires_is_reported_until_it_is_rotated() {
    let cluster = start_with_administrator(1).await;
    run(&cluster, "token add billing --expires 10m", 0).await;
    let verdict = until_topics(&cluster, &["tokens"]).await;
    let scrape = Scrape::of(&admin(&cluster, 0)).await;
    assert!(
        scrape
            .get("palisade_access_token_expiry_timestamp_seconds", &[])
            .is_some()
    );
    assert!(!format!("{verdict}{}", scrape.text).contains("billing"));
    run(&cluster, "token rotate billing --expires 90d", 0).await;
    until_topics(&cluster, &[]).await;
}

#[tokio::test]
async fn issuer_whose_keys_cannot_be_fetched_is_reported() {
    let cluster = start_with_administrator(1).await;
    // This port does not speak TLS.
    let issuer = format!("https://{}", cluster.http_address(0));
    let workload = json!({"issuer": issuer, "audience": "palisade", "subject": "worker"});
    let body = json!({"name": "worker", "role": "lock", "workload": workload});
    admin(&cluster, 0)
        .post(path::TOKENS, &body)
        .await
        .expect(200);
    let verdict = until_topics(&cluster, &["issuer"]).await;
    assert!(verdict.to_string().contains(&issuer), "{verdict}");
}

#[tokio::test]
async fn initial_admin_of_a_node_that_never_leads_closes_the_cluster() {
    let mut cluster = Cluster::builder(1).start().await;
    cluster.join(&[
        "--learner",
        "--insecure",
        "--initial-admin",
        &TokenHash::of(ADMIN).to_string(),
    ]);
    let is_closed = async || cluster.http(0).get(path::CLUSTER).await.status == 401;
    until("the leader needs an access token", is_closed).await;
    admin(&cluster, 0).get(path::TOKENS).await.expect(200);
}

#[tokio::test]
async fn node_without_the_auth_file_of_the_others_is_reported() {
    let mut cluster = Cluster::builder(1).start().await;
    let file = cluster.folder().join("tokens.toml");
    fs::write(&file, make_token("ops --role admin").await.1).unwrap();
    cluster.join(&[
        "--learner",
        "--insecure",
        "--auth-file",
        file.to_str().unwrap(),
    ]);
    until("the open node is named", async || {
        cluster
            .http(0)
            .cluster()
            .await
            .to_string()
            .contains("authentication is disabled on n1")
    })
    .await;
}

#[tokio::test]
async fn scrape_does_not_wait_for_a_leader_that_hangs() {
    let mut cluster = Cluster::start().await;
    let [follower, _] = others(cluster.leader().await);
    until_topics(&cluster, &[]).await;
    cluster.stop_others(follower);
    until("the follower assesses by itself", async || {
        let scrape = Scrape::of(&cluster.http(follower)).await;
        scrape.get("palisade_verdict_from_leader", &[]) == Some(0.0)
    })
    .await;
    cluster.cont_others(follower);
}
