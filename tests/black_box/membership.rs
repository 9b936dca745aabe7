//! Members that join, leave, are replaced or change addresses, and leadership transfers.

use std::collections::BTreeSet;
use std::process::Command;
use std::time::Duration;

use serde_json::{Value, json};
use tests::{
    Acquire, Cluster, Http, Load, NodeFiles, Reply, Scrape, eventually, others, run_palisaded,
    slow_syncs, until,
};
use tokio::time::sleep;

/// The ids of the voters and of the learners.
fn members(view: &Value) -> (BTreeSet<String>, BTreeSet<String>) {
    let id = |member: &Value| member["node_id"].as_str().unwrap().to_owned();
    let members = view["members"].as_array().unwrap();
    let with = |vote: bool| {
        members
            .iter()
            .filter(|member| member["voter"] == vote)
            .map(id)
            .collect()
    };
    (with(true), with(false))
}

/// Waits until this node shows exactly these voters and no change in progress.
async fn wait_until_voters(http: &Http, expected: &BTreeSet<String>) {
    let what = format!("{} shows the voters {expected:?}", http.base);
    until(&what, async || {
        let reply = http.try_get("/v1/cluster").await.ok();
        let settled = reply.filter(|reply| reply.status == 200 && reply.body["joint"] == false);
        settled.is_some_and(|reply| members(&reply.body).0 == *expected)
    })
    .await;
}

async fn ids(cluster: &Cluster, nodes: &[usize]) -> BTreeSet<String> {
    let mut ids = BTreeSet::new();
    for node in nodes {
        ids.insert(cluster.node_id(*node).await);
    }
    ids
}

async fn wait_until_member(cluster: &Cluster, node: usize) -> String {
    cluster.wait_node_ready(node).await;
    cluster.node_id(node).await
}

async fn post(http: &Http, what: &str, body: Value) -> Reply {
    http.post(&format!("/v1/cluster/{what}"), &body).await
}

/// Sends a membership change that must be refused with this status and code. Returns the reason.
async fn refused(http: &Http, what: &str, body: Value, status: u16, code: &str) -> String {
    let problem = post(http, what, body).await.expect_problem(status, code);
    problem["detail"].to_string()
}

/// Repeats a change while its rejection is retryable.
async fn change(http: &Http, what: &str, body: Value) -> Value {
    eventually(what, async || {
        let reply = post(http, what, body.clone()).await;
        (reply.body["retryable"] != true).then_some(reply)
    })
    .await
    .expect(200)
}

#[tokio::test]
async fn learner_serves_without_a_vote() {
    let mut cluster = Cluster::start().await;
    let joined = cluster.join(&["--learner"]);
    let id = wait_until_member(&cluster, joined).await;
    let http = cluster.http(joined);
    let voters = ids(&cluster, &[0, 1, 2]).await;
    wait_until_voters(&http, &voters).await;
    let (_, learners) = members(&http.cluster().await);
    assert_eq!(learners, BTreeSet::from([id.clone()]));
    Acquire::new("job").granted(&http).await;

    // Any node accepts the call, and a repeat changes nothing.
    let promoted = change(&http, "promote", json!({"node_id": id})).await;
    let again = change(&cluster.http(0), "promote", json!({"node_id": id})).await;
    assert_eq!(promoted["membership_version"], again["membership_version"]);
    wait_until_voters(&http, &ids(&cluster, &[0, 1, 2, joined]).await).await;

    let http = cluster.http(0);
    let term = http.cluster().await["term"].clone();
    change(&http, "remove", json!({"node_id": id})).await;
    let advice = ["it was removed from cluster"];
    cluster.wait_failure(joined, &advice).await;
    wait_until_voters(&http, &voters).await;
    let term_after = http.cluster().await["term"].clone();
    assert_eq!(term_after, term, "the removed node disturbed the others");
    let body = json!({"node_id": id});
    refused(&http, "remove", body, 404, "member_not_found").await;
}

