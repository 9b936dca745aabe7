//! Upgrades `kv` and `sqlite` to this build of the library, and `kv` to `kv-2`.

use std::cell::Cell;

use hyper::Method;
use nix::sys::signal::Signal;
use serde_json::{Value, json};
use tests::{Authority, Http, eventually, run_to_end, until};
use tokio::process::Command;

use super::nodes::{Node, start_cluster};
use crate::in_repository;

/// Appends to the key `log` at one node after the other, and repeats each write until it is acknowledged.
async fn append_until(nodes: &[Http], session: &str, written: &Cell<usize>, is_done: &Cell<bool>) {
    let (mut nodes, body) = (nodes.iter().cycle(), json!({"text": "x"}));
    while !is_done.get() {
        let path = format!("/append/log?session={session}&sequence={}", written.get());
        let reply = eventually("an answer", async || {
            let reply = nodes.next()?.try_post(&path, &body).await;
            reply.ok().filter(|it| ![503, 504].contains(&it.status))
        });
        reply.await.expect(200);
        written.set(written.get() + 1);
    }
}

/// Lets the node write a snapshot, which `program` must then read.
async fn restart_as(node: &mut Node, program: &'static str) {
    let committed = node.status().await["progress"]["committed_index"].as_u64();
    until("a snapshot", async || {
        node.send(Method::POST, "/snapshot", None).await.expect(202);
        node.status().await["progress"]["snapshot_index"].as_u64() >= committed
    })
    .await;
    node.signal(Signal::SIGTERM);
    assert_eq!(node.wait_for_exit().await, Some(0));
    node.program = program;
    node.start("");
}

async fn unpack(archive: &str, node: &Node) {
    let mut tar = Command::new("tar");
    let archive = in_repository("tests/black_box/kv").join(archive);
    tar.arg("-xzf").arg(archive).current_dir(node.folder());
    run_to_end(&mut tar, 0).await;
}

/// `kv` of 0.3.0 has written the archive: one key, a snapshot, and another key.
#[tokio::test]
async fn data_of_the_released_library_opens() {
    let authority = Authority::create();
    let mut node = Node::new("a", &authority);
    unpack("data-8dfe91c.tar.gz", &node).await;
    node.start("");
    assert_eq!(node.get("in-snapshot").await, "red");
    assert_eq!(node.get("in-log").await, "blue");
    node.put("new", "green").await;
}

/// `sqlite` of 0.7.0 has written the archive: the key `color`, an append to `log` in a session, a backup, and the key `late`.
#[tokio::test]
async fn state_on_disk_of_the_released_library_opens() {
    let authority = Authority::create();
    let [mut node, mut joiner, mut restored] = ["a", "b", "c"].map(|name| {
        let mut node = Node::new(name, &authority);
        node.program = "sqlite";
        node
    });
    unpack("sqlite-18ba1e85.tar.gz", &node).await;
    let session = std::fs::read_to_string(node.folder().join("session")).unwrap();
    let append = async |node: &Node, sequence: u64, text: &str| {
        let path = format!("/append/log?session={}&sequence={sequence}", session.trim());
        node.post(&path, json!({ "text": text })).await.expect(200);
    };

    node.start("");
    assert_eq!(node.get("color").await, "Grün");
    assert_eq!(node.get("late").await, "after the snapshot");
    append(&node, 1, "once").await;
    append(&node, 2, " more").await;
    assert_eq!(node.get("log").await, "once more");

    joiner.start(&format!("--join {}", node.peer));
    joiner.wait_for_voters(&["a", "b"]).await;
    assert_eq!(joiner.get("log").await, "once more");

    let backup = node.folder().join("sqlite.backup");
    let restore = format!("restore {} --data data", backup.display());
    run_to_end(&mut restored.command(&restore), 0).await;
    restored.start("");
    assert_eq!(restored.get("color").await, "Grün");
    assert_eq!(restored.get("log").await, "once");
    assert_eq!(restored.get("late").await, Value::Null);
}

#[tokio::test]
async fn upgrade_under_load_loses_no_write() {
    let authority = Authority::create();
    let mut nodes = start_cluster(&authority).await;
    let addresses = nodes.each_ref().map(|node| node.http.clone());
    let session = nodes[0].open_session().await;
    let (written, is_done) = (Cell::new(0), Cell::new(false));
    let more_writes = async || {
        let enough = written.get() + 10;
        until("more writes", async || written.get() >= enough).await;
    };
    let add = json!({"amount": 5});
    let upgrade = async {
        more_writes().await;
        for (at, program) in [(0, "kv-2"), (0, "kv"), (0, "kv-2"), (1, "kv-2")] {
            restart_as(&mut nodes[at], program).await;
            nodes[at].get("log").await;
            more_writes().await;
        }
        until("the refusal of the new command", async || {
            let why = nodes[0].http.post("/counters/n", &add).await.expect(503);
            why.as_str()
                .unwrap()
                .contains("member c supports only version 1")
        })
        .await;
        restart_as(&mut nodes[2], "kv-2").await;
        until("the end of the upgrade", async || {
            nodes[2]
                .send(Method::POST, "/finish-upgrade", None)
                .await
                .status
                == 200
        })
        .await;
        nodes[0]
            .write(Method::POST, "/counters/n", add.clone())
            .await
            .expect(200);
        nodes[1].get("log").await;
        more_writes().await;

        restart_as(&mut nodes[1], "kv").await;
        assert_eq!(nodes[1].wait_for_exit().await, Some(1));
        assert!(nodes[1].log().contains("run a newer build"));
        nodes[1].program = "kv-2";
        nodes[1].start("");
        is_done.set(true);
    };
    tokio::join!(
        upgrade,
        append_until(&addresses, &session, &written, &is_done)
    );
    for node in &nodes {
        assert_eq!(node.get("log").await, "x".repeat(written.get()));
        let counter = node.send(Method::GET, "/counters/n", None).await;
        assert_eq!(counter.expect(200), json!({"sum": 5}));
    }
}
