//! When nodes die, holders and waiters notice a delay and nothing else.

use std::time::Duration;

use lock_api::path;

use crate::scripted::*;

/// Cluster time has whole milliseconds, and several timestamps are rounded.
const ROUNDING: Duration = millis(5);

#[test]
fn locks_are_granted_soon_after_the_leader_dies() {
    script(3, async |cluster| {
        // The followers would wait for this long if they did not ask the leader's machine.
        cluster.set_election_timeout_ms(2_000).await;
        let leader = cluster.leader().await;
        let client = cluster.among(others(leader)).with_timeout(millis(200));
        cluster.kill([leader]).await;
        within(seconds(1), "a grant", client.granted(&Acquire::new("job"))).await;
    });
}

#[test]
fn waiters_are_granted_once_when_the_leader_dies() {
    script(3, async |cluster| {
        // The leader dies before the release, at each step of its way, and after it.
        for death in [0, 2, 4, 6, 8, 10, 12, 100].map(millis) {
            let leader = cluster.leader().await;
            let [through, other] = others(leader).map(|node| cluster.at(node));
            let grants = async || other.metric("palisade_grants_total").await.unwrap_or(0.0);
            let earlier_grants = grants().await;
            let held = through.granted(&Acquire::new("job")).await;
            // The first waiter waits in a single request. The second waiter polls.
            let [parked, polling] = [(); 2].map(|()| Acquire::waiting("job"));
            let parked_waits = through.queue_once(&parked).await;
            let impatient = through.clone().with_timeout(millis(200));
            let polls = impatient.queue_up(&polling).await;

            let dies = async {
                sleep(death).await;
                cluster.kill([leader]).await;
            };
            tokio::join!(through.release(&held), dies);
            let first = parked_waits.await.unwrap().unwrap().expect(200);
            // A repeat on the other node, as after a lost answer, returns the same grant.
            let again = other.granted(&parked).await;
            assert_eq!(again.token, first["token"]);
            through.release(&again).await;
            let second = polls.await.unwrap();
            assert_eq!(other.granted(&polling).await.token, second.token);
            other.release(&second).await;
            assert_eq!(grants().await - earlier_grants, 3.0);
            assert_eq!(other.get("/v1/leases").await.body["leases"], json!([]));
            cluster.restart([leader]).await;
        }
    });
}

#[test]
fn waiters_for_one_of_two_locks_keep_their_order_when_all_nodes_die() {
    script(3, async |cluster| {
        let client = cluster.among(NODES);
        let held = client.take("gpu", 2).await;
        let either = || Acquire::waiting("gpu-0").or("gpu-1");
        let first = client.queue_up(&either()).await;
        let second = client.queue_up(&Acquire::waiting("gpu-1")).await;
        // The earlier requests come back from a snapshot, and the last one from the log.
        for node in NODES {
            cluster
                .at(node)
                .post(path::SNAPSHOT, &json!({}))
                .await
                .expect(200);
        }
        let third = client.queue_up(&either()).await;
        sleep(seconds(1)).await;
        cluster.kill(NODES).await;
        cluster.restart(NODES).await;
        sleep(seconds(1)).await;

        let mut last = held[1].clone();
        for waiter in [first, second, third] {
            client.release(&last).await;
            last = within(seconds(1), "a grant", waiter).await.unwrap();
            assert_eq!(last.lock, "gpu-1");
        }
        client.release(&held[0]).await;
        assert!(client.is_free("gpu-0").await);
    });
}

/// The remaining time of a lease, read at some moment between `not_before` and `not_after`.
#[derive(Clone, Copy, Debug)]
struct Remaining {
    not_before: Duration,
    not_after: Duration,
    time: Duration,
}

impl Remaining {
    /// Cluster time advances with log entries, so this writes one first.
    async fn of(lock: &str, client: &Client) -> Self {
        let not_before = now();
        let marker = format!("marker-{}", not_before.as_millis());
        client.granted(&Acquire::new(&marker)).await;
        let lock = client.lock(lock).await;
        Self {
            not_before,
            not_after: now(),
            time: millis(holder(&lock)["remaining_ms"].as_u64().unwrap()),
        }
    }

    /// Checks that the remaining time has not grown from `self` to `later`, and has shrunk by at most `counted`.
    fn assert_right_before(self, later: Self, counted: Duration) {
        assert!(
            later.time <= self.time,
            "time was given back: {self:?} {later:?}"
        );
        assert!(
            later.time + counted + ROUNDING >= self.time,
            "more time was taken than {counted:?}: {self:?} {later:?}"
        );
    }
}

#[test]
fn remaining_time_neither_shrinks_nor_comes_back_over_failovers() {
    script(3, async |cluster| {
        let client = cluster.among(NODES);
        client.granted(&Acquire::new("job")).await;
        for _ in 0..3 {
            let before = Remaining::of("job", &client).await;
            sleep(seconds(2)).await;
            let last = Remaining::of("job", &client).await;
            assert!(
                last.time + seconds(2) <= before.time + ROUNDING,
                "time stands still"
            );
            let leader = cluster.leader().await;
            cluster.kill([leader]).await;
            let next = Remaining::of("job", &client).await;
            last.assert_right_before(next, next.not_after - last.not_before);
            cluster.restart([leader]).await;
        }
    });
}

/// Asserts that a short lease outlasts an outage, of which at most `counted` passes in cluster time.
async fn assert_lease_outlasts(
    cluster: &Cluster,
    counted: Duration,
    outage: impl Future<Output = ()>,
) {
    let client = cluster.among(NODES);
    let held = client
        .granted(&Acquire::new("job").with("ttl_ms", 6_000))
        .await;
    let before = Remaining::of("job", &client).await;
    outage.await;
    let down = now();
    sleep(seconds(10)).await;
    let up = now();
    cluster.restart(NODES).await;
    let after = Remaining::of("job", &client).await;
    let served = (down - before.not_before) + (after.not_after - up);
    before.assert_right_before(after, served + counted);
    client.renew(&held).await.expect(200);
}

#[test]
fn time_does_not_count_while_all_nodes_are_down() {
    script(3, async |cluster| {
        assert_lease_outlasts(cluster, Duration::ZERO, cluster.kill(NODES)).await;
    });
}

#[test]
fn time_counts_for_a_second_at_most_without_a_quorum() {
    script(3, async |cluster| {
        let followers = others(cluster.leader().await);
        assert_lease_outlasts(cluster, seconds(1), cluster.kill(followers)).await;
    });
}

#[test]
fn time_counts_for_a_second_at_most_while_all_nodes_hang() {
    script(3, async |cluster| {
        let leader = cluster.leader().await;
        let all_hang = async {
            cluster.pause(others(leader)).await;
            // The leader writes an entry twice a second, so an entry is uncommitted when the leader is paused.
            sleep(millis(700)).await;
            cluster.pause([leader]).await;
        };
        assert_lease_outlasts(cluster, seconds(1), all_hang).await;
    });
}
