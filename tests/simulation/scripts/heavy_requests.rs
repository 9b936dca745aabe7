//! Work that does not fit into one entry.

use futures::future::join_all;
use lock_api::path;

use crate::scripted::*;

const READERS: usize = 20;

/// Leaves each entry room for only a few responses and events.
async fn make_entries_small(client: &Client) {
    let small = json!({"expiry_cap": 1});
    client.post(path::SETTINGS, &small).await.expect(200);
}

fn reader() -> Acquire {
    Acquire::waiting("file").with("mode", "shared")
}

#[test]
fn writer_does_not_overtake_readers_whose_grants_take_several_entries() {
    script(3, async |cluster| {
        let (leader, client) = (cluster.leader().await, cluster.among(NODES));
        make_entries_small(&client).await;
        let held = client.granted(&Acquire::new("file")).await;
        let mut readers = Vec::new();
        for number in 0..READERS {
            readers.push(cluster.at(number % 3).queue_up(&reader()).await);
        }
        let writer = client.queue_up(&Acquire::waiting("file")).await;
        cluster.at(leader).release(&held).await;
        let lock = cluster.at(leader).lock("file").await;
        assert!(
            lock["holder_count"].as_u64() < Some(READERS as u64),
            "{lock}"
        );

        let readers = within(seconds(1), "all readers get the lock", join_all(readers)).await;
        for reader in readers {
            assert!(!writer.is_finished());
            client.release(&reader.unwrap()).await;
        }
        within(seconds(1), "the writer's grant", writer)
            .await
            .unwrap();
    });
}

#[test]
fn acquire_gets_a_lock_whose_expired_holders_take_several_entries() {
    script(3, async |cluster| {
        let leader = cluster.leader().await;
        let client = cluster.at(leader);
        make_entries_small(&client).await;
        let mut leases = Vec::new();
        for _ in 0..READERS {
            leases.push(client.granted(&reader().ttl_ms(5_000)).await.lease);
        }
        // All leases get the same deadline. Slow disks make the expiry of one after the other take seconds.
        let renewal = json!({"leases": leases});
        client.post(path::RENEW, &renewal).await.expect(200);
        NODES
            .into_iter()
            .for_each(|node| cluster.set_disk(node, Disk::Slow(millis(100))));
        sleep(millis(5_300)).await;
        let follower = cluster.at(others(leader)[0]);
        follower.acquire(&Acquire::new("file")).await.expect(200);
    });
}

#[test]
fn light_request_overtakes_a_backlog_of_heavy_ones() {
    script(3, async |cluster| {
        let client = cluster.at(cluster.leader().await);
        client.granted(&Acquire::new("0")).await;
        let locks = Value::from_iter((0..1_000).map(|it| json!({"name": it.to_string()})));
        let heavy = json!({"locks": locks});
        let backlog = join_all((0..30).map(|_| client.post(path::ACQUIRE, &heavy)));
        let light = async {
            sleep(millis(20)).await;
            client.acquire(&Acquire::new("light")).await
        };
        let (backlog, light) = tokio::join!(backlog, light);
        assert!(backlog.iter().all(|it| it.text("code") == "lock_held"));
        let is_later = |it: &&Response| it.position("position") > light.position("position");
        assert!(backlog.iter().filter(is_later).count() > 15);
    });
}
