//! Tests the examples `kv`, `sqlite`, `rocksdb` and `benchmark` of raft-core as their users see them: as processes.

mod nodes;
mod real_time;
mod upgrade;

use hyper::Method;
use nix::sys::signal::Signal;
use nodes::{Node, example, put_leader_first, start_cluster};
use serde_json::{Value, json};
use tests::{Authority, Reply, eventually, run_to_end, until};

async fn start_alone(authority: &Authority) -> Node {
    let mut node = Node::new("a", authority);
    node.start("--alone");
    node
}

#[track_caller]
fn assert_refused(reply: Reply, status: u16, words: &str) {
    let why = reply.expect(status);
    assert!(why.as_str().unwrap().contains(words), "{why}");
}

#[tokio::test]
async fn writes_on_one_node_are_read_on_another() {
    let authority = Authority::create();
    let [a, b, c] = start_cluster(&authority).await;
    for (old, value, status, after) in [
        (Some("red"), "green", 409, None),
        (None, "red", 200, Some("red")),
        (None, "green", 409, Some("red")),
        (Some("green"), "blue", 409, Some("red")),
        (Some("red"), "blue", 200, Some("blue")),
    ] {
        let body = json!({"old": old, "value": value});
        let reply = a.write(Method::POST, "/compare-and-set/a/b", body).await;
        reply.expect(status);
        assert_eq!(b.get("a/b").await, json!(after));
    }
    let deleted = b.write(Method::DELETE, "/keys/a/b", Value::Null).await;
    deleted.expect(200);
    assert_eq!(c.get("a/b").await, Value::Null);
}

#[tokio::test]
async fn wait_answers_when_the_value_changes() {
    let authority = Authority::create();
    let node = start_alone(&authority).await;
    node.put("color", "red").await;
    let wait = async |old: Value| {
        eventually("another value", async || {
            let reply = node.post("/wait/color", json!({ "old": old })).await;
            (reply.status != 408).then(|| reply.expect(200)["value"].take())
        })
        .await
    };
    assert_eq!(wait(Value::Null).await, "red");
    let (changed, ()) = tokio::join!(wait(json!("red")), node.put("color", "blue"));
    assert_eq!(changed, "blue");
}

#[tokio::test]
async fn sqlite_keeps_its_writes_over_a_kill_and_exports_metrics() {
    check_store_on_disk("sqlite").await;
}

#[tokio::test]
async fn rocksdb_keeps_its_writes_over_a_kill_and_exports_metrics() {
    check_store_on_disk("rocksdb").await;
}

async fn check_store_on_disk(program: &'static str) {
    let authority = Authority::create();
    let mut node = Node::new("a", &authority);
    node.program = program;
    node.start("--alone");
    node.put("color", "red").await;
    for (old, status) in [("red", 200), ("red", 409)] {
        let body = json!({"old": old, "value": "blue"});
        let reply = node
            .write(Method::POST, "/compare-and-set/color", body)
            .await;
        reply.expect(status);
    }
    let too_long = json!({"text": "x".repeat(1 << 20)});
    assert_refused(
        node.write(Method::POST, "/append/color", too_long).await,
        400,
        "1 MiB",
    );
    let metrics = node.send(Method::GET, "/metrics", None).await.expect(200);
    assert!(
        metrics.as_str().unwrap().contains("raft_apply_seconds"),
        "{metrics}"
    );
    node.kill().await;
    node.start("");
    assert_eq!(node.get("color").await, "blue");
}

#[tokio::test]
async fn join_is_refused_with_another_ca() {
    let (authority, other) = (Authority::create(), Authority::create());
    let member = start_alone(&authority).await;
    member.put("secret", "1").await;
    let mut stranger = Node::new("stranger", &other);
    // The stranger trusts the member, so it is the member that must refuse.
    let both = [authority.ca(), other.ca()].map(|ca| std::fs::read(ca).unwrap());
    std::fs::write(other.ca(), both.concat()).unwrap();
    stranger.start(&format!("--join {}", member.peer));
    until("the refusal", async || member.log().contains("certificate")).await;

    let mut friend = Node::new("friend", &authority);
    friend.start(&format!("--join {}", member.peer));
    member.wait_for_voters(&["a", "friend"]).await;
    assert!(!stranger.is_serving().await);
}

#[tokio::test]
async fn new_node_joins_and_removed_node_exits() {
    let authority = Authority::create();
    let [mut a, mut b, c] = start_cluster(&authority).await;
    a.put("color", "red").await;
    let mut d = Node::new("d", &authority);
    d.start(&format!("--join {}", b.peer));
    d.wait_for_voters(&["a", "b", "c", "d"]).await;
    assert_eq!(d.get("color").await, "red");

    let path = format!("/members/{}", a.status().await["node"].as_str().unwrap());
    until("the removal", async || {
        // 404: an earlier try with an unknown outcome has removed it.
        [200, 404].contains(&d.send(Method::DELETE, &path, None).await.status)
    })
    .await;
    assert_eq!(a.wait_for_exit().await, Some(1));
    assert!(a.log().contains("this node has failed"));
    assert!(a.log().contains("removed"));
    d.wait_for_voters(&["b", "c", "d"]).await;

    // Two nodes are a majority only if a has lost its vote, and d has one.
    b.kill().await;
    c.put("color", "blue").await;
    assert_eq!(d.get("color").await, "blue");
}

