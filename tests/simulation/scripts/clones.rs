//! Two processes with one node id, and the legitimate situations that look similar.

use lock_api::path;
use test_support::properties::seeds;

use crate::clones::{CLONE, ClonedMachine, DETECTION_TIME};
use crate::scripted::*;

async fn follower(cluster: &Cluster) -> usize {
    others(cluster.leader().await)[0]
}

/// Clones a running node, and boots the clone.
async fn boot_clone(cluster: &Cluster, original: usize) -> ClonedMachine {
    let clone = cluster.clone_machine(original);
    cluster.run([CLONE]).await;
    sleep(DETECTION_TIME).await;
    clone
}

/// Shuts a node down, and lets its clone serve in its place.
async fn replace_by_clone(cluster: &Cluster, original: usize) -> ClonedMachine {
    cluster.stop(original).await;
    let clone = cluster.clone_machine(original);
    cluster.restart([CLONE]).await;
    clone
}

/// Moves node 2 by copying its disk. Its old machine then returns from a network outage, and is rejected.
async fn return_old_machine(cluster: &Cluster) -> ClonedMachine {
    let old = cluster.move_by_copying(2).await;
    old.boot_offline().await;
    cluster.at(1).until_finding("clone", "n2").await;
    sleep(DETECTION_TIME).await;
    old
}

/// Puts each copy into a majority of its own, and restarts the nodes `restarted`.
async fn assert_only_original_votes(
    cluster: &Cluster,
    clone: &ClonedMachine,
    original: usize,
    restarted: &[usize],
) {
    let [partner, third] = others(original);
    let partition = clone.partition_with(partner);
    cluster.kill(restarted.to_vec()).await;
    cluster.run(restarted.to_vec()).await;
    sleep(seconds(15)).await;
    let held = cluster.at(third).granted(&Acquire::new("job")).await;
    for node in [partner, CLONE] {
        let client = cluster.at(node).with_timeout(seconds(30));
        client.acquire(&Acquire::new("job")).await.expect(503);
    }
    drop(partition);
    cluster.until_ready(NODES).await;
    cluster.at(partner).assert_holds(&held).await;
}

async fn reports_clone(client: &Client) -> bool {
    let view = client.view().await;
    let findings = view["verdict"]["findings"].as_array().unwrap();
    findings.iter().any(|it| it["topic"] == "clone")
}

/// Asserts that no node suspects a clone, and that `node` counts for the quorum.
async fn assert_votes_without_alarm(cluster: &Cluster, node: usize) {
    sleep(DETECTION_TIME).await;
    for asked in NODES {
        assert!(!reports_clone(&cluster.at(asked)).await);
        assert!(
            !cluster.log(asked).contains("clone"),
            "{}",
            cluster.log(asked)
        );
    }
    let [stopped, other] = others(node);
    cluster.kill([stopped]).await;
    within(seconds(5), "a grant", cluster.at(other).take("quorum", 1)).await;
}

#[test]
fn clone_is_rejected_and_reported_until_it_stops() {
    script(3, async |cluster| {
        let original = follower(cluster).await;
        let client = cluster.at(others(original)[0]);
        let term = client.view().await["term"].take();
        let clone = boot_clone(cluster, original).await;
        assert_eq!(client.view().await["term"], term);
        assert_only_original_votes(cluster, &clone, original, &[]).await;
        for node in NODES {
            cluster
                .at(node)
                .until_finding("clone", &format!("n{original}"))
                .await;
        }
        cluster.at(CLONE).get(path::READYZ).await.expect(503);
        cluster.kill([CLONE]).await;
        sleep(seconds(35)).await;
        assert!(!reports_clone(&client).await);
    });
}

#[test]
fn clone_of_the_leader_is_rejected() {
    script(3, async |cluster| {
        let original = cluster.leader().await;
        let clone = boot_clone(cluster, original).await;
        assert_only_original_votes(cluster, &clone, original, &[]).await;
    });
}

#[test]
fn clone_that_boots_first_is_replaced_by_its_original() {
    script(3, async |cluster| {
        let clone = replace_by_clone(cluster, 2).await;
        cluster.restart([2]).await;
        sleep(DETECTION_TIME).await;
        assert_only_original_votes(cluster, &clone, 2, &[]).await;
    });
}

