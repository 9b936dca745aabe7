//! Measures clusters whose nodes are far from each other, as in several zones, or have slow disks. Compares builds in
//! alternating rounds.

#![forbid(unsafe_code)]
#![allow(clippy::print_stdout, reason = "the figures are its output")]

mod load;

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Parser;
use faults::Rule;
use tests::{Cluster, Links, replace_program, slow_syncs};

const NODES: usize = 3;
const WARM_UP: Duration = Duration::from_millis(500);

/// Latency and throughput of clusters whose nodes are far from each other or have slow disks
#[derive(Parser)]
struct Arguments {
    /// Folders with `palisaded` and `palisade`, to compare builds
    #[arg(required = true)]
    builds: Vec<PathBuf>,

    /// Delay from each node to each other, in milliseconds
    #[arg(long, default_value_t = 20)]
    delay_ms: u64,

    /// How much longer each sync takes, in milliseconds
    #[arg(long, default_value_t = 0)]
    sync_ms: u64,

    /// Number of measurements of each build
    #[arg(long, default_value_t = 5)]
    rounds: usize,

    /// Length of each measurement, in seconds
    #[arg(long, default_value_t = 3)]
    seconds: u64,
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> io::Result<()> {
    let arguments = Arguments::parse();
    let mut clusters = Vec::new();
    for build in &arguments.builds {
        clusters.push(Distant::start(build, &arguments).await);
    }
    let duration = Duration::from_secs(arguments.seconds);
    for clients in [1, 64] {
        let mut found = vec![Vec::new(); clusters.len()];
        for _ in 0..arguments.rounds {
            for (cluster, found) in clusters.iter().zip(&mut found) {
                found.push(cluster.measure(clients, duration).await?);
            }
        }
        for (cluster, found) in clusters.iter().zip(&found) {
            let median = |of: fn(&load::Noticed) -> f64| {
                let mut values: Vec<f64> = found.iter().map(of).collect();
                values.sort_by(f64::total_cmp);
                values[values.len() / 2]
            };
            println!(
                "{clients:>3} clients: {:6.0} cycles/s, p50 {:.1} ms  {}",
                median(|noticed| noticed.per_second),
                median(|noticed| noticed.p50_ms),
                cluster.build.display()
            );
        }
    }
    Ok(())
}

/// A cluster with a delay on each link between nodes.
struct Distant {
    build: PathBuf,
    cluster: Cluster,
    _links: Links,
}

impl Distant {
    async fn start(build: &Path, arguments: &Arguments) -> Self {
        let program = build.join("palisaded");
        let pause = Duration::from_millis(arguments.sync_ms);
        let nodes = Cluster::builder(NODES)
            .unchecked()
            .default_timeouts()
            .customise(move |files, command| {
                replace_program(command, std::process::Command::new(&program));
                if !pause.is_zero() {
                    slow_syncs(command, &files.data, pause);
                }
            });
        let mut cluster = nodes.prepare();
        let links = cluster.link_peers();
        let delay = Rule::Delay {
            least: Duration::from_millis(arguments.delay_ms),
            jitter: Duration::ZERO,
        };
        links.set(0..NODES, delay);
        cluster.restart_all_and_wait().await;
        Self {
            build: build.to_owned(),
            cluster,
            _links: links,
        }
    }

    async fn measure(&self, clients: usize, duration: Duration) -> io::Result<load::Noticed> {
        let leader = self.cluster.http(self.cluster.leader().await);
        let (palisade, load) = (self.build.join("palisade"), ("uncontended", clients));
        load::run(&palisade, load, &leader.base, WARM_UP, duration).await
    }
}
