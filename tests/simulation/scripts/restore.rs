//! A new cluster is made of a backup, while clients of the old cluster may still hold locks.

use std::time::UNIX_EPOCH;

use lock_api::path;

use crate::scripted::*;

#[test]
fn restored_cluster_grants_nothing_while_old_locks_can_last() {
    script(3, async |cluster| {
        let client = cluster.among(NODES);
        client
            .post(path::SETTINGS, &json!({"ttl_max_ms": 35_000}))
            .await
            .expect(200);
        let backup = cluster.back_up(cluster.leader().await);
        // The backup does not know this hold. The oracle does.
        let old = client
            .granted(&Acquire::new("job").with("ttl_ms", 35_000))
            .await;
        cluster.kill(NODES).await;
        NODES.into_iter().for_each(|node| cluster.wipe(node));
        cluster.run(NODES).await;
        for node in NODES {
            for advice in [
                "will not bootstrap a new cluster",
                ".cluster",
                "mount it",
                "restore a backup",
                "still held",
            ] {
                cluster.until_logged(node, advice).await;
            }
            let refused = cluster.at(node).acquire(&Acquire::new("job")).await;
            refused.expect_problem(503, "no_leader");
        }

        // The other nodes keep running, and join the restored node by themselves.
        cluster.stop(0).await;
        cluster.wipe(0);
        cluster.restore(&backup, 0);
        let began = now();
        cluster.restart(NODES).await;
        let request = Acquire::new("job")
            .with("ttl_ms", 35_000)
            .with("wait_ms", 60_000);
        let new = cluster.at(2).granted(&request).await;
        let waited = now() - began;
        assert!((seconds(35)..seconds(37)).contains(&waited), "{waited:?}");
        assert!(new.token > old.token);
        assert_ne!(client.renew(&old).await.status, 200);
    });
}

#[test]
fn backup_of_the_last_node_gives_a_cluster_that_grows_again() {
    script(3, async |cluster| {
        let [survivor, _] = others(cluster.leader().await);
        let limits = json!({"ttl_max_ms": 20_000});
        cluster
            .at(survivor)
            .post(path::SETTINGS, &limits)
            .await
            .expect(200);
        let old_id = cluster.at(survivor).view().await["cluster_id"].take();
        sleep(seconds(1)).await;
        cluster.kill(NODES).await;
        cluster.run([survivor]).await;
        for node in others(survivor) {
            cluster.wipe(node);
            cluster.run([node]).await;
            cluster.until_logged(node, "waiting to be added").await;
        }
        // One of the empty nodes continues to run during the restore, and the other starts again after it.
        cluster.stop(others(survivor)[0]).await;
        cluster.stop(survivor).await;
        let backup = cluster.back_up(survivor);
        cluster.wipe(survivor);

        cluster.restore(&backup, survivor);
        cluster.restart(NODES).await;
        until("all nodes vote", async || {
            let members = cluster.at(0).members().await;
            members.iter().filter(|it| it["voter"] == true).count() == 3
        })
        .await;
        sleep(seconds(1)).await;
        cluster.kill([survivor]).await;
        let client = cluster.among(others(survivor));
        let settings = client
            .repeat(path::SETTINGS, &Value::Null)
            .await
            .expect(200);
        assert_eq!(settings["settings"]["ttl_max_ms"], 20_000, "{settings}");
        assert_ne!(client.view().await["cluster_id"], old_id);
    });
}

async fn replace(cluster: &Cluster, old: usize) -> usize {
    let new = cluster.add_voter(old).await;
    let (client, body) = (
        cluster.at(new),
        json!({"node_id": cluster.node_id(old).await}),
    );
    let removal = client.repeat(path::REMOVE, &body);
    cluster.assert_fails(old, &["removed"], removal).await;
    new
}

/// Restarts the first nodes with a `bootstrap_until` that has not passed.
async fn make_it_the_first_day(cluster: &Cluster) {
    cluster.kill(NODES).await;
    for node in NODES {
        let until = UNIX_EPOCH + seconds(200 * 365 * 86_400);
        cluster.configure(node, |own| own.bootstrap_until = Some(until));
    }
    cluster.restart(NODES).await;
}

/// Makes a backup, kills all nodes, lets them `lose` their data, and restores the backup on `first`.
async fn lose_all(cluster: &Cluster, lose: fn(&Cluster, usize), first: usize) {
    let (backup, nodes) = (cluster.back_up(cluster.leader().await), cluster.running());
    cluster.kill(nodes.clone()).await;
    nodes.into_iter().for_each(|node| lose(cluster, node));
    cluster.restore(&backup, first);
}