#[tokio::test]
async fn removed_node_stops_with_advice_when_it_returns() {
    let mut cluster = Cluster::start().await;
    let held = Acquire::new("job").granted(&cluster.http(0)).await;
    let dead = cluster.follower().await;
    let dead_id = cluster.node_id(dead).await;
    let alive = others(dead);
    let (http, peer) = (cluster.http_address(dead), cluster.peer_address(dead));
    cluster.kill9(dead);

    // Start a node with the dead node's addresses and an empty disk.
    let wiped = cluster.join_at(http, peer, &[]);
    // Try several times, because a process can abort if it ends while it closes its database.
    for _ in 0..10 {
        let advice = ["peer address", &dead_id, "remove that member first"];
        cluster.wait_failure(wiped, &advice).await;
        cluster.restart(wiped);
    }
    cluster.wait_end(wiped).await;

    let new = cluster.join(&["--learner"]);
    let new_id = wait_until_member(&cluster, new).await;
    let body = json!({"old_node_id": dead_id, "new_node_id": new_id});
    let replaced = change(&cluster.http(alive[0]), "replace", body).await;
    assert_eq!(replaced["joint"], false);
    let voters = ids(&cluster, &[alive[0], alive[1], new]).await;
    wait_until_voters(&cluster.http(new), &voters).await;
    held.assert_held(&cluster.http(new)).await;

    // The dead node comes back with its old data, in a term that it does not know.
    change(&cluster.http(new), "transfer", json!({})).await;
    // At the second restart, the node itself remembers that it was removed.
    for words in [
        "it was removed from cluster",
        "was removed from its cluster",
    ] {
        cluster.restart(dead);
        cluster.wait_failure(dead, &[words, "--join"]).await;
    }
    wait_until_voters(&cluster.http(new), &voters).await;
    // The node with the empty disk can now join as a new member.
    cluster.restart(wiped);
    wait_until_member(&cluster, wiped).await;
}

/// Kills both followers and returns the leader.
async fn leave_the_leader_alone(cluster: &mut Cluster) -> usize {
    let leader = cluster.leader_among(&[0, 1, 2]).await;
    cluster.kill9_others(leader);
    leader
}

/// Whether the last log entries of two nodes have the same index.
async fn has_log_of(cluster: &Cluster, node: usize, other: usize) -> bool {
    let last_index = async |node| {
        let metrics = cluster.http(node).try_get("/metrics").await.ok()?;
        Scrape::parse(metrics.body.as_str()?).get("raft_last_log_index", &[])
    };
    let theirs = last_index(other).await;
    theirs.is_some() && last_index(node).await == theirs
}

#[tokio::test]
async fn join_can_be_interrupted() {
    let mut cluster = Cluster::start().await;
    let mut old_leader = leave_the_leader_alone(&mut cluster).await;
    // The old leader replicates a membership with the new node, but cannot commit it.
    let joining = cluster.join(&[]);
    loop {
        let is_rejected = || cluster.new_log(joining).contains("waiting to be added");
        let is_done = async || is_rejected() || has_log_of(&cluster, joining, old_leader).await;
        until("the node has the old leader's log, or is rejected", is_done).await;
        if !is_rejected() {
            break;
        }
        // The request came too late: the leader had stepped down.
        cluster.kill9(joining);
        for node in others(old_leader) {
            cluster.restart(node);
        }
        // Until a restarted node is ready, the old leader still believes that it leads.
        cluster.wait_node_ready(others(old_leader)[0]).await;
        old_leader = leave_the_leader_alone(&mut cluster).await;
        cluster.restart(joining);
    }
    for _ in 0..10 {
        let has_log = async || has_log_of(&cluster, joining, old_leader).await;
        until("the node has the old leader's log", has_log).await;
        cluster.terminate(joining).await;
        cluster.restart(joining);
    }
    cluster
        .until_logged(joining, &["waiting to be added"])
        .await;
    assert!(!cluster.log(joining).contains("serving"));

    // The uncommitted membership is lost, and a newer one without the node is committed.
    cluster.stop(joining);
    cluster.kill9(old_leader);
    for node in others(old_leader) {
        cluster.restart(node);
    }
    let another = cluster.join(&["--learner"]);
    wait_until_member(&cluster, another).await;
    cluster.cont(joining);
    wait_until_member(&cluster, joining).await;
    cluster.restart_and_wait(old_leader).await;
    let voters = ids(&cluster, &[0, 1, 2, joining]).await;
    wait_until_voters(&cluster.http(another), &voters).await;
}

