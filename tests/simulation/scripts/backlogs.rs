//! Voters that have stored many entries, and need a long time to apply them.

use std::time::Duration;

use lock_api::path;

use crate::scripted::*;

const APPLY_TIME: Duration = millis(400);
/// These are applied after 20 s.
const ENTRIES: usize = 50;

/// Returns the leader, the follower that has the first turn in an election if all is well, and the other follower.
async fn roles(cluster: &Cluster) -> [usize; 3] {
    let leader = cluster.leader().await;
    let [one, other] = others(leader);
    if cluster.node_id(one).await.as_str() < cluster.node_id(other).await.as_str() {
        [leader, one, other]
    } else {
        [leader, other, one]
    }
}

async fn give_backlog(cluster: &Cluster, nodes: &[usize]) {
    for node in nodes {
        cluster.set_apply_time(*node, APPLY_TIME);
    }
    let leader = cluster.leader().await;
    cluster.at(leader).take("backlog", ENTRIES).await;
    sleep(seconds(2)).await;
}

async fn assert_write(cluster: &Cluster, node: usize, limit: Duration) {
    let (client, request) = (cluster.at(node), Acquire::new("after"));
    within(limit, "a write", client.granted(&request)).await;
}

#[test]
fn current_follower_wins_after_a_crash() {
    script(3, async |cluster| {
        let [leader, slow, current] = roles(cluster).await;
        give_backlog(cluster, &[slow]).await;
        cluster.kill([leader]).await;
        assert_eq!(cluster.leader_after(leader).await, current);
        assert_write(cluster, current, millis(500)).await;
    });
}

#[test]
fn current_follower_takes_over_from_a_leader_that_hangs() {
    script(3, async |cluster| {
        let [leader, slow, current] = roles(cluster).await;
        give_backlog(cluster, &[slow]).await;
        cluster.pause([leader]).await;
        assert_eq!(cluster.leader_after(leader).await, current);
    });
}

#[test]
fn leader_that_stops_hands_over_to_the_current_follower() {
    script(3, async |cluster| {
        let [leader, slow, current] = roles(cluster).await;
        give_backlog(cluster, &[slow]).await;
        // So the other follower is the first to store each entry.
        cluster.set_disk(current, Disk::Slow(millis(30)));
        let (_, new) = tokio::join!(cluster.stop(leader), cluster.leader_after(leader));
        assert_eq!(new, current);
        assert_write(cluster, current, millis(500)).await;
    });
}

#[test]
fn transfer_chooses_the_near_follower() {
    script(3, async |cluster| {
        let [leader, far, near] = roles(cluster).await;
        let _far = cluster.slow_down(&[far], Slow::RoundTrips(140));
        cluster.set_disk(near, Disk::Slow(millis(300)));
        sleep(seconds(6)).await;
        let transferred = cluster.at(leader).post(path::TRANSFER, &json!({})).await;
        transferred.expect(200);
        assert_eq!(cluster.leader().await, near);
    });
}

/// The follower has no measurement yet, and the others hardly have a report of it.
#[test]
fn follower_that_has_just_restarted_with_a_backlog_does_not_win() {
    script(3, async |cluster| {
        for (round, pause_ms) in [0, 300].into_iter().enumerate() {
            let [leader, slow, current] = roles(cluster).await;
            cluster.kill([slow]).await;
            cluster.at(leader).take(&format!("{round}"), ENTRIES).await;
            sleep(seconds(2)).await;
            cluster.set_apply_time(slow, APPLY_TIME);
            cluster.run([slow]).await;
            until("the follower has the log", async || {
                let last = |node| Some(cluster.progress(node)?.last_log_index);
                last(slow) == last(leader)
            })
            .await;
            sleep(millis(pause_ms)).await;
            let progress = cluster.progress(slow).unwrap();
            assert!(progress.applied_index.map(|it| it + 20) < progress.last_log_index);
            cluster.kill([leader]).await;
            assert_eq!(cluster.leader_after(leader).await, current, "{pause_ms}");
            cluster.set_apply_time(slow, Duration::ZERO);
            cluster.restart(NODES).await;
            sleep(seconds(1)).await;
        }
    });
}