#[tokio::test]
async fn transfer_makes_the_named_node_the_leader() {
    let authority = Authority::create();
    let mut nodes = start_cluster(&authority).await;
    put_leader_first(&mut nodes).await;
    let id = nodes[1].status().await["node"].take();
    until("the transfer", async || {
        let reply = nodes[2].post("/leader", json!({"to": id})).await;
        reply.body == json!({"leader": id}) && nodes[1].status().await["progress"]["leader"] == id
    })
    .await;
}

#[tokio::test]
async fn sigterm_stops_a_node_that_then_starts_again() {
    let authority = Authority::create();
    let mut nodes = start_cluster(&authority).await;
    nodes[0].put("color", "red").await;
    put_leader_first(&mut nodes).await;
    nodes[0].signal(Signal::SIGTERM);
    assert_eq!(nodes[0].wait_for_exit().await, Some(0));
    nodes[1].put("color", "blue").await;
    nodes[0].start("");
    assert_eq!(nodes[0].get("color").await, "blue");
}

#[tokio::test]
async fn restore_makes_a_new_cluster_from_a_backup() {
    let authority = Authority::create();
    let old = start_alone(&authority).await;
    old.put("color", "red").await;
    let backup = eventually("a backup", async || {
        let reply = old.http.open(Method::GET, "/backup", None).await.unwrap();
        (reply.status() == 200).then_some(reply)
    })
    .await
    .bytes()
    .await
    .unwrap();
    old.put("color", "too late").await;
    drop(old);

    let [mut x, mut y] = ["x", "y"].map(|name| Node::new(name, &authority));
    std::fs::write(x.folder().join("cut"), &backup[..backup.len() - 1]).unwrap();
    let (_, said) = run_to_end(&mut x.command("restore cut --data data"), 1).await;
    assert!(said.contains("backup cut"), "{said}");
    std::fs::write(x.folder().join("whole"), &backup).unwrap();
    run_to_end(&mut x.command("restore whole --data data"), 0).await;
    x.start("");
    y.start(&format!("--join {}", x.peer));
    y.wait_for_voters(&["x", "y"]).await;
    assert_eq!(y.get("color").await, "red");
    y.put("color", "blue").await;
    assert_eq!(x.get("color").await, "blue");
}

#[tokio::test]
async fn next_leader_removes_expired_keys() {
    let authority = Authority::create();
    let mut nodes = start_cluster(&authority).await;
    let put = async |node: &Node, path, ttl_seconds: u32| {
        let body = json!({"value": "x", "ttl_seconds": ttl_seconds});
        node.write(Method::PUT, path, body).await.expect(200);
    };
    put(&nodes[0], "/keys/long", 3600).await;
    put(&nodes[0], "/keys/overwritten", 1).await;
    nodes[0].put("overwritten", "stays").await;
    put(&nodes[0], "/keys/before", 2).await;
    put_leader_first(&mut nodes).await;
    nodes[0].kill().await;

    put(&nodes[1], "/keys/after", 2).await;
    for key in ["before", "after"] {
        until("the key expires", async || {
            nodes[2].get(key).await.is_null()
        })
        .await;
    }
    assert_eq!(nodes[2].get("long").await, "x");
    assert_eq!(nodes[2].get("overwritten").await, "stays");
}

#[tokio::test]
async fn retry_applies_once_after_the_leader_dies() {
    let authority = Authority::create();
    let mut nodes = start_cluster(&authority).await;
    let session = nodes[0].open_session().await;
    let path = |sequence| format!("/append/log?session={session}&sequence={sequence}");
    let text = || json!({"text": "x"});
    put_leader_first(&mut nodes).await;
    nodes[0].post(&path(1), text()).await.expect(200);
    nodes[0].kill().await;

    nodes[1].post(&path(1), text()).await.expect(200);
    assert_eq!(nodes[2].get("log").await, "x");
    nodes[2].post(&path(2), text()).await.expect(200);
    nodes[1].post(&path(1), text()).await.expect(410);
    let close = format!("/sessions/{session}");
    let closed = nodes[1].send(Method::DELETE, &close, None).await;
    closed.expect(200);
    nodes[1].post(&path(2), text()).await.expect(410);
    assert_eq!(nodes[2].get("log").await, "xx");
}