#[tokio::test]
async fn address_of_a_member_can_change() {
    let mut cluster = Cluster::start().await;
    let held = Acquire::new("job").granted(&cluster.http(0)).await;
    for node in 0..3 {
        let id = cluster.node_id(node).await;
        cluster.terminate(node).await;
        cluster.relocate(node);
        cluster.restart_and_wait(node).await;
        let http = json!(cluster.http_address(node).to_string());
        let peer = json!(cluster.peer_address(node).to_string());
        for asked in 0..3 {
            until("everybody knows the new addresses", async || {
                let view = cluster.http(asked).cluster().await;
                view["members"].as_array().unwrap().iter().any(|member| {
                    let is_new = member["http_address"] == http && member["peer_address"] == peer;
                    is_new && member["node_id"] == *id && member["reachable"] == true
                })
            })
            .await;
        }
    }
    let http = cluster.http(1);
    held.assert_held(&http).await;
    held.release(&http).await.expect(200);

    let id = cluster.node_id(2).await;
    let peer = cluster.peer_address(2).to_string();
    let new = json!({"node_id": id, "name": "renamed", "http_address": "db3.example:7101"});
    let changed = change(&http, "address", new.clone()).await;
    let member = changed["members"]
        .as_array()
        .unwrap()
        .iter()
        .find(|member| member["node_id"] == *id)
        .unwrap();
    for (field, value) in new.as_object().unwrap() {
        assert_eq!(&member[field], value, "{changed}");
    }
    assert_eq!(member["peer_address"], peer);
}

#[tokio::test]
async fn replacing_all_nodes_loses_no_acknowledged_write() {
    let mut cluster = Cluster::start().await;
    let load = Load::start(4, cluster.clients(0..3));
    for old in 0..3 {
        let old_id = cluster.node_id(old).await;
        let new = cluster.join(&[]);
        let new_id = wait_until_member(&cluster, new).await;
        let has_vote = async || cluster.member(new).await["voter"] == true;
        until("the new node has its vote", has_vote).await;
        // A restart with `--join` changes nothing.
        cluster.terminate(new).await;
        cluster.restart_and_wait(new).await;
        assert_eq!(cluster.node_id(new).await, new_id);
        load.use_nodes(cluster.clients(cluster.running()));
        change(&cluster.http(new), "remove", json!({"node_id": old_id})).await;
        assert_eq!(cluster.wait_end(old).await.code(), Some(1));
        load.use_nodes(cluster.clients(cluster.running()));
    }
    let voters = ids(&cluster, &[3, 4, 5]).await;
    wait_until_voters(&cluster.http(5), &voters).await;
    let written = load.finish().await;
    assert!(written.0.len() > 100, "{}", written.0.len());
    for http in cluster.clients(3..6) {
        written.assert_kept(&http).await;
    }
}

