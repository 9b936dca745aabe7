//! Members that join, leave, are replaced or change addresses.

use std::time::Duration;

use lock_api::path;

use crate::scripted::*;

const REMOVED: &str = "it was removed from cluster";

/// Waits until the client's node shows exactly these voters, and whether a change is in progress.
async fn until_voters(client: &Client, voters: &[usize], is_joint: bool) {
    let mut expected: Vec<_> = voters.iter().map(|node| format!("n{node}")).collect();
    expected.sort();
    until(&format!("the voters are {expected:?}"), async || {
        let view = client.view().await;
        let members = view["members"].as_array().unwrap().iter();
        let voters = members.filter(|member| member["voter"] == true);
        let mut names: Vec<_> = voters.map(|it| it["name"].as_str().unwrap()).collect();
        names.sort_unstable();
        names == expected && view["joint"] == is_joint
    })
    .await;
}

async fn change(client: &Client, path: &str, body: Value) -> Value {
    client.repeat(path, &body).await.expect(200)
}

/// Sends a change that must be refused with this code. Returns the reason.
async fn refused(client: &Client, path: &str, body: Value, code: &str) -> String {
    client.post(path, &body).await.expect_problem(409, code)["detail"].to_string()
}

#[test]
fn learner_serves_without_a_vote() {
    script(3, async |cluster| {
        let learner = cluster.add_learner().await;
        let (client, first) = (cluster.at(learner), cluster.at(0));
        client.granted(&Acquire::new("job")).await;
        sleep(seconds(5)).await;
        assert_eq!(client.members().await.len(), 4);
        until_voters(&client, &NODES, false).await;

        // Any node accepts the call, and a repeat changes nothing.
        let body = json!({"node_id": cluster.node_id(learner).await});
        let promoted = change(&client, path::PROMOTE, body.clone()).await;
        let again = change(&first, path::PROMOTE, body.clone()).await;
        assert_eq!(promoted["membership_version"], again["membership_version"]);
        until_voters(&client, &[0, 1, 2, learner], false).await;

        let term = first.view().await["term"].take();
        let removal = change(&first, path::REMOVE, body.clone());
        cluster.assert_fails(learner, &[REMOVED], removal).await;
        until_voters(&first, &NODES, false).await;
        assert_eq!(
            first.view().await["term"],
            term,
            "the removed node disturbed the others"
        );
        first
            .post(path::REMOVE, &body)
            .await
            .expect_problem(404, "member_not_found");
    });
}

/// Asks `node` to remove itself, while it has a busy Redis holder, an idle connection and a waiter. It must answer, and
/// let all of them go within `limit`. At the node `other`, the holder still has its key, and the waiter its place.
async fn assert_clients_move_on(cluster: &Cluster, [node, other]: [usize; 2], limit: Duration) {
    let (client, next) = (cluster.at(node), cluster.at(other));
    let (lock, key) = (format!("job-{node}"), format!("key-{node}"));
    let held = next.granted(&Acquire::new(&lock)).await;
    let request = Acquire::waiting(&lock);
    let waiter = client.queue_once(&request).await;
    let _later = next.queue_up(&Acquire::waiting(&lock)).await;
    let (mut busy, idle) = (cluster.redis(node).await, cluster.redis(node).await);
    let ttl_ms = (4 * limit).as_millis().to_string();
    let set = ["SET", &key, "mine", "NX", "PX", &ttl_ms];
    assert_eq!(busy.call(&set).await.unwrap(), "+OK");
    let (extend, connections) = (["PEXPIRE", &key, &ttl_ms], [busy.state(), idle.state()]);
    let is_connected = || connections.iter().any(|it| it.is_open());
    let hold = async {
        while is_connected() {
            // Like most Redis clients, it stays after an error.
            let _ = busy.call(&extend).await;
            sleep(millis(50)).await;
        }
    };
    let remove = async {
        let body = json!({"node_id": cluster.node_id(node).await});
        let patient = client.clone().with_timeout(seconds(30));
        patient.post(path::REMOVE, &body).await.expect(200);
        let removed_at = now();
        until("the connections end", async || !is_connected()).await;
        let answer = waiter.await.unwrap().expect("the waiter gets an answer");
        assert_eq!(answer.body["retryable"], true, "{answer:?}");
        let took = now() - removed_at;
        assert!(took < limit, "the clients were kept for {took:?}");
    };
    let removal = async {
        tokio::join!(hold, remove);
        // The process ends only when it has closed its log.
        cluster.set_disk(node, Disk::Fast);
    };
    cluster.assert_fails(node, &[REMOVED], removal).await;
    let release = async {
        let reply = cluster.redis(other).await.call(&extend).await;
        assert_eq!(reply.unwrap(), ":1");
        next.release(&held).await;
    };
    let granted = within(seconds(30), "the waiter is first", next.granted(&request));
    tokio::join!(granted, release);
}

