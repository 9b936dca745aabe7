//! Leaders that hand their leadership over.

use lock_api::path;

use crate::scripted::*;

async fn term(client: &Client) -> u64 {
    client.view().await["term"].as_u64().unwrap()
}

#[test]
fn leader_transfers_its_leadership_before_it_stops() {
    script(3, async |cluster| {
        let held = cluster.at(0).granted(&Acquire::new("job")).await;
        for _ in 0..3 {
            let leader = cluster.leader().await;
            let client = cluster.at(others(leader)[0]);
            let before = term(&client).await;
            cluster.stop(leader).await;
            assert!(cluster.log(leader).contains("transferred leadership"));
            within(millis(100), "a read", client.assert_holds(&held)).await;
            assert_eq!(term(&client).await, before + 1, "there was one election");
            cluster.restart([leader]).await;
        }
    });
}

/// The leader hands over to `successor`. The follower `late` reads the messages of this handover only when the others
/// have elected a leader and granted a lock.
async fn assert_late_handover_changes_nothing(cluster: &Cluster, successor: usize, late: usize) {
    let old = cluster.leader().await;
    let (at_old, client) = (cluster.at(old), cluster.among(others(late)));
    let before = term(&client).await;
    let transfer = json!({"to_node_id": cluster.node_id(successor).await});
    // The messages are still on their way when the follower is paused.
    let far = cluster.disturb_from(old, Disturbance::Delays(millis(50)));
    tokio::join!(at_old.post(path::TRANSFER, &transfer), async {
        cluster.until_logged(old, "transferring leadership").await;
        cluster.pause([late]).await;
    });
    drop(far);
    let held = client.granted(&Acquire::new("job")).await;
    let (leader, elected_in) = (cluster.leader().await, term(&client).await);
    assert!(elected_in > before);

    cluster.run([late]).await;
    let (at_late, rival) = (cluster.at(late), Acquire::new("job"));
    let refused = at_late.repeat(path::ACQUIRE, &rival.body).await;
    refused.expect_problem(409, "lock_held");
    sleep(seconds(3)).await;
    at_late.assert_holds(&held).await;
    assert_eq!(
        (cluster.leader().await, term(&at_late).await),
        (leader, elected_in)
    );
}

#[test]
fn successor_that_learns_of_its_handover_late_deposes_no_newer_leader() {
    script(3, async |cluster| {
        let [successor, _] = others(cluster.leader().await);
        assert_late_handover_changes_nothing(cluster, successor, successor).await;
    });
}

#[test]
fn voter_that_gets_a_handover_and_its_requests_for_votes_late_follows_the_successor() {
    script(3, async |cluster| {
        let [successor, voter] = others(cluster.leader().await);
        assert_late_handover_changes_nothing(cluster, successor, voter).await;
        assert_eq!(cluster.leader().await, successor);
    });
}

#[test]
fn leader_that_nobody_has_answered_says_that_it_has_no_majority() {
    script(3, async |cluster| {
        let old = cluster.leader().await;
        let [new, dead] = others(old);
        cluster.kill([dead]).await;
        // The old leader's vote arrives, and its answers to the new leader do not.
        let _far = cluster.disturb_from(old, Disturbance::Delays(millis(100)));
        let cut = async {
            cluster.leader_after(old).await;
            cluster.disturb_from(old, Disturbance::HoldsBack)
        };
        let ((), _cut) = tokio::join!(cluster.stop(old), cut);
        cluster.until_logged(new, "has no quorum").await;
        assert!(!cluster.log(new).contains("a quorum acknowledges"));
        assert_eq!(cluster.at(new).metric("raft_is_leader").await, Some(0.0));
    });
}

#[test]
fn stop_does_not_wait_for_the_replies_of_a_follower_that_hangs() {
    script(3, async |cluster| {
        let leader = cluster.leader().await;
        cluster.pause([others(leader)[0]]).await;
        cluster.at(leader).granted(&Acquire::new("job")).await;
        within(millis(1_500), "the leader stops", cluster.stop(leader)).await;
    });
}

#[test]
fn leadership_is_transferred_only_to_a_ready_voter() {
    script(3, async |cluster| {
        let learner = cluster.add_learner().await;
        let old = cluster.leader().await;
        let [new, third] = others(old);
        let client = cluster.at(third);
        let transfer = async |id: &Value| {
            client
                .post(path::TRANSFER, &json!({"to_node_id": id}))
                .await
        };
        let (before, new_id) = (term(&client).await, cluster.node_id(new).await);
        assert_eq!(
            transfer(&new_id).await.expect(200)["leader"]["node_id"],
            new_id
        );
        client.granted(&Acquire::new("job")).await;

        transfer(&cluster.node_id(learner).await)
            .await
            .expect_problem(409, "change_refused");
        transfer(&json!("0000000000ff"))
            .await
            .expect_problem(404, "member_not_found");
        let hanging_id = cluster.node_id(old).await;
        cluster.pause([old]).await;
        transfer(&hanging_id)
            .await
            .expect_problem(409, "member_not_ready");
        let is_shown = |it: &Value| it["node_id"] == hanging_id && it["reachable"] == false;
        until("it is shown as hanging", async || {
            client.members().await.iter().any(is_shown)
        })
        .await;
        assert_eq!(
            (term(&client).await, cluster.leader().await),
            (before + 1, new)
        );
    });
}