#[tokio::test]
async fn interrupted_membership_change_blocks_others() {
    // The second node takes long to write a change.
    let slow_second = |files: &NodeFiles, command: &mut Command| {
        if files.number == 1 {
            slow_syncs(command, &files.data, Duration::from_secs(1));
        }
    };
    let mut cluster = Cluster::builder(1).customise(slow_second).init().await;
    let second = cluster.join(&["--learner"]);
    let second_id = wait_until_member(&cluster, second).await;
    let third = cluster.join(&["--learner"]);
    let third_id = wait_until_member(&cluster, third).await;
    let first = cluster.http(0);
    // The second node hangs soon, so the joint membership is written and cannot be committed.
    let promote = json!({"node_id": second_id});
    loop {
        let impatient = first.with_timeout_ms(1_000);
        let promoted = impatient.post("/v1/cluster/promote", &promote);
        let hangs = async {
            sleep(Duration::from_millis(300)).await;
            cluster.stop(second);
        };
        let (reply, ()) = tokio::join!(promoted, hangs);
        if reply.code() != "member_not_ready" {
            reply.expect_problem(504, "deadline_exceeded");
            break;
        }
        // The leader did not get an answer before the pause.
        cluster.cont(second);
        cluster.wait_node_ready(second).await;
    }
    // The leader dies before the change ends, so the next leader finds the change unfinished.
    cluster.kill9(0);
    cluster.cont(second);
    cluster.restart_all_and_wait().await;
    let both = BTreeSet::from([cluster.node_id(0).await, second_id.clone()]);
    until("the change is shown", async || {
        let view = first.cluster().await;
        view["joint"] == true && members(&view).0 == both
    })
    .await;
    Acquire::new("job").granted(&first).await;
    let other = json!({"node_id": third_id});
    let detail = refused(&first, "promote", other, 409, "change_interrupted").await;
    assert!(detail.contains("/v1/cluster/finish-change"), "{detail}");

    let finished = change(&cluster.http(second), "finish-change", json!({})).await;
    assert_eq!(finished["joint"], false);
    wait_until_voters(&first, &both).await;
    let again = change(&first, "finish-change", json!({})).await;
    assert_eq!(again["membership_version"], finished["membership_version"]);
    change(&first, "promote", json!({"node_id": third_id})).await;
}

#[tokio::test]
async fn membership_change_that_endangers_the_quorum_is_rejected() {
    let mut cluster = Cluster::start().await;
    let leader = cluster.leader().await;
    let [dead, alive] = others(leader);
    let (dead_id, alive_id) = (cluster.node_id(dead).await, cluster.node_id(alive).await);
    let leading_id = cluster.node_id(leader).await;
    let http = cluster.http(alive);
    cluster.kill9(dead);
    let body = json!({"to_node_id": dead_id});
    refused(&http, "transfer", body, 409, "member_not_ready").await;
    let body = json!({"node_id": alive_id, "if_membership": "9-9"});
    refused(&http, "remove", body, 409, "membership_changed").await;
    // The removal is refused at once, although the leader has heard from the dead voter within the last second.
    let body = json!({"node_id": alive_id});
    let detail = refused(&http, "remove", body, 409, "change_refused").await;
    assert!(detail.contains("only 1 are alive"), "{detail}");

    let taken = cluster.peer_address(dead).to_string();
    for (address, why) in [
        (&*taken, "belongs to member"),
        ("127.0.0.1:1", "does not reach"),
    ] {
        let body = json!({"node_id": alive_id, "peer_address": address});
        let detail = refused(&http, "address", body, 409, "change_refused").await;
        assert!(detail.contains(why), "{detail}");
    }
    let address = |field: &str, value: &str| json!({"node_id": leading_id, field: value});
    for (what, body, field) in [
        ("promote", json!({}), "node_id"),
        ("remove", json!({"node_id": "a", "now": true}), "now"),
        ("replace", json!({"old_node_id": "a"}), "new_node_id"),
        ("address", address("http_address", "x"), "http_address"),
        ("address", address("peer_address", "x"), "peer_address"),
        ("address", address("name", ""), "name"),
        ("transfer", json!({"to": "a"}), "to"),
        ("finish-change", json!({"force": true}), "force"),
        ("snapshot", json!({"all": true}), "all"),
    ] {
        let problem = post(&http, what, body)
            .await
            .expect_problem(400, "invalid_request");
        assert_eq!(problem["field"], field, "{what}: {problem}");
    }
    let nothing = json!({"node_id": leading_id});
    refused(&http, "address", nothing, 400, "invalid_request").await;
    let (voters, _) = members(&http.cluster().await);
    assert_eq!(voters.len(), 3, "nothing was changed");
}

