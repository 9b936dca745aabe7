//! The load of many idle clients: holders that renew, and standbys that wait.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::future::join_all;
use lock_client::LockGuard;
use parking_lot::Mutex;
use tokio::task::JoinHandle;

use crate::http::Traffic;
use crate::scripted::*;

/// A holder and the standby for its lock, each with its own client.
struct Pair {
    holder: LockGuard,
    standby: JoinHandle<LockGuard>,
    traffic: [Arc<Mutex<Traffic>>; 2],
}

/// Spreads the starts over 5 s.
async fn start_pairs(cluster: &Cluster, count: u32) -> Vec<Pair> {
    let pairs = join_all((0..count).map(async |number| {
        sleep(seconds(5) * number / count).await;
        let traffic = [Arc::default(), Arc::default()];
        let [first, second] = traffic
            .clone()
            .map(|it| cluster.counted_client(it).lock(format!("job-{number}")));
        // While responses are slow, a new connection and its first response take 2.4 s, which is too long for the default TTL.
        let (first, second) = (first.ttl(seconds(30)), second.wait(seconds(3_600)));
        Pair {
            holder: first.acquire().await.unwrap(),
            standby: tokio::spawn(async move { second.acquire().await.unwrap() }),
            traffic,
        }
    }))
    .await;
    sleep(seconds(3)).await;
    pairs
}

/// Asserts that no client sends more than this during `time`.
async fn assert_traffic(pairs: &[Pair], time: Duration, requests: usize, connections: usize) {
    let clients = || pairs.iter().flat_map(|pair| &pair.traffic);
    clients().for_each(|it| *it.lock() = Traffic::default());
    sleep(time).await;
    let sent = Vec::from_iter(clients().map(|it| *it.lock()));
    assert!(
        sent.iter()
            .all(|it| it.requests <= requests && it.connections <= connections),
        "{sent:?}"
    );
}

async fn assert_prompt_takeovers(pairs: Vec<Pair>) {
    for pair in pairs {
        assert!(!pair.standby.is_finished());
        pair.holder.release().await.unwrap();
        let successor = within(millis(200), "the takeover", pair.standby).await;
        successor.unwrap().release().await.unwrap();
    }
}

#[test]
fn slow_responses_do_not_increase_the_load_of_a_client() {
    script(3, async |cluster| {
        let pairs = start_pairs(cluster, 5).await;
        let (minute, requests) = (seconds(60), 70);
        assert_traffic(&pairs, minute, requests, 0).await;
        let slow = cluster.delay_responses(millis(1_200));
        assert_traffic(&pairs, minute, requests, 20).await;
        drop(slow);
        sleep(seconds(20)).await;
        assert_traffic(&pairs, minute, requests, 0).await;
        assert_prompt_takeovers(pairs).await;
    });
}

#[test]
fn observers_of_an_election_do_not_look_for_the_leader() {
    script(3, async |cluster| {
        cluster.leader().await;
        for _ in 0..5 {
            let traffic = Arc::<Mutex<Traffic>>::default();
            let election = cluster
                .counted_client(traffic.clone())
                .election("job".parse().unwrap());
            election.observe(seconds(1)).take(5).count().await;
            assert_eq!(traffic.lock().probes, 0);
        }
    });
}

#[test]
fn renewals_share_log_entries_except_after_a_grant() {
    script(3, async |cluster| {
        let client = cluster.at(cluster.leader().await);
        let mut grants = Vec::new();
        for number in 0..50 {
            let request = Acquire::new(&format!("job-{number}")).with("ttl_ms", 15_000);
            let grant = client.granted(&request).await;
            within(millis(50), "the first renewal", client.renew(&grant)).await;
            grants.push(grant);
        }
        sleep(seconds(3)).await;
        let mut indexes = join_all(grants.iter().zip(0..).map(async |(grant, number)| {
            sleep(millis(10 * number)).await;
            let renewal = within(millis(150), "a renewal", client.renew(grant)).await;
            renewal.position("position").unwrap().0
        }))
        .await;
        indexes.dedup();
        assert!(indexes.len() <= 15, "{indexes:?}");
    });
}

/// The number of entries that the leader adds to its log during `time`.
async fn count_entries(cluster: &Cluster, time: Duration) -> u64 {
    let leader = cluster.leader().await;
    let last = || cluster.progress(leader).unwrap().last_log_index.unwrap();
    let before = last();
    sleep(time).await;
    last() - before
}

#[test]
fn idle_clients_of_all_nodes_share_ten_entries_a_second() {
    script(3, async |cluster| {
        let held = cluster.at(0).take("job", 1).await;
        let mut standbys = Vec::new();
        for number in 0..90 {
            sleep(millis(23)).await;
            let client = cluster.at(number % 3).with_timeout(seconds(2));
            standbys.push(tokio::spawn(async move {
                let request = Acquire::waiting("job-0");
                loop {
                    let response = client.acquire(&request).await;
                    response.expect_problem(409, "still_waiting");
                }
            }));
        }
        sleep(seconds(3)).await;
        let entries = count_entries(cluster, seconds(5)).await;
        assert!(entries <= 55, "{entries}");
        assert!(standbys.iter().all(|it| !it.is_finished()));
        cluster.at(0).assert_holds(&held[0]).await;
    });
}

#[test]
fn tombstones_need_no_entries_of_their_own() {
    script(3, async |cluster| {
        let client = cluster.at(0);
        for number in 0..100 {
            let grant = client
                .granted(&Acquire::new(&format!("job-{number}")))
                .await;
            client.release(&grant).await;
            sleep(millis(50)).await;
        }
        sleep(seconds(22)).await;
        // The usual ticks come every 400 ms.
        let entries = count_entries(cluster, seconds(10)).await;
        assert!(entries <= 25, "{entries}");
        assert_eq!(count_entries(cluster, seconds(2)).await, 0);
    });
}

#[test]
fn handoff_after_a_short_wait_takes_one_commit() {
    script(3, async |cluster| {
        let _far = cluster.slow_down(&NODES, Slow::RoundTrips(300));
        let request = || cluster.real_client().lock("job").wait(seconds(60));
        let holder = request().acquire().await.unwrap();
        let next = tokio::spawn(request().acquire());
        // The waiter is in its second poll by then.
        sleep(seconds(3)).await;
        let leader = cluster.leader().await;
        let applied = || cluster.progress(leader).unwrap().applied_index;
        holder.release().await.unwrap();
        let released_at = applied();
        let next = within(millis(200), "the handoff", next).await.unwrap();
        assert!(next.is_ok() && applied() == released_at);
    });
}