/// Lets each sync take a second, and waits until the nodes have noticed that.
async fn slow_down_disks(cluster: &Cluster) {
    for node in cluster.running() {
        cluster.set_disk(node, Disk::Slow(seconds(1)));
    }
    cluster.at(0).take("slow", 4).await;
}

#[test]
fn removed_leader_lets_its_clients_go() {
    script(3, async |cluster| {
        let leader = cluster.leader().await;
        assert_clients_move_on(cluster, [leader, others(leader)[0]], millis(700)).await;
    });
}

#[test]
fn removed_leader_lets_its_clients_go_on_slow_disks() {
    script(3, async |cluster| {
        slow_down_disks(cluster).await;
        let leader = cluster.leader().await;
        assert_clients_move_on(cluster, [leader, others(leader)[0]], seconds(6)).await;
    });
}

#[test]
fn removed_follower_and_learner_let_their_clients_go_on_slow_disks() {
    script(3, async |cluster| {
        let learner = cluster.add_learner().await;
        slow_down_disks(cluster).await;
        let leader = cluster.leader().await;
        for node in [learner, others(leader)[0]] {
            assert_clients_move_on(cluster, [node, leader], seconds(2)).await;
        }
    });
}

#[test]
fn removed_learner_lets_its_clients_go_while_a_member_is_silent() {
    script(3, async |cluster| {
        let (learner, leader) = (cluster.add_learner().await, cluster.leader().await);
        cluster.pause([others(leader)[0]]).await;
        assert_clients_move_on(cluster, [learner, leader], millis(1_200)).await;
    });
}

#[test]
fn removed_node_lets_its_clients_go_before_it_has_closed_its_log() {
    script(3, async |cluster| {
        let leader = cluster.leader().await;
        let ([node, _], client) = (others(leader), cluster.at(leader));
        let body = json!({"node_id": cluster.node_id(node).await});
        let removal = async {
            change(&client, path::REMOVE, body).await;
            cluster.set_disk(node, Disk::Hangs);
            // The leader commits it, and the removed node never learns that. So it must not report a refusal.
            let (removed, request) = (cluster.at(node), Acquire::new("job"));
            let answer = removed.send(path::ACQUIRE, &request.body);
            let answer = within(millis(1_200), "the connection ends", answer).await;
            assert!(answer.is_none(), "{answer:?}");
            assert!(!client.is_free("job").await);
            cluster.set_disk(node, Disk::Fast);
        };
        cluster.assert_fails(node, &[REMOVED], removal).await;
    });
}

#[test]
fn removed_leader_whose_disk_hangs_closes_its_ports() {
    script(3, async |cluster| {
        let node = cluster.leader().await;
        let body = json!({"node_id": cluster.node_id(node).await});
        let client = cluster.among(others(node)).with_timeout(millis(500));
        cluster.set_disk(node, Disk::Hangs);
        tokio::join!(client.take("job", 1), cluster.leader_after(node));
        sleep(seconds(5)).await;
        let removal = async {
            change(&cluster.among(others(node)), path::REMOVE, body).await;
            let is_closed = async || {
                cluster
                    .at(node)
                    .send(path::HEALTHZ, &Value::Null)
                    .await
                    .is_none()
            };
            within(seconds(2), "it leaves", until("the port closes", is_closed)).await;
            cluster.set_disk(node, Disk::Fast);
        };
        cluster.assert_fails(node, &[REMOVED], removal).await;
    });
}

