//! Redis clients use database 1 while the nodes are upgraded. `tests/compatibility/test-upgrade` says how to run it.

use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use futures::future::join_all;
use parking_lot::Mutex;
use tests::{Cluster, bin_dir, free_in_a_row, old_bin_dir, replace_program, until};
use tokio::time::sleep;

use crate::redis::{Client, RELEASE, address};

#[derive(Default)]
struct Job {
    is_running: AtomicBool,
    runs: AtomicUsize,
    has_overlapped: AtomicBool,
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an older build: see tests/compatibility/test-upgrade"]
async fn upgrade_gives_no_key_a_second_holder() {
    let (old, port) = (old_bin_dir(), free_in_a_row(3));
    let programs = Arc::new(Mutex::new([&old; 3].map(Clone::clone)));
    let current = programs.clone();
    let mut cluster = Cluster::builder(3)
        .customise(move |files, command| {
            let program = current.lock()[files.number].join("palisaded");
            replace_program(command, Command::new(program));
            command.args(["--listen-redis", &address(port, files.number).to_string()]);
        })
        .prepare();
    cluster.restart_all_and_wait().await;
    for node in 0..3 {
        let mut holder = connect(port, node).await;
        assert_eq!(
            holder.run(&format!("SET kept/{node} me NX EX 600")).await,
            "+OK"
        );
        cluster
            .run_palisade(&format!("members may-stop n{} --wait 1m", node + 1), 0)
            .await;
        cluster.terminate(node).await;
        programs.lock()[node] = bin_dir();
        cluster.restart_and_wait(node).await;
        let mut other = connect(port, node).await;
        assert_eq!(other.run("SET kept/0 you NX").await, "$-1");
    }

    // Half of the workers keep their connections.
    let job = Job::default();
    let workers = join_all((0..6).map(|worker| work(port, worker, &job)));
    let finish_upgrade = async {
        until_more_runs(&job).await;
        cluster.run_palisade("members finish-upgrade", 0).await;
        until_more_runs(&job).await;
    };
    tokio::select! {
        _ = workers => unreachable!("workers do not end"),
        () = finish_upgrade => {}
    }
    assert!(!job.has_overlapped.load(Ordering::SeqCst));

    for node in 0..3 {
        let (mut client, key) = (connect(port, node).await, format!("kept/{node}"));
        assert_eq!(client.run(&format!("SET {key} you NX")).await, "$-1");
        assert_eq!(client.run(&format!("EXPIRE {key} 900")).await, ":1");
        assert_eq!(client.eval(RELEASE, &[&key, "me"]).await, ":1");
        assert_eq!(client.run(&format!("SET {key} you NX")).await, "+OK");
        assert_eq!(client.run("SELECT 2").await, "+OK");
        assert_eq!(client.run(&format!("DEL {key}")).await, ":0");
    }
}

async fn connect(port: u16, node: usize) -> Client {
    let mut client = Client::connect(port, node).await;
    assert_eq!(client.run("SELECT 1").await, "+OK");
    client
}

async fn until_more_runs(job: &Job) {
    let enough = job.runs.load(Ordering::SeqCst) + 50;
    until("the job runs", async || {
        job.runs.load(Ordering::SeqCst) >= enough
    })
    .await;
}

async fn work(port: u16, worker: usize, job: &Job) {
    let (mut client, me) = (connect(port, worker % 3).await, format!("worker-{worker}"));
    loop {
        let is_acquired = client.run(&format!("SET job {me} NX")).await == "+OK";
        if is_acquired && job.is_running.swap(true, Ordering::SeqCst) {
            job.has_overlapped.store(true, Ordering::SeqCst);
        }
        sleep(Duration::from_millis(10)).await;
        if worker.is_multiple_of(2) {
            client = connect(port, worker % 3).await;
        }
        if is_acquired {
            job.is_running.store(false, Ordering::SeqCst);
            job.runs.fetch_add(1, Ordering::SeqCst);
            assert_eq!(client.eval(RELEASE, &["job", &me]).await, ":1");
        }
    }
}
