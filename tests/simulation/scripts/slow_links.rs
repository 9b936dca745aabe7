//! Links with little bandwidth, or with packet loss. The random search `catch_up` combines these conditions.

use futures::future::join_all;
use lock_api::path;

use crate::catch_up::{Plan, check_catch_up};
use crate::scripted::*;

/// The other follower is down, so the cluster needs the slow one.
const NEEDED: Plan = Plan {
    kbit_per_second: 2_000,
    trip_ms: 0,
    lost: 0,
    kilobytes: 600,
    writers: 250,
    is_purged: false,
    has_new_leader: false,
    is_needed: true,
};

fn catch_up(plan: Plan) {
    let seeds = test_support::properties::seeds(1);
    crate::campaign::test_seeds(seeds, async move |world| check_catch_up(world, plan).await);
}

fn large_request(number: usize) -> Acquire {
    let request = Acquire::new(&format!("lock-{number}")).ttl_ms(600_000);
    request.with("value", "v".repeat(4_000))
}

#[test]
fn follower_catches_up_over_a_distant_link_that_loses_packets() {
    catch_up(Plan {
        trip_ms: 140,
        lost: 20,
        ..NEEDED
    });
}

#[test]
fn snapshot_arrives_although_a_chunk_takes_longer_than_its_timeout() {
    catch_up(Plan {
        kbit_per_second: 256,
        is_purged: true,
        ..NEEDED
    });
}

#[test]
fn large_entry_commits_over_thin_links_without_an_election() {
    script(3, async |cluster| {
        let leader = cluster.leader().await;
        let client = cluster.at(leader);
        let term = || cluster.progress(leader).unwrap().term;
        let term_before = term();
        let _thin = NODES.map(|node| cluster.disturb_from(node, Disturbance::Carries(1_000)));
        // Requests that arrive together share a few large entries.
        let requests = Vec::from_iter((0..125).map(large_request));
        join_all(
            requests
                .iter()
                .map(|it| client.send(path::ACQUIRE, &it.body)),
        )
        .await;
        sleep(seconds(5)).await;
        for request in &requests {
            assert!(!client.is_free(request.lock()).await);
        }
        assert_eq!(term(), term_before);
    });
}

#[test]
fn follower_keeps_what_it_got_before_each_reset() {
    script(3, async |cluster| {
        let leader = cluster.leader().await;
        let [slow, _] = others(leader);
        cluster.kill([slow]).await;
        let client = cluster.at(leader);
        for number in 0..75 {
            client.granted(&large_request(number)).await;
        }
        let _thin = cluster.disturb_to(slow, Disturbance::Carries(256));
        cluster.run([slow]).await;
        // The link needs 10 s for all of it.
        for _ in 0..6 {
            sleep(seconds(5)).await;
            cluster.reset_connections(slow);
        }
        within(
            seconds(3),
            "the follower serves",
            cluster.until_ready([slow]),
        )
        .await;
    });
}
