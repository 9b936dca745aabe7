//! Sizes and delays at which work that is split, or takes turns, could cost a lease or a place.

use futures::future::join_all;
use lock_api::path;
use test_support::properties::seeds;

use crate::campaign::test_seeds;
use crate::progress::{Plan, Size, check_progress};
use crate::scripted::*;

/// Begins with one client of each kind and syncs of 300 ms.
fn assert_progress(change: impl FnOnce(&mut Plan)) {
    let mut plan = Plan {
        sync_ms: 300,
        trip_ms: 0,
        slow_nodes: NODES.to_vec(),
        has_crash: false,
        ttl: seconds(15),
        leases: size(1, 1),
        clients: 1,
        leavers: size(1, 1),
        waiters: size(1, 1),
        nodes_of_waiters: vec![0],
        repeat_after: seconds(55),
    };
    change(&mut plan);
    test_seeds(seeds(1), async |world| check_progress(world, plan).await);
}

fn size(count: u64, locks: u64) -> Size {
    Size { count, locks }
}

/// No two requests for these locks fit into one turn.
fn large_list() -> Value {
    Value::from_iter((0..520).map(|it| json!({"name": it.to_string(), "mode": "shared"})))
}

#[test]
fn renewals_of_many_large_leases_take_hardly_longer_than_one() {
    test_seeds(seeds(1), async |world| {
        let cluster = Cluster::begin_large(world, None).await;
        let client = cluster.at(cluster.leader().await);
        let (acquire, mut renewals) = (json!({"locks": large_list()}), Vec::new());
        for _ in 0..60 {
            let granted = client.post(path::ACQUIRE, &acquire).await.expect(200);
            renewals.push(json!({"lease": granted["lease"]}));
        }
        let _slow = cluster.slow_down(&NODES, Slow::Syncs(300));
        let answers = join_all(renewals.iter().map(|it| client.post(path::RENEW, it)));
        for answer in within(seconds(1), "all leases are renewed", answers).await {
            answer.expect(200);
        }
    });
}

#[test]
fn client_keeps_many_leases_of_several_locks() {
    assert_progress(|plan| (plan.leases, plan.sync_ms) = (size(500, 8), 1_000));
}

#[test]
fn many_large_waiters_keep_their_places() {
    assert_progress(|plan| plan.waiters = size(130, 520));
}

#[test]
fn large_waiters_that_repeat_their_requests_together_are_not_overtaken() {
    assert_progress(|plan| {
        (plan.leavers, plan.waiters) = (size(40, 520), size(100, 520));
        plan.repeat_after = seconds(20);
    });
}

#[test]
fn key_and_places_outlast_large_waits_that_end_together() {
    assert_progress(|plan| {
        (plan.leavers, plan.waiters) = (size(60, 520), size(1, 2));
        (plan.sync_ms, plan.repeat_after) = (1_000, seconds(20));
    });
}

#[test]
fn large_waiters_that_disconnect_together_leave_within_a_few_commits() {
    test_seeds(seeds(1), async |world| {
        let cluster = Cluster::begin_large(world, None).await;
        let client = cluster.at(cluster.leader().await);
        client.granted(&Acquire::new("0")).await;
        let request = json!({"locks": large_list(), "wait_ms": 60_000});
        let waiting = (0..20).map(|_| client.send(path::ACQUIRE, &request));
        tokio::select! {
            _ = join_all(waiting) => panic!("the requests do not wait"),
            () = until("all wait", async || client.waiters("0").await.len() == 20) => {}
        }
        let _slow = cluster.slow_down(&NODES, Slow::Syncs(300));
        sleep(seconds(3)).await;
        assert_eq!(client.waiters("0").await.len(), 0);
    });
}
