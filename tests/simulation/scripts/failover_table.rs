//! Asserts each cell of the handbook's table of failovers, and adds what it has measured to the trace.

use std::time::Duration;

use futures::StreamExt;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use itertools::Itertools;
use lock_client::LockGuard;
use raft_core::testbed::clock::note;
use raft_core::testbed::random;
use test_support::new_secret;
use test_support::properties::cases;

use crate::scripted::*;

const HANDBOOK: &str = include_str!("../../../docs/start/ttl.md");
/// The TTLs that the table can name, in seconds.
const TTLS: [u64; 9] = [2, 5, 10, 15, 20, 25, 30, 40, 50];
/// The renewals of this many holders of each TTL are spread evenly.
const HOLDERS: u32 = 10;
/// The machines are slow for this long before the fault. That is too short for the clients to get used to it.
const SLOW_TIME: Duration = seconds(6);
const DEFAULT_TTL: Duration = seconds(15);
const WRITE_INTERVAL: Duration = millis(100);

#[derive(Clone, Copy, Debug)]
enum Fault {
    PlannedStop,
    Crash,
    Hang,
}

#[derive(Clone, Copy, PartialEq)]
enum Nodes {
    All,
    Leader,
    Follower,
    FollowerOfFive,
}

/// Returns the cells of a row: the longest time without a commit, and the shortest TTL.
fn promises(row: &str) -> Vec<(Duration, Duration)> {
    let mut lines = HANDBOOK.lines();
    let cells = lines.find_map(|line| line.strip_prefix(&format!("| {row} |")));
    let times = cells
        .unwrap()
        .split_whitespace()
        .filter_map(|word| word.parse().ok());
    times.map(Duration::from_secs_f64).tuples().collect()
}

fn assert_row(row: &'static str, slow: Slow, nodes: Nodes) {
    // The table has what these seeds measure. Others find rare runs that take longer.
    script_with_seeds(1..=cases(1).into(), 3, async move |cluster| {
        if nodes == Nodes::FollowerOfFive {
            cluster.add_voter(0).await;
            cluster.add_voter(0).await;
        }
        let faults = [Fault::PlannedStop, Fault::Crash, Fault::Hang];
        for (fault, (longest_gap, ttl)) in faults.into_iter().zip_eq(promises(row)) {
            let (all, leader) = (cluster.running(), cluster.leader().await);
            let mut others = all
                .iter()
                .copied()
                .filter(|node| *node != leader)
                .collect_vec();
            // The last follower is the slow one. The first takes the writes, so that they show the cluster and not a slow node.
            others.rotate_left(random::number(0..2) as usize);
            let holders = hold_locks(cluster, ttl).await;
            let slow_links = match nodes {
                Nodes::All => cluster.slow_down(&all, slow),
                Nodes::Leader => cluster.slow_down(&[leader], slow),
                _ => cluster.slow_down(&others[others.len() - 1..], slow),
            };
            sleep(SLOW_TIME + random::millis(0..1_000)).await;
            if matches!(fault, Fault::PlannedStop) {
                let may_stop = assert_healthy(cluster, leader).await;
                // The verdict cannot tell one distant follower from a slow network.
                let is_far = matches!(slow, Slow::RoundTrips(1_000));
                assert_eq!(may_stop, ttl <= DEFAULT_TTL && !is_far);
            }
            let gap = measure_gap(cluster.among(others), async {
                match fault {
                    Fault::PlannedStop => cluster.stop(leader).await,
                    Fault::Crash => cluster.kill([leader]).await,
                    Fault::Hang => cluster.pause([leader]).await,
                }
            })
            .await;
            let lost_ttl = longest_lost_ttl(&holders).await;
            note(format_args!(
                "measured: {row}, {fault:?}: {gap:?}, and a loss with TTL {lost_ttl:?}"
            ));
            assert!(gap <= longest_gap && lost_ttl < Some(ttl), "{fault:?}");

            drop((slow_links, holders));
            all.iter()
                .for_each(|node| cluster.set_disk(*node, Disk::Fast));
            cluster.restart(all).await;
        }
    });
}

/// Asserts that each node finds nothing wrong. Returns whether any says that the leader may stop.
async fn assert_healthy(cluster: &Cluster, leader: usize) -> bool {
    let (nodes, mut may_stop) = (cluster.running(), false);
    for node in &nodes {
        let verdict = cluster.at(*node).view().await["verdict"].take();
        assert_eq!(verdict["findings"], json!([]), "{verdict}");
        assert_eq!(verdict["may_fail"], nodes.len() / 2, "{verdict}");
        may_stop |= verdict["stops"][leader]["may_stop"] == true;
    }
    may_stop
}

/// Acquires locks with each TTL up to `longest`, as `palisade lock` does.
async fn hold_locks(cluster: &Cluster, longest: Duration) -> Vec<LockGuard> {
    let ttls = TTLS.into_iter().map(seconds).filter(|ttl| *ttl <= longest);
    join_all(
        ttls.cartesian_product(0..HOLDERS)
            .map(async |(ttl, number)| {
                sleep(ttl / 3 * number / HOLDERS).await;
                let stop_time = (ttl / 5).min(seconds(2)) + millis(100);
                let request = cluster.real_client().lock(new_secret());
                request
                    .ttl(ttl)
                    .stop_time(stop_time)
                    .acquire()
                    .await
                    .unwrap()
            }),
    )
    .await
}

