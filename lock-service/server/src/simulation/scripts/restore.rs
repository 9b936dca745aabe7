//! A new cluster is made of a backup, while clients of the old cluster may still hold locks.

use lock_api::path;

use crate::simulation::scripted::*;

#[test]
fn restored_cluster_grants_nothing_while_old_locks_can_last() {
    script(3, async |cluster| {
        let client = cluster.among(NODES);
        client
            .post(path::SETTINGS, &json!({"ttl_max_ms": 35_000}))
            .await
            .expect(200);
        let backup = cluster.back_up(cluster.leader().await);
        // The backup does not know this hold. The judge does.
        let old = client
            .granted(&Acquire::new("job").with("ttl_ms", 35_000))
            .await;
        cluster.kill(NODES).await;
        NODES.into_iter().for_each(|node| cluster.wipe(node));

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
        let survivor = cluster.leader().await;
        let limits = json!({"ttl_max_ms": 20_000});
        cluster
            .at(survivor)
            .post(path::SETTINGS, &limits)
            .await
            .expect(200);
        let old_id = cluster.at(survivor).view().await["cluster_id"].take();
        cluster.kill(NODES).await;
        let backup = cluster.back_up(survivor);
        NODES.into_iter().for_each(|node| cluster.wipe(node));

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