#[test]
fn original_does_not_vote_against_writes_that_only_its_clone_has_stored() {
    script(3, async |cluster| {
        let [original, behind] = others(cluster.leader().await);
        let leader = cluster.leader().await;
        replace_by_clone(cluster, original).await;
        let cut = cluster.disturb_between([leader, behind], Disturbance::HoldsBack);
        let held = cluster.at(leader).granted(&Acquire::new("job")).await;
        let slow = cluster.disturb_between([leader, original], Disturbance::HoldsBack);
        cluster.run([original]).await;
        sleep(millis(2_500)).await;
        drop((cut, slow));
        cluster.until_ready(NODES).await;
        cluster.at(behind).assert_holds(&held).await;
    });
}

#[test]
fn clone_stays_rejected_after_it_and_its_peer_restart() {
    script(3, async |cluster| {
        let clone = boot_clone(cluster, 2).await;
        assert_only_original_votes(cluster, &clone, 2, &[0, CLONE]).await;
    });
}

#[test]
fn clone_of_a_node_behind_a_firewall_is_rejected() {
    script(3, async |cluster| {
        let _firewall = cluster.disturb_to(2, Disturbance::HoldsBackRequests);
        cluster.stop(2).await;
        cluster.restart([2]).await;
        sleep(DETECTION_TIME).await;
        let clone = boot_clone(cluster, 2).await;
        assert_only_original_votes(cluster, &clone, 2, &[0]).await;
    });
}

#[test]
fn original_restarts_while_its_clone_runs() {
    script(3, async |cluster| {
        let clone = boot_clone(cluster, 2).await;
        cluster.stop(2).await;
        sleep(seconds(10)).await;
        within(seconds(2), "the restart", cluster.restart([2])).await;
        assert_only_original_votes(cluster, &clone, 2, &[]).await;
    });
}

#[test]
fn rejected_clone_votes_once_it_has_the_address() {
    script(3, async |cluster| {
        let clone = boot_clone(cluster, 2).await;
        cluster.at(0).until_finding("clone", "n2").await;
        cluster.stop(2).await;
        clone.take_address();
        cluster.until_ready([CLONE]).await;
        // Behind a firewall, a marker that was left on its disk would keep it out.
        let _firewall = cluster.disturb_to(CLONE, Disturbance::HoldsBackRequests);
        cluster.kill([1, CLONE]).await;
        cluster.restart([CLONE]).await;
        cluster.at(0).take("job", 1).await;
        assert!(!reports_clone(&cluster.at(0)).await);
    });
}

#[test]
fn rejected_clone_stays_rejected_with_a_new_address() {
    script(3, async |cluster| {
        let clone = boot_clone(cluster, 2).await;
        cluster.configure(CLONE, |own| {
            (own.listen_peer, own.initial_peers) = (Some(cluster.peer_address(12)), None);
        });
        assert_only_original_votes(cluster, &clone, 2, &[0, CLONE]).await;
    });
}

#[test]
fn rejected_clone_with_the_address_does_not_complete_a_quorum() {
    script(3, async |cluster| {
        let clone = boot_clone(cluster, 2).await;
        let _partition = clone.partition_with(0);
        sleep(seconds(5)).await;
        clone.take_address();
        sleep(seconds(15)).await;
        cluster.at(1).granted(&Acquire::new("job")).await;
        let client = cluster.at(0).with_timeout(seconds(30));
        client.acquire(&Acquire::new("job")).await.expect(503);
    });
}

#[test]
fn old_machine_of_a_moved_node_stays_rejected() {
    script(3, async |cluster| {
        let old = return_old_machine(cluster).await;
        assert_only_original_votes(cluster, &old, 2, &[]).await;
    });
}

#[test]
fn dial_from_before_a_move_does_not_readmit_the_old_machine() {
    // The leader's last dial must still be in progress, which depends on the seed.
    script_with_seeds(seeds(6), 3, async |cluster| {
        let old = cluster.move_during_outage(2, millis(1_200)).await;
        sleep(millis(500)).await;
        assert!(!cluster.log(CLONE).contains("can vote again"));
        assert_only_original_votes(cluster, &old, 2, &[]).await;
    });
}

#[test]
fn old_machine_stays_rejected_by_a_peer_that_has_missed_the_move() {
    script(3, async |cluster| {
        cluster.stop(0).await;
        let old = return_old_machine(cluster).await;
        assert_only_original_votes(cluster, &old, 2, &[0]).await;
    });
}

#[test]
fn leader_that_needs_the_old_machine_for_its_quorum_does_not_readmit_it() {
    script(3, async |cluster| {
        cluster.stop(0).await;
        cluster.move_by_copying(2).await;
        let cut = |pair| cluster.disturb_between(pair, Disturbance::HoldsBack);
        let _partition = [[0, 1], [0, 2], [CLONE, 2]].map(cut);
        // While no peer sees both copies, nothing prevents a second quorum.
        let unseen = cut([CLONE, 1]);
        cluster.restart([0, CLONE]).await;
        drop(unseen);
        sleep(seconds(20)).await;
        cluster.at(1).granted(&Acquire::new("job")).await;
        let client = cluster.at(0).with_timeout(seconds(30));
        client.acquire(&Acquire::new("job")).await.expect(503);
    });
}

