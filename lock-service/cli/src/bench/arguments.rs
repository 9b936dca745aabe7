//! The options of `palisade bench`.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context;
use clap::{Args, ValueEnum};

use crate::duration;

/// Measure the cluster's throughput and latency under load
///
/// Each client has its own connection. The clients are spread over the nodes in --endpoints. They only use locks whose
/// names begin with --prefix, and release them at the end. The load slows other users of the cluster down.
#[derive(Debug, Args)]
#[command(after_help = "\
Example: palisade bench --clients 1,16,64 --plot bench.svg --endpoints http://a:7101,http://b:7101

Ctrl-C stops the benchmark, prints the results so far, and exits with status 130.")]
pub(crate) struct BenchArguments {
    /// Workload
    #[arg(value_enum, default_value_t = BenchMode::Uncontended)]
    pub(crate) mode: BenchMode,

    /// Number of clients. Several numbers are measured one after the other
    #[arg(
        long,
        short,
        value_name = "N,...",
        value_delimiter = ',',
        default_value = "1,16,64",
        value_parser = clap::value_parser!(u32).range(1..=10_000)
    )]
    pub(crate) clients: Vec<u32>,

    /// How long to measure each number of clients, up to 30m
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = parse_bench_time)]
    pub(crate) duration: Duration,

    /// How long to run the load before each measurement
    #[arg(long, value_name = "DURATION", default_value = "2s", value_parser = parse_bench_time)]
    pub(crate) warm_up: Duration,

    /// Total operations per second, at regular intervals. The latency of a delayed operation includes the delay
    /// [default: each client starts the next operation when the last one has completed; `watch`: 10 per second]
    #[arg(long, value_name = "N", value_parser = parse_rate)]
    pub(crate) rate: Option<f64>,

    /// Use one lease for all locks of a client, instead of a lease for each lock
    #[arg(long)]
    pub(crate) keep_lease: bool,

    /// Leases in one request of `renew`
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=1_024))]
    pub(crate) batch: u32,

    /// Prefix of all lock names
    #[arg(long, value_name = "TEXT", default_value = "bench/", value_parser = parse_prefix)]
    pub(crate) prefix: String,

    /// Draw throughput and latencies against the number of clients, as SVG
    #[arg(long, value_name = "FILE")]
    pub(crate) plot: Option<PathBuf>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum BenchMode {
    /// Each client acquires and releases its own lock
    Uncontended,
    /// All clients wait for the same lock
    Contended,
    /// Each client reads its own lock
    Read,
    /// Each client renews its leases
    Renew,
    /// All clients watch the same lock while it changes
    Watch,
}

/// The leases of a benchmark must outlast it, and by default a lease lasts at most an hour.
const MAX_BENCH_DURATION: Duration = Duration::from_secs(30 * 60);

fn parse_bench_time(text: &str) -> Result<Duration, &'static str> {
    match duration::parse(text)? {
        time if time > MAX_BENCH_DURATION => Err("too long: at most 30m"),
        time => Ok(time),
    }
}

fn parse_rate(text: &str) -> anyhow::Result<f64> {
    user_input::check_unambiguous(text.trim())?;
    text.parse()
        .ok()
        .filter(|rate| (0.1..=1e6).contains(rate))
        .context("expected a number from 0.1 to 1000000")
}

/// Accepts only plain characters, because the benchmark puts lock names into requests without escaping them.
fn parse_prefix(text: &str) -> Result<String, &'static str> {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "._-/".contains(c);
    match text.len() {
        1..=400 if text.chars().all(is_plain) => Ok(text.to_owned()),
        _ => Err("expected up to 400 letters, digits and ._-/"),
    }
}