/// The term and leader that this node shows.
async fn leadership(http: &Http) -> (u64, String) {
    leadership_after(0, http).await
}

/// Waits for a leader of a later term.
async fn leadership_after(term: u64, http: &Http) -> (u64, String) {
    eventually("a leader is known", async || {
        let view = http.cluster().await;
        let leader = view["leader"]["node_id"].as_str()?.to_owned();
        let current = view["term"].as_u64()?;
        (current > term).then_some((current, leader))
    })
    .await
}

#[tokio::test]
async fn leader_transfers_its_leadership_before_it_stops() {
    let mut cluster = Cluster::start().await;
    let held = Acquire::new("job").granted(&cluster.http(0)).await;
    for _ in 0..3 {
        let leader = cluster.leader().await;
        let other = cluster.http((leader + 1) % 3);
        let (term, led) = leadership(&other).await;
        cluster.terminate(leader).await;
        // There is a new leader in the very next term, so there was one election, without an election timeout.
        let (next, leads) = leadership_after(term, &other).await;
        assert_eq!(next, term + 1);
        assert_ne!(leads, led);
        let log = cluster.log(leader);
        assert!(log.contains("handed the leadership over"), "{log}");
        held.assert_held(&other).await;
        cluster.restart_all_and_wait().await;
    }
}

#[tokio::test]
async fn leadership_is_transferred_only_to_a_ready_voter() {
    let mut cluster = Cluster::start().await;
    let learner = cluster.join(&["--learner"]);
    let learner_id = wait_until_member(&cluster, learner).await;
    let leader = cluster.leader_among(&[0, 1, 2]).await;
    let (to, third) = ((leader + 1) % 3, (leader + 2) % 3);
    let to_id = cluster.node_id(to).await;
    let http = cluster.http(third);
    let (term, _) = leadership(&http).await;
    let body = json!({"to_node_id": to_id});
    let reply = post(&http, "transfer", body).await.expect(200);
    assert_eq!(reply["leader"]["node_id"], to_id);
    // The node that forwarded the call may learn of the new leader a moment later.
    let transferred = leadership_after(term, &http).await;
    assert_eq!(transferred, (term + 1, to_id.clone()));
    Acquire::new("job").granted(&http).await;

    let body = json!({"to_node_id": learner_id});
    refused(&http, "transfer", body, 409, "change_refused").await;
    let body = json!({"to_node_id": "0000000000ff"});
    refused(&http, "transfer", body, 404, "member_not_found").await;
    let hanging_id = cluster.node_id(leader).await;
    cluster.stop(leader);
    until("it hangs", async || {
        let view = http.cluster().await;
        view["members"]
            .as_array()
            .unwrap()
            .iter()
            .any(|member| member["node_id"] == *hanging_id && member["reachable"] == false)
    })
    .await;
    let body = json!({"to_node_id": hanging_id});
    refused(&http, "transfer", body, 409, "member_not_ready").await;
    assert_eq!(leadership(&http).await, (term + 1, to_id));
    cluster.cont(leader);
}

#[tokio::test]
async fn init_bootstraps_a_cluster_of_one_once() {
    let mut cluster = Cluster::builder(1).init().await;
    let founded = cluster.http(0).cluster().await["cluster_id"].clone();
    cluster.terminate(0).await;
    let again = format!("init --data-dir {}", cluster.files(0).data.display());
    let (_, said) = run_palisaded(&again, 1).await;
    assert!(said.contains(founded.as_str().unwrap()), "{said}");
    cluster.restart_and_wait(0).await;
    assert_eq!(cluster.http(0).cluster().await["cluster_id"], founded);
}
