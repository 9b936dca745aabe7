//! Measures failover: ends the leader repeatedly, and times the next write on a remaining node. This is a benchmark,
//! not a test: it asserts nothing about time.

use std::time::{Duration, Instant};

use clap::Args;
use tests::{Acquire, Cluster, SendAcquire};
use tokio::net::TcpStream;
use tokio::time::timeout;

/// The shortest and the longest pause before a kill. It is random, so that kills are not in step with heartbeats.
const SETTLE_MS: std::ops::Range<u64> = 1_500..2_500;

/// If a connection is not accepted within this time, the port's queue is taken to be full.
const NO_ANSWER: Duration = Duration::from_millis(50);

/// Time from the end of the leader to the next write that succeeds, on three nodes on loopback
#[derive(Args)]
pub struct Arguments {
    /// Number of failovers
    #[arg(long, default_value_t = 20)]
    runs: usize,

    /// The leader's machine falls silent, as without power or network [default: its process is killed]
    #[arg(long)]
    silent: bool,
}

/// Pauses a node and fills the queue of its peer port, so that the kernel stops answering. Returns the connections.
async fn silence(cluster: &mut Cluster, node: usize) -> Vec<TcpStream> {
    cluster.stop(node);
    let mut waiting = Vec::new();
    let address = cluster.peer_address(node);
    while let Ok(Ok(stream)) = timeout(NO_ANSWER, TcpStream::connect(address)).await {
        waiting.push(stream);
    }
    waiting
}

pub async fn run(arguments: Arguments) {
    let mut cluster = Cluster::builder(3)
        .unchecked()
        .default_timeouts()
        .start()
        .await;
    let mut times = Vec::new();
    for run in 1..=arguments.runs {
        let leader = cluster.leader().await;
        let left: Vec<_> = cluster
            .running()
            .into_iter()
            .filter(|node| *node != leader)
            .map(|node| cluster.http(node))
            .collect();
        // An earlier write opens the connections to the leader, as in normal use.
        let before = Acquire::new(&format!("failover/{run}/before"));
        before.granted(&left[run % left.len()]).await;
        let ended = Instant::now();
        let silenced = if arguments.silent {
            Some(silence(&mut cluster, leader).await)
        } else {
            cluster.kill9(leader);
            None
        };
        let after = Acquire::new(&format!("failover/{run}/after"));
        after.granted_by_any(&left[run % left.len()..]).await;
        let took = ended.elapsed();
        println!("run {run}: {:.0} ms", took.as_secs_f64() * 1000.0);
        times.push(took);
        match silenced {
            Some(_) => cluster.cont(leader),
            None => cluster.restart(leader),
        }
        cluster.wait_ready().await;
        let settle = rand::random_range(SETTLE_MS);
        tokio::time::sleep(Duration::from_millis(settle)).await;
    }
    times.sort_unstable();
    let ms = |time: Option<&Duration>| time.map_or(0.0, |time| time.as_secs_f64() * 1000.0);
    println!(
        "{} times: median {:.0} ms, best {:.0} ms, worst {:.0} ms until the next write",
        times.len(),
        ms(times.get(times.len() / 2)),
        ms(times.first()),
        ms(times.last()),
    );
}