#[tokio::test]
async fn retry_gets_its_first_answer_after_a_snapshot() {
    let authority = Authority::create();
    let mut node = start_alone(&authority).await;
    let session = node.open_session().await;
    let path = format!("/compare-and-set/owner?session={session}&sequence=1");
    let claim = || json!({"old": null, "value": "me"});
    node.post(&path, claim()).await.expect(200);
    // The status may lag behind the answer.
    node.put("later", "x").await;
    let written = node.status().await["progress"]["last_log_index"].as_u64();
    until("a snapshot", async || {
        node.send(Method::POST, "/snapshot", None).await.expect(202);
        node.status().await["progress"]["snapshot_index"].as_u64() >= written
    })
    .await;
    node.kill().await;
    node.start("");
    // If it were applied again, it would find the value "me", and fail.
    node.post(&path, claim()).await.expect(200);
    assert_eq!(node.get("owner").await, "me");
}

#[tokio::test]
async fn status_tells_unknown_from_not_applied() {
    let authority = Authority::create();
    let mut nodes = start_cluster(&authority).await;
    let text = json!({"text": "x"});
    // A leader takes writes only until it notices that its followers are gone. A busy machine may miss that moment, and
    // then the answer must be true too.
    let mut attempt = 0;
    until("an unknown outcome", async || {
        attempt += 1;
        put_leader_first(&mut nodes).await;
        let signal = |signal| nodes[1..].iter().for_each(|node| node.signal(signal));
        signal(Signal::SIGSTOP);
        let reply = nodes[0]
            .http
            .post(&format!("/append/{attempt}"), &text)
            .await;
        signal(Signal::SIGCONT);
        let expected = match reply.status {
            504 => return true,
            503 => Value::Null,
            200 => json!("x"),
            _ => panic!("{reply:?}"),
        };
        assert_eq!(nodes[0].get(&attempt.to_string()).await, expected);
        false
    })
    .await;

    nodes[1].kill().await;
    nodes[2].kill().await;
    nodes[0].kill().await;
    nodes[0].start("");
    nodes[0].status().await;
    let (written, read) = tokio::join!(
        nodes[0].http.post("/append/refused", &text),
        nodes[0].http.get("/keys/refused")
    );
    assert_refused(written, 503, "not applied");
    read.expect(503);
    nodes[1].start("");
    assert_eq!(nodes[0].get("refused").await, Value::Null);
}

#[tokio::test]
async fn bad_requests_get_precise_errors() {
    let authority = Authority::create();
    let node = start_alone(&authority).await;
    let full = "x".repeat(64 << 10);
    node.put("k", &full).await;
    let long_key = format!("/keys/{}", "k".repeat(257));
    let good = || json!({"value": "v"});
    for (path, body, status, words) in [
        ("/keys/k", json!({"value": 7}), 422, "value: invalid type"),
        ("/keys/k", json!({"ttl": 7}), 422, "unknown field `ttl`"),
        ("/keys/k", json!({"ttl_seconds": 0}), 422, "ttl_seconds: "),
        ("/keys/k", json!({"value": full.repeat(2)}), 400, "65536"),
        ("/keys/k?sequence=1", good(), 400, "`session`"),
        ("/keys/k?session=xyz&sequence=1", good(), 400, "session: "),
        ("/keys/k?sesion=1", good(), 400, "unknown field `sesion`"),
        (&long_key, good(), 400, "257 bytes"),
    ] {
        let reply = node.send(Method::PUT, path, Some(body)).await;
        assert_refused(reply, status, words);
    }
    let appended = node.post("/append/k", json!({"text": "y"})).await;
    assert_refused(appended, 400, "65536");
    let removed = node.send(Method::DELETE, "/members/abc", None).await;
    assert_refused(removed, 404, "no member");
    assert_eq!(node.get("k").await, full);
}

#[tokio::test]
async fn serve_refuses_wrong_settings() {
    let authority = Authority::create();
    let mut node = Node::new("a", &authority);
    let unprotected = format!("serve --name a --data data --peer {}", node.peer);
    let (_, said) = run_to_end(&mut node.command(&unprotected), 2).await;
    assert!(said.contains("--tls"), "{said}");

    // Without a flag for the first start, an empty directory must not become a new cluster.
    node.start("");
    assert_eq!(node.wait_for_exit().await, Some(1));

    std::fs::remove_file(authority.ca()).unwrap();
    node.start("--alone");
    assert_eq!(node.wait_for_exit().await, Some(1));
    assert!(node.log().contains("ca.crt"));
}

#[tokio::test]
async fn benchmark_prints_its_figures() {
    let folder = tempfile::tempdir().unwrap();
    for (flags, last_line) in [
        ("--rounds 1 --time 200ms", "median         64"),
        ("--state-mb 1", "a restart"),
        ("--on-disk --rounds 1 --time 200ms", "median         64"),
        ("--on-disk --state-mb 1", "a restart"),
        ("--rocksdb --join-mb 1 --time 200ms", "64 writing"),
    ] {
        let mut command = tokio::process::Command::new(example("benchmark"));
        command.args(flags.split(' ')).current_dir(folder.path());
        let (printed, _) = run_to_end(command.kill_on_drop(true), 0).await;
        let last = printed.lines().last().unwrap();
        assert!(last.starts_with(last_line), "{printed}");
    }
}
