//! A clone as a real process. The simulation's scripts cover partitions and restarts.

use std::process::Stdio;

use tests::{Acquire, Cluster, Scrape, SendAcquire, palisaded, run_to_end, until};
use tokio::process::Command;

#[tokio::test]
async fn status_and_metrics_name_a_clone() {
    let mut cluster = Cluster::start().await;
    let data = cluster.folder().join("clone");
    cluster.terminate(2).await;
    run_to_end(
        Command::new("cp")
            .arg("-a")
            .args([&cluster.files(2).data, &data]),
        0,
    )
    .await;
    cluster.restart_and_wait(2).await;
    // The advertised address is local, as if `/etc/hosts` mapped it to 127.0.1.1. So the clone does not look there.
    let (peer, http) = (cluster.peer_address(2), cluster.http_address(2));
    let line = format!(
        "serve --name n3 --listen-peer 127.0.0.1:0 --listen-http 127.0.0.1:0 --advertise-peer {peer} \
         --advertise-http {http} --stop-with-stdin --data-dir"
    );
    let _clone = Command::from(palisaded())
        .args(line.split(' '))
        .arg(&data)
        .stdin(Stdio::piped())
        .stderr(Stdio::null())
        .kill_on_drop(true)
        .spawn()
        .unwrap();
    until("the metrics name the clone", async || {
        let labels = [("peer", "n3"), ("source", "127.0.0.1")];
        Scrape::of(&cluster.http(0))
            .await
            .get("palisade_rejected_clone", &labels)
            == Some(1.0)
    })
    .await;
    until("status names the clone", async || {
        let status = cluster.palisade("status").output().await.unwrap().stdout;
        String::from_utf8_lossy(&status)
            .contains(&format!("of n3 ({peer}) connects from 127.0.0.1"))
    })
    .await;
    Acquire::new("job").granted(&cluster.http(2)).await;
}