#[test]
fn only_follower_that_can_win_hands_over_without_applying_its_backlog() {
    script(3, async |cluster| {
        let [leader, slow, current] = roles(cluster).await;
        give_backlog(cluster, &[slow]).await;
        let _cut = cluster.disturb_between([leader, current], Disturbance::HoldsBack);
        let held = cluster.at(leader).granted(&Acquire::new("job")).await;
        cluster.kill([leader]).await;
        assert_write(cluster, current, seconds(2)).await;
        assert_eq!(cluster.leader().await, current);
        cluster.at(current).assert_holds(&held).await;
    });
}

#[test]
fn longest_log_does_not_win_while_a_current_voter_can() {
    script(3, async |cluster| {
        cluster.add_voter(0).await;
        cluster.add_voter(0).await;
        let [leader, slow, _] = roles(cluster).await;
        give_backlog(cluster, &[slow]).await;
        let mut current = cluster.running();
        current.retain(|node| ![leader, slow].contains(node));
        let cut = |node: &usize| cluster.disturb_between([leader, *node], Disturbance::HoldsBack);
        let _cuts = Vec::from_iter(current.iter().map(cut));
        let (client, request) = (cluster.at(leader), Acquire::new("job"));
        let uncommitted = tokio::time::timeout(millis(50), client.acquire(&request));
        assert!(uncommitted.await.is_err());
        let last = |node| cluster.progress(node).unwrap().last_log_index;
        assert!(current.iter().all(|node| last(*node) < last(slow)));
        cluster.kill([leader]).await;
        assert_ne!(cluster.leader_after(leader).await, slow);
    });
}

#[test]
fn followers_that_all_have_a_backlog_elect_a_leader_and_keep_it() {
    script(3, async |cluster| {
        let [leader, one, other] = roles(cluster).await;
        give_backlog(cluster, &[one, other]).await;
        cluster.kill([leader]).await;
        let new = within(seconds(2), "the election", cluster.leader_after(leader)).await;
        let term = cluster.progress(new).unwrap().term;
        assert_write(cluster, new, seconds(25)).await;
        assert_eq!(cluster.progress(new).unwrap().term, term);
    });
}

#[test]
fn leader_that_applies_slowly_hands_over() {
    script(3, async |cluster| {
        let [leader, follower, _] = roles(cluster).await;
        cluster.set_apply_time(leader, APPLY_TIME);
        cluster.at(follower).take("backlog", ENTRIES).await;
        let new = within(seconds(4), "the handover", cluster.leader_after(leader)).await;
        assert_write(cluster, new, millis(500)).await;
    });
}

#[test]
fn leader_that_pauses_for_a_sync_of_its_state_stays() {
    script(3, async |cluster| {
        let [leader, follower, _] = roles(cluster).await;
        cluster.set_apply_time(leader, seconds(2));
        cluster.at(follower).take("first", 1).await;
        cluster.set_apply_time(leader, Duration::ZERO);
        sleep(seconds(4)).await;
        assert_eq!(cluster.leader().await, leader);
    });
}

#[test]
fn follower_is_unhealthy_until_it_has_applied_its_backlog() {
    script(3, async |cluster| {
        let [leader, slow, _] = roles(cluster).await;
        let transfer = json!({"to_node_id": cluster.node_id(slow).await});
        let is_healthy = |node| cluster.progress(node).unwrap().health.can_serve();
        give_backlog(cluster, &[slow]).await;
        let rejected = cluster.at(leader).post(path::TRANSFER, &transfer).await;
        assert!(rejected.text("detail").contains("apply"), "{rejected:?}");
        sleep(seconds(2)).await;
        assert!(!is_healthy(slow) && is_healthy(leader));

        cluster.set_apply_time(slow, Duration::ZERO);
        until("it has caught up", async || is_healthy(slow)).await;
        let transferred = cluster.at(leader).post(path::TRANSFER, &transfer).await;
        transferred.expect(200);
    });
}

#[test]
fn machine_that_is_equally_slow_on_all_nodes_is_healthy() {
    script(3, async |cluster| {
        let leader = cluster.leader().await;
        let term = cluster.progress(leader).unwrap().term;
        for node in NODES {
            cluster.set_apply_time(node, millis(1_300));
        }
        let watch = async {
            for _ in 0..100 {
                sleep(millis(100)).await;
                for progress in NODES.map(|node| cluster.progress(node).unwrap()) {
                    assert_eq!((progress.term, progress.health.sickness()), (term, None));
                }
            }
        };
        let client = cluster.at(leader);
        tokio::join!(watch, client.take("slow", 5));
    });
}
