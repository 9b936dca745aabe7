//! `GET /v1/cluster`, health checks, and positions.

use std::collections::BTreeSet;
use std::process::Command;

use serde_json::{Value, json};
use tests::{Acquire, Cluster, Http, SendAcquire, eventually, holder, position};

fn members(view: &Value) -> &Vec<Value> {
    view["members"].as_array().unwrap()
}

fn member_of(view: &Value, node: usize) -> &Value {
    let name = format!("n{}", node + 1);
    let named = members(view).iter().find(|member| member["name"] == name);
    named.unwrap_or_else(|| panic!("{name} is missing: {view}"))
}

#[tokio::test]
async fn cluster_names_all_members_on_each_node() {
    let cluster = Cluster::pooled().await;
    Acquire::new("job").granted(&cluster.http(0)).await;
    let mut told = BTreeSet::new();
    for node in 0..3 {
        let (view, leader) = eventually("all members have reported their roles", async || {
            let leader = cluster.leader().await;
            let view = cluster.http(node).cluster().await;
            // A node keeps reports for a moment, so they can be older than the cluster's first entries.
            let is_current = |member: &Value| {
                member["reachable"] == true
                    && member["term"] == view["term"]
                    && member["applied_index"].as_u64() > Some(0)
            };
            let leads = member_of(&view, leader)["role"] == "leader";
            (leads && members(&view).iter().all(is_current)).then_some((view, leader))
        })
        .await;
        assert_eq!(members(&view).len(), 3, "{view}");
        let own = member_of(&view, node);
        assert_eq!(view["answered_by"], own["node_id"], "{view}");
        assert_eq!(view["version"], env!("CARGO_PKG_VERSION"), "{view}");
        assert_eq!(view["leader"]["name"], format!("n{}", leader + 1), "{view}");
        for member in 0..3 {
            let shown = member_of(&view, member);
            let role = if member == leader {
                "leader"
            } else {
                "follower"
            };
            let http = cluster.http_address(member).to_string();
            let peer = cluster.peer_address(member).to_string();
            for (field, expected) in [
                ("http_address", json!(http)),
                ("peer_address", json!(peer)),
                ("voter", json!(true)),
                ("role", json!(role)),
                ("term", view["term"].clone()),
            ] {
                assert_eq!(shown[field], expected, "{field}: {view}");
            }
            let indexes = ["applied_index", "committed_index", "last_log_index"]
                .map(|field| shown[field].as_u64().unwrap());
            assert!(indexes[0] > 0 && indexes.is_sorted(), "{view}");
            let [node_id, cluster_id] = [&shown["node_id"], &view["cluster_id"]];
            told.insert((node_id.to_string(), member, cluster_id.to_string()));
        }
    }
    assert_eq!(
        told.len(),
        3,
        "the nodes disagree on who they are: {told:?}"
    );
    let ids: BTreeSet<_> = told.iter().map(|(id, _, _)| id).collect();
    assert_eq!(ids.len(), 3, "node ids are not unique: {told:?}");
}

#[tokio::test]
async fn status_names_a_member_that_is_down() {
    let mut cluster = Cluster::start().await;
    let leader = cluster.leader().await;
    cluster.kill9(leader);
    let asked = (leader + 1) % 3;
    let alive = cluster.running();
    let view = eventually("the new leader has heard of the others", async || {
        let view = cluster.http(asked).cluster().await;
        let is_gone = member_of(&view, leader)["reachable"] == false;
        let new = member_of(&view, cluster.leader().await);
        let is_heard = |node: &usize| member_of(&view, *node)["reachable"] == true;
        let all_heard = alive.iter().all(is_heard);
        (is_gone && all_heard && new["role"] == "leader" && view["leader"]["name"] == new["name"])
            .then_some(view)
    })
    .await;
    let gone = member_of(&view, leader);
    for field in "role term last_log_index committed_index applied_index".split(' ') {
        assert_eq!(gone[field], Value::Null, "{field}: {view}");
    }
    let address = cluster.http_address(leader).to_string();
    assert_eq!(gone["http_address"], address);
    for node in alive {
        let member = member_of(&view, node);
        assert!(member["term"].is_u64(), "{view}");
    }
}

