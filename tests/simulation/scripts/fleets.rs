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