#[test]
fn old_machine_that_has_exited_at_start_up_stays_rejected() {
    script(3, async |cluster| {
        let old = cluster.move_by_copying(2).await;
        let boot = cluster.run([CLONE]);
        cluster.assert_fails(CLONE, &["already runs"], boot).await;
        assert_only_original_votes(cluster, &old, 2, &[CLONE]).await;
    });
}

#[test]
fn failovers_do_not_replace_a_moved_node_by_its_old_machine() {
    script(3, async |cluster| {
        return_old_machine(cluster).await;
        for node in [0, 1, 0, 1] {
            // The other of the two has no leader meanwhile, and so tries the addresses in its settings.
            cluster.pause([node, 2]).await;
            sleep(seconds(4)).await;
            cluster.restart([node, 2]).await;
            sleep(DETECTION_TIME).await;
        }
        assert!(!cluster.log(2).contains("this node is rejected"));
        assert!(!cluster.log(CLONE).contains("can vote again"));
    });
}

#[test]
fn copy_with_a_new_address_takes_over_when_its_original_has_stopped() {
    script(3, async |cluster| {
        let copy = cluster.clone_machine(2);
        cluster.configure(CLONE, |own| {
            (own.listen_peer, own.initial_peers) = (Some(cluster.peer_address(12)), None);
        });
        let boot = cluster.run([CLONE]);
        cluster.assert_fails(CLONE, &["already runs"], boot).await;
        cluster.stop(2).await;
        copy.take_address();
        cluster.restart([CLONE]).await;
        cluster.until_logged(CLONE, "new addresses").await;
    });
}

#[test]
fn majority_that_moves_at_once_is_not_cloned() {
    script(3, async |cluster| {
        for (first_address, moved) in [(10, &NODES[1..]), (20, &NODES[..])] {
            cluster.kill(moved.to_vec()).await;
            let address = |node| cluster.peer_address(first_address + node);
            let join: Vec<_> = moved.iter().map(|it| address(*it).to_string()).collect();
            for &node in moved {
                cluster.configure(node, |own| {
                    (own.listen_peer, own.initial_peers) = (Some(address(node)), None);
                    own.join = Some(join.clone());
                });
            }
            within(seconds(10), "the move", cluster.restart(moved.to_vec())).await;
            for &node in moved {
                cluster
                    .until_logged(node, "this node's new addresses")
                    .await;
            }
            sleep(DETECTION_TIME).await;
        }
        assert_votes_without_alarm(cluster, 2).await;
    });
}

#[test]
fn quick_restarts_are_not_clones() {
    script(3, async |cluster| {
        for node in [0, 1, 2, 2, 2] {
            cluster.kill([node]).await;
            within(seconds(2), "the restart", cluster.restart([node])).await;
        }
        assert_votes_without_alarm(cluster, 2).await;
    });
}

#[test]
fn late_messages_of_a_killed_process_are_not_a_clone() {
    script(3, async |cluster| {
        let node = follower(cluster).await;
        for round in 0..8 {
            let slow = cluster.disturb_from(node, Disturbance::Delays(millis(1_200)));
            sleep(millis(1_300 + 400 * round)).await;
            cluster.kill([node]).await;
            drop(slow);
            within(seconds(3), "the restart", cluster.restart([node])).await;
        }
        assert_votes_without_alarm(cluster, node).await;
    });
}

#[test]
fn node_with_a_new_address_is_not_a_clone() {
    script(3, async |cluster| {
        cluster.kill([2]).await;
        cluster.configure(2, |own| {
            (own.listen_peer, own.initial_peers) = (Some(cluster.peer_address(12)), None);
        });
        within(seconds(5), "the move", cluster.restart([2])).await;
        assert_votes_without_alarm(cluster, 2).await;
    });
}

#[test]
fn restart_behind_a_firewall_is_not_a_clone() {
    script(3, async |cluster| {
        let _firewall = cluster.disturb_to(2, Disturbance::HoldsBackRequests);
        for _ in 0..3 {
            cluster.kill([2]).await;
            within(seconds(6), "the restart", cluster.restart([2])).await;
        }
        assert_votes_without_alarm(cluster, 2).await;
    });
}
