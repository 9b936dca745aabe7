//! Tests a node that can open connections to its peers, while its peers cannot open connections to it.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use faults::Rule;
use serde_json::Value;
use tests::{Acquire, Cluster, Http, Links, others, until};
use tokio::task::JoinSet;

/// The longest allowed time without a grant. A node needs 2 s to notice that a connection gets no answer.
const LONGEST_GAP: Duration = Duration::from_secs(5);

/// Counts the connections between nodes that the node at `http` reports as impossible.
async fn count_blocked(http: &Http) -> usize {
    let view = http.cluster().await;
    view["members"]
        .as_array()
        .unwrap()
        .iter()
        .map(|member| member["cannot_connect_to"].as_array().unwrap().len())
        .sum()
}

/// Spawns a task that acquires locks through a node. The result tracks the longest time between two grants, in ms.
fn lock_again_and_again(http: Http, tasks: &mut JoinSet<()>) -> Arc<AtomicU64> {
    let longest_ms = Arc::new(AtomicU64::new(0));
    let found = longest_ms.clone();
    let http = http.with_timeout_ms(500);
    tasks.spawn(async move {
        let mut granted_at = Instant::now();
        loop {
            let lock = Acquire::new(&format!("again-{:x}", rand::random::<u64>()));
            if lock.send(&http).await.status == 200 {
                let gap_ms = granted_at.elapsed().as_millis().try_into().unwrap();
                found.fetch_max(gap_ms, Ordering::Relaxed);
                granted_at = Instant::now();
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    });
    longest_ms
}

/// Blocks all connections to a node for a while. Returns each other node's longest time without a grant.
async fn shut_out_the_others(cluster: &Cluster, links: &Links, node: usize) -> [Duration; 2] {
    let others = others(node);
    let mut tasks = JoinSet::new();
    let gaps = others.map(|other| lock_again_and_again(cluster.http(other), &mut tasks));
    links.set([node], Rule::HalfOpen);

    let seen_by = cluster.http(others[0]);
    let is_shown = async || count_blocked(&seen_by).await == 2;
    until("a node shows what is blocked", is_shown).await;
    let address = links.addresses[node].to_string();
    let has_logged = |logging: usize, what: &str| {
        let log = cluster.log(logging);
        log.lines()
            .filter(|line| line.contains(what))
            .filter(|line| line.contains(&address))
            .count()
            == 1
    };
    let [begin, end] = ["cannot open connections to", "can open connections to"];
    for logging in others {
        until("the others log it", async || has_logged(logging, begin)).await;
    }
    links.mend();
    for logging in others {
        until("the others log the end", async || has_logged(logging, end)).await;
        assert!(has_logged(logging, begin), "it is logged once");
    }
    let is_over = async || count_blocked(&seen_by).await == 0;
    until("nothing is shown as blocked", is_over).await;
    gaps.map(|gap_ms| Duration::from_millis(gap_ms.load(Ordering::Relaxed)))
}

async fn term(cluster: &Cluster) -> Value {
    cluster.http(0).cluster().await["term"].clone()
}

#[tokio::test]
async fn node_behind_a_firewall_costs_no_leader() {
    let mut cluster = Cluster::builder(3).prepare();
    let links = cluster.link_peers();
    cluster.restart_all_and_wait().await;
    let leader = cluster.leader().await;
    let before = term(&cluster).await;
    for node in [leader, (leader + 1) % 3] {
        let gaps = shut_out_the_others(&cluster, &links, node).await;
        println!("no lock for {gaps:?}");
        assert!(gaps.iter().all(|gap| *gap < LONGEST_GAP), "{gaps:?}");
    }
    assert_eq!(term(&cluster).await, before);
}