#[tokio::test]
async fn version_names_program_api_and_commit() {
    let cluster = Cluster::pooled().await;
    let version = cluster.http(2).get("/version").await.expect(200);
    assert_eq!(version["program"], "palisaded");
    assert_eq!(version["api_version"], 1);
    assert_eq!(version["version"], env!("CARGO_PKG_VERSION"));
    let commit = version["commit"].as_str().unwrap_or("built from source");
    for program in ["palisaded", "palisade", "palisade-jepsen"] {
        let mut command = Command::new(tests::bin_dir().join(program));
        let output = command.arg("--version").output().unwrap();
        let expected = format!("{program} {} ({commit})\n", env!("CARGO_PKG_VERSION"));
        assert_eq!(String::from_utf8_lossy(&output.stdout), expected);
    }
}

async fn stale_at(http: &Http, name: &str, min_position: &str, timeout_ms: u64) -> tests::Reply {
    let http = http
        .with_timeout_ms(timeout_ms)
        .with_header(lock_api::MIN_POSITION_HEADER, min_position);
    http.get(&format!("/v1/locks?name={name}&consistency=stale"))
        .await
}

#[tokio::test]
async fn min_position_makes_own_writes_visible_on_any_node() {
    let cluster = Cluster::pooled().await;
    for round in 0..60 {
        let name = format!("job-{round}");
        let reply = Acquire::new(&name).send(&cluster.http(round % 3)).await;
        let written = reply.header(lock_api::POSITION_HEADER).unwrap().to_owned();
        let granted = reply.expect(200);
        assert_eq!(granted["position"], written);
        for other in [1, 2] {
            let http = cluster.http((round + other) % 3);
            let view = stale_at(&http, &name, &written, 60_000).await.expect(200);
            assert_eq!(holder(&view)["token"], granted["token"]);
            assert!(position(&view["position"]) >= position(&granted["position"]));
        }
    }
    // A read at a future position fails at the deadline.
    let position = cluster.http(0).get("/readyz").await.expect(200);
    let position = tests::position(&position["position"]);
    let future = format!("{}.0", position.index + 1_000_000);
    let reply = stale_at(&cluster.http(1), "job-1", &future, 300).await;
    reply.expect_problem(503, "no_leader");
}

/// Returns the position in the body of an answer, and checks that the header has the same position.
fn position_of(reply: &tests::Reply) -> lock_api::Position {
    let header = reply.header(lock_api::POSITION_HEADER);
    assert_eq!(reply.body["position"].as_str(), header, "{}", reply.body);
    position(&reply.body["position"])
}

#[tokio::test]
async fn answers_carry_the_position_at_which_they_are_true() {
    let cluster = Cluster::pooled().await;
    let http = cluster.http(1);
    let granted = Acquire::new("job").granted(&cluster.http(0)).await;
    let lease = granted.request.lease();
    let release = json!({"lease": lease, "token": granted.token});
    let mut last = granted.position;
    for (path, body, status) in [
        ("/v1/renew", json!({"lease": lease}), 200),
        ("/v1/acquire", json!({"lock": "job"}), 409),
        ("/v1/release", json!({"lease": lease, "token": 1}), 409),
        ("/v1/release", release, 200),
        ("/v1/renew", json!({"lease": lease}), 409),
        ("/v1/leases", json!({"ttl_ms": 60_000}), 200),
        ("/v1/renew", json!({"lease": tests::new_secret()}), 404),
    ] {
        let reply = http.post(path, &body).await;
        let position = position_of(&reply);
        assert!(position > last, "{path}: {position} after {last}");
        reply.expect(status);
        last = position;
    }
    let lock = format!("/v1/fence?lock=job&token={}", granted.token + 7);
    for path in [
        "/v1/locks?name=job",
        "/v1/locks?prefix=",
        "/v1/leases",
        "/readyz",
        &lock,
    ] {
        let position = position_of(&cluster.http(2).get(path).await);
        assert!(position >= last, "{path}: {position} after {last}");
    }
}