#[test]
fn followers_use_a_leader_that_is_being_removed() {
    script(3, async |cluster| {
        slow_down_disks(cluster).await;
        let leader = cluster.leader().await;
        let (client, follower) = (cluster.at(leader), cluster.at(others(leader)[0]));
        let body = json!({"node_id": cluster.node_id(leader).await});
        let acquire = async {
            until_voters(&follower, &others(leader), false).await;
            let request = Acquire::new("job");
            let granted = follower.granted(&request);
            within(millis(2_500), "the old leader commits it", granted).await;
        };
        let removal = async { tokio::join!(change(&client, path::REMOVE, body), acquire) };
        cluster.assert_fails(leader, &[REMOVED], removal).await;
    });
}

#[test]
fn only_voter_ends_soon_after_it_was_replaced() {
    script(1, async |cluster| {
        let (new, client) = (cluster.add_learner().await, cluster.at(0));
        let (old_id, new_id) = (cluster.node_id(0).await, cluster.node_id(new).await);
        let body = json!({"old_node_id": old_id, "new_node_id": new_id});
        let replaced = async {
            let replacement = change(&client, path::REPLACE, body);
            cluster.assert_fails(0, &[REMOVED], replacement).await;
            cluster.at(new).granted(&Acquire::new("job")).await;
        };
        within(seconds(1), "the new voter has taken over", replaced).await;
    });
}

#[test]
fn removed_node_stops_with_advice_when_it_returns() {
    script(3, async |cluster| {
        let held = cluster.at(0).granted(&Acquire::new("job")).await;
        let [dead, _] = others(cluster.leader().await);
        let (dead_id, alive) = (cluster.node_id(dead).await, others(dead));
        cluster.kill([dead]).await;

        // A node with the dead node's address and an empty disk cannot join.
        let wiped = cluster.add_machine();
        cluster.configure(wiped, |own| {
            own.listen_peer = Some(cluster.peer_address(dead))
        });
        let advice = [
            "peer address",
            dead_id.as_str().unwrap(),
            "remove that member first",
        ];
        cluster
            .assert_fails(wiped, &advice, cluster.run([wiped]))
            .await;

        let new = cluster.add_learner().await;
        let body = json!({"old_node_id": dead_id, "new_node_id": cluster.node_id(new).await});
        assert_eq!(
            change(&cluster.at(alive[0]), path::REPLACE, body).await["joint"],
            false
        );
        let (client, voters) = (cluster.at(new), [alive[0], alive[1], new]);
        until_voters(&client, &voters, false).await;
        client.assert_holds(&held).await;

        // The dead node comes back with its old data, in a term that it does not know.
        change(&client, path::TRANSFER, json!({})).await;
        // At the second restart, the node itself remembers that it was removed.
        for words in [REMOVED, "was removed from its cluster"] {
            cluster
                .assert_fails(dead, &[words, "--join"], cluster.run([dead]))
                .await;
        }
        until_voters(&client, &voters, false).await;
        // The node with the empty disk can now join as a new member.
        cluster.restart([wiped]).await;
    });
}