#[test]
fn new_machines_join_a_restored_node_that_no_settings_name() {
    script(3, async |cluster| {
        let (restored, late) = (replace(cluster, 2).await, replace(cluster, 1).await);
        lose_all(cluster, Cluster::wipe_machine, restored).await;
        cluster.restart([restored, 0]).await;
        cluster.until_voter_count(restored, 2).await;
        // The invitations outlast a restart, and the arrival of the first node.
        cluster.stop(restored).await;
        cluster.restart([restored, late]).await;
        cluster.until_voter_count(restored, 3).await;
    });
}

#[test]
fn first_nodes_wait_for_a_later_member_on_the_first_day() {
    script(3, async |cluster| {
        make_it_the_first_day(cluster).await;
        let later = cluster.add_voter(0).await;
        lose_all(cluster, Cluster::wipe, later).await;
        cluster.run(NODES).await;
        sleep(seconds(20)).await;
        for node in NODES {
            let log = cluster.log(node);
            assert!(
                log.contains("belonged to cluster") && !log.contains("agreed"),
                "{log}"
            );
        }
        cluster.restart([later]).await;
        cluster.until_voter_count(later, 4).await;
    });
}

#[test]
fn new_machines_begin_no_cluster_beside_a_restored_node_on_the_first_day() {
    script(3, async |cluster| {
        make_it_the_first_day(cluster).await;
        let later = cluster.add_voter(0).await;
        lose_all(cluster, Cluster::wipe_machine, later).await;
        cluster.restart([later]).await;
        cluster.restart(NODES).await;
        cluster.until_voter_count(later, 4).await;
    });
}

#[test]
fn new_machines_without_bootstrap_until_wait_for_the_invitation() {
    script(3, async |cluster| {
        let later = cluster.add_voter(0).await;
        lose_all(cluster, Cluster::wipe_machine, later).await;
        cluster.restart([later]).await;
        // The nodes start just after an invitation.
        sleep(millis(50)).await;
        cluster.restart(NODES).await;
        cluster.until_voter_count(later, 4).await;
    });
}

#[test]
fn first_nodes_are_invited_although_the_cluster_is_as_large_as_in_the_backup() {
    script(3, async |cluster| {
        make_it_the_first_day(cluster).await;
        let backup = cluster.back_up(cluster.leader().await);
        let mut later = Vec::new();
        for _ in 0..3 {
            later.push(cluster.add_voter(*later.first().unwrap_or(&0)).await);
        }
        let all = cluster.running();
        cluster.kill(all.clone()).await;
        all.into_iter().for_each(|node| cluster.wipe_machine(node));
        cluster.restore(&backup, later[0]);
        cluster.restart(later.clone()).await;
        cluster.until_voter_count(later[0], 3).await;
        sleep(seconds(10)).await;
        cluster.restart(NODES).await;
        cluster.until_voter_count(later[0], 6).await;
    });
}

#[test]
fn emptied_node_finds_members_that_its_settings_do_not_name() {
    script(3, async |cluster| {
        replace(cluster, 1).await;
        let member = replace(cluster, 2).await;
        let body = json!({"node_id": cluster.node_id(0).await});
        cluster.kill([0]).await;
        cluster.wipe(0);
        cluster.leader_after(0).await;
        cluster
            .at(member)
            .repeat(path::REMOVE, &body)
            .await
            .expect(200);
        cluster.restart([0]).await;
        cluster.until_voter_count(member, 3).await;
    });
}

#[test]
fn node_without_peers_in_its_settings_joins_a_restored_node() {
    script(1, async |cluster| {
        let later = cluster.add_voter(0).await;
        lose_all(cluster, Cluster::wipe, later).await;
        cluster.configure(0, |own| own.alone = false);
        cluster.restart([0, later]).await;
        cluster.until_voter_count(later, 2).await;
    });
}

#[test]
fn restored_node_refuses_to_run_beside_later_members_of_the_old_cluster() {
    script(3, async |cluster| {
        replace(cluster, 1).await;
        replace(cluster, 2).await;
        let backup = cluster.back_up(0);
        cluster.kill([0]).await;
        cluster.wipe_machine(0);
        cluster.restore(&backup, 0);
        cluster
            .assert_fails(0, &["two clusters"], cluster.run([0]))
            .await;
    });
}

#[test]
fn node_that_waits_for_the_old_cluster_follows_an_invitation() {
    script(3, async |cluster| {
        let later = replace(cluster, 2).await;
        let backup = cluster.back_up(later);
        cluster.kill([0, 1, later]).await;
        cluster.wipe_machine(0);
        cluster.run([0, 1]).await;
        cluster.until_logged(0, "waiting to be added").await;
        cluster.kill([1]).await;
        cluster.wipe_machine(later);
        cluster.restore(&backup, later);
        cluster.restart([later, 0]).await;
        cluster.until_voter_count(later, 2).await;
    });
}