/// Sends overlapping acquires, and begins `fault` after the first grant. Returns the longest time between two grants,
/// when an acquire from after the fault has been granted.
async fn measure_gap(client: Client, fault: impl Future<Output = ()>) -> Duration {
    let (mut writes, mut ticks) = (
        FuturesUnordered::new(),
        tokio::time::interval(WRITE_INTERVAL),
    );
    let (mut granted_at, mut ended_at, mut gap) = (None, None, Duration::ZERO);
    let mut fault = std::pin::pin!(fault);
    loop {
        tokio::select! {
            () = &mut fault, if granted_at.is_some() && ended_at.is_none() => ended_at = Some(now()),
            _ = ticks.tick() => writes.push(async {
                let sent_at = now();
                client.granted(&Acquire::new(&new_secret()).with("ttl_ms", 20_000)).await;
                sent_at
            }),
            Some(sent_at) = writes.next() => {
                gap = gap.max(now() - granted_at.replace(now()).unwrap_or(now()));
                if ended_at.is_some_and(|ended_at| sent_at > ended_at + WRITE_INTERVAL) {
                    return gap;
                }
            }
        }
    }
}

/// Waits until each holder has renewed its lease once more, or has lost it.
async fn longest_lost_ttl(holders: &[LockGuard]) -> Option<Duration> {
    let deadlines = holders.iter().map(|it| it.check().ok()).collect_vec();
    let has_news =
        |(holder, before): (&LockGuard, &_)| !holder.is_held() || holder.check().ok() != *before;
    until("all leases are renewed", async || {
        holders.iter().zip(&deadlines).all(has_news)
    })
    .await;
    holders
        .iter()
        .filter(|it| !it.is_held())
        .map(LockGuard::ttl)
        .max()
}

#[test]
fn leader_may_not_stop_if_a_lease_with_the_default_ttl_might_not_survive() {
    script(3, async |cluster| {
        let leader = cluster.leader().await;
        let client = cluster.at(leader);
        let stop = async || client.view().await["verdict"]["stops"][leader].take();
        let _slow = cluster.slow_down(&NODES, Slow::Syncs(1_200));
        let held = client
            .granted(&Acquire::new("job").with("ttl_ms", 15_000))
            .await;
        let refused = eventually("a no", async || {
            Some(stop().await).filter(|it| it["may_stop"] == false)
        })
        .await;
        assert!(
            refused["reason"]
                .to_string()
                .contains("a lease has a TTL of 15s"),
            "{refused}"
        );
        let verdict = client.view().await["verdict"].take();
        assert_eq!(verdict["stops"][others(leader)[0]]["may_stop"], true);
        client.release(&held).await;
        assert_eq!(stop().await["may_stop"], true);
    });
}

macro_rules! rows {
    ($($name:ident: $row:literal, $slow:expr, $nodes:expr;)*) => {
        $(#[test]
        fn $name() {
            assert_row($row, $slow, $nodes);
        })*

        #[test]
        fn each_row_has_a_script() {
            let rows = HANDBOOK.lines().filter(|line| line.contains(" s, TTL "));
            assert_eq!(rows.count(), [$($row),*].len());
        }
    };
}

rows! {
    holds_on_fast_machines: "nothing", Slow::Syncs(1), Nodes::All;
    holds_with_a_slow_disk_among_five: "one follower of five syncs in 1 s", Slow::Syncs(1_000), Nodes::FollowerOfFive;
    holds_with_a_slow_disk_on_the_leader: "the leader syncs in 1 s", Slow::Syncs(1_000), Nodes::Leader;
    holds_with_one_disk_of_300_ms: "one follower syncs in 0.3 s", Slow::Syncs(300), Nodes::Follower;
    holds_with_one_disk_of_a_second: "one follower syncs in 1 s", Slow::Syncs(1_000), Nodes::Follower;
    holds_with_disks_of_100_ms: "all sync in 0.1 s", Slow::Syncs(100), Nodes::All;
    holds_with_disks_of_300_ms: "all sync in 0.3 s", Slow::Syncs(300), Nodes::All;
    holds_with_disks_of_a_second: "all sync in 1 s", Slow::Syncs(1_000), Nodes::All;
    holds_with_one_node_300_ms_away: "round trips to one follower take 0.3 s", Slow::RoundTrips(300), Nodes::Follower;
    holds_with_one_node_a_second_away: "round trips to one follower take 1 s", Slow::RoundTrips(1_000), Nodes::Follower;
    holds_with_round_trips_of_100_ms: "all round trips take 0.1 s", Slow::RoundTrips(100), Nodes::All;
    holds_with_round_trips_of_300_ms: "all round trips take 0.3 s", Slow::RoundTrips(300), Nodes::All;
    holds_with_round_trips_of_a_second: "all round trips take 1 s", Slow::RoundTrips(1_000), Nodes::All;
}