#[test]
fn join_can_be_interrupted() {
    script(3, async |cluster| {
        let old_leader = cluster.leader().await;
        let joining = cluster.add_machine();
        let through = cluster.peer_address(old_leader).to_string();
        // The old leader replicates a membership with the new node, but cannot commit it.
        cluster.kill(others(old_leader)).await;
        cluster.configure(joining, |own| {
            own.join.as_mut().unwrap().insert(0, through);
            // A node that has not joined yet cannot check access tokens, and would show no metrics.
            own.initial_admin = None;
        });
        cluster.run([joining]).await;
        let last_index = async |node| cluster.at(node).metric("raft_last_log_index").await;
        for _ in 0..2 {
            let has_log = async || last_index(joining).await == last_index(old_leader).await;
            until("the node has the old leader's log", has_log).await;
            cluster.stop(joining).await;
            cluster.run([joining]).await;
        }
        cluster.until_logged(joining, "waiting to be added").await;
        assert!(!cluster.log(joining).contains("serving"));

        // The uncommitted membership is lost, and a newer one without the node is committed.
        cluster.pause([joining]).await;
        cluster.kill([old_leader]).await;
        cluster.restart(others(old_leader)).await;
        let another = cluster.add_learner().await;
        cluster.restart([joining]).await;
        cluster.restart([old_leader]).await;
        until_voters(&cluster.at(another), &[0, 1, 2, joining], false).await;
    });
}

#[test]
fn address_of_a_member_can_change() {
    script(3, async |cluster| {
        let held = cluster.at(0).granted(&Acquire::new("job")).await;
        for node in NODES {
            let (id, peer) = (cluster.node_id(node).await, cluster.peer_address(10 + node));
            let http = format!("moved-{node}.example:7101");
            cluster.stop(node).await;
            cluster.configure(node, |own| {
                (own.listen_peer, own.advertise_http) = (Some(peer), Some(http.clone()));
                own.initial_peers = None;
            });
            cluster.restart([node]).await;
            let is_moved = |it: &Value| {
                let is_new = it["http_address"] == http && it["peer_address"] == peer.to_string();
                is_new && it["node_id"] == id && it["reachable"] == true
            };
            for asked in NODES {
                let is_known = async || cluster.at(asked).members().await.iter().any(is_moved);
                until("everybody knows the new addresses", is_known).await;
            }
        }
        let client = cluster.at(1);
        client.assert_holds(&held).await;

        let id = cluster.node_id(2).await;
        let new = json!({"node_id": id, "name": "renamed", "http_address": "db3.example:7101"});
        let changed = change(&client, path::ADDRESS, new.clone()).await;
        let mut members = changed["members"].as_array().unwrap().iter();
        let member = members.find(|member| member["node_id"] == id).unwrap();
        for (field, value) in new.as_object().unwrap() {
            assert_eq!(&member[field], value, "{changed}");
        }
        assert_eq!(member["peer_address"], cluster.peer_address(12).to_string());
    });
}

#[test]
fn replacing_all_nodes_loses_no_acknowledged_write() {
    script(3, async |cluster| {
        let load = Load::start(cluster.among(0..6).with_timeout(seconds(1)));
        for old in NODES {
            let new = cluster.add_machine();
            cluster.restart([new]).await;
            let client = cluster.at(new);
            until_voters(&client, &cluster.running(), false).await;
            // A restart with `--join` changes nothing.
            let new_id = cluster.node_id(new).await;
            cluster.stop(new).await;
            cluster.restart([new]).await;
            assert_eq!(cluster.node_id(new).await, new_id);
            let removal = change(
                &client,
                path::REMOVE,
                json!({"node_id": cluster.node_id(old).await}),
            );
            cluster.assert_fails(old, &[REMOVED], removal).await;
        }
        until_voters(&cluster.at(5), &[3, 4, 5], false).await;
        assert!(load.longest_gap() < seconds(3), "{:?}", load.longest_gap());
        for grant in load.grants() {
            for node in 3..6 {
                cluster.at(node).assert_holds(&grant).await;
            }
        }
    });
}

#[test]
fn interrupted_membership_change_blocks_others() {
    script(3, async |cluster| {
        let (new, spare) = (cluster.add_learner().await, cluster.add_learner().await);
        let leader = cluster.leader().await;
        let [old, other] = others(leader);
        let (old_id, new_id) = (cluster.node_id(old).await, cluster.node_id(new).await);
        let promotion = json!({"node_id": cluster.node_id(spare).await});
        let first = cluster.at(leader);
        let set_disks = |disk| [old, other, new].map(|node| cluster.set_disk(node, disk));
        // The leader dies when it has sent the joint membership, so the next leader finds the change unfinished.
        set_disks(Disk::Slow(millis(100)));
        let dies = async {
            until_voters(&first, &[0, 1, 2, new], true).await;
            sleep(millis(20)).await;
            cluster.kill([leader]).await;
        };
        let body = json!({"old_node_id": old_id, "new_node_id": new_id});
        let (answer, ()) = tokio::join!(first.send(path::REPLACE, &body), dies);
        assert!(answer.is_none(), "{answer:?}");
        set_disks(Disk::Fast);
        cluster.restart([leader]).await;
        first.granted(&Acquire::new("job")).await;
        until_voters(&first, &[0, 1, 2, new], true).await;
        let detail = refused(
            &first,
            path::PROMOTE,
            promotion.clone(),
            "change_interrupted",
        )
        .await;
        assert!(detail.contains(path::FINISH_CHANGE), "{detail}");

        let finish = async {
            let finished = change(&cluster.at(new), path::FINISH_CHANGE, json!({})).await;
            assert_eq!(finished["joint"], false);
            until_voters(&first, &[leader, other, new], false).await;
            let again = change(&first, path::FINISH_CHANGE, json!({})).await;
            assert_eq!(again["membership_version"], finished["membership_version"]);
        };
        cluster.assert_fails(old, &[REMOVED], finish).await;
        change(&first, path::PROMOTE, promotion).await;
    });
}

#[test]
fn membership_change_that_endangers_the_quorum_is_rejected() {
    script(3, async |cluster| {
        let [dead, alive] = others(cluster.leader().await);
        let (dead_id, alive_id) = (cluster.node_id(dead).await, cluster.node_id(alive).await);
        let client = cluster.at(alive);
        cluster.kill([dead]).await;
        // The removal is refused at once, although the leader has heard from the dead voter within the last second.
        let detail = refused(
            &client,
            path::REMOVE,
            json!({"node_id": alive_id}),
            "change_refused",
        )
        .await;
        assert!(detail.contains("only 1 are alive"), "{detail}");
        refused(
            &client,
            path::TRANSFER,
            json!({"to_node_id": dead_id}),
            "member_not_ready",
        )
        .await;
        let body = json!({"node_id": alive_id, "if_membership": "9-9"});
        refused(&client, path::REMOVE, body, "membership_changed").await;
        for (number, why) in [(dead, "belongs to member"), (10, "does not reach")] {
            let body = json!({"node_id": alive_id, "peer_address": cluster.peer_address(number)});
            let detail = refused(&client, path::ADDRESS, body, "change_refused").await;
            assert!(detail.contains(why), "{detail}");
        }
        until_voters(&client, &NODES, false).await;
    });
}

#[test]
fn intact_voter_is_not_removed_just_after_another_has_lost_its_data() {
    script(3, async |cluster| {
        let client = cluster.at(0);
        let [intact, lost] = [cluster.node_id(1).await, cluster.node_id(2).await];
        let [intact, lost] = [intact, lost].map(|id| json!({"node_id": id}));
        cluster.delete_data(2);
        let rejected = client.post(path::REMOVE, &intact).await;
        rejected.expect_problem(409, "change_refused");
        let removal = change(&client, path::REMOVE, lost);
        cluster.assert_fails(2, &[], removal).await;
        until_voters(&client, &[0, 1], false).await;
    });
}

#[test]
fn voter_is_not_removed_until_the_others_confirm_that_they_have_their_data() {
    script(3, async |cluster| {
        let leader = cluster.leader().await;
        let ([removed, slow], client) = (others(leader), cluster.at(leader));
        let body = json!({"node_id": cluster.node_id(removed).await});
        sleep(seconds(3)).await;
        // Reports and acknowledgements are smaller than this, and facts are larger.
        let small = cluster.disturb_from(slow, Disturbance::PassesOnly(200));
        let rejected = client.post(path::REMOVE, &body).await;
        rejected.expect_problem(409, "member_not_ready");
        drop(small);
        let removal = change(&client, path::REMOVE, body);
        cluster.assert_fails(removed, &[REMOVED], removal).await;
    });
}
