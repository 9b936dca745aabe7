//! Measures writes per second and their latency. `tests/benchmarks/on-disk/hiqlite` uses this file too.

use std::time::{Duration, Instant};

use anyhow::Result;
use tokio::task::JoinSet;

const PROPOSERS: [usize; 2] = [1, 64];
const KEYS_PER_PROPOSER: usize = 100;
const VALUE_BYTES: usize = 100;

/// `put` writes a key and a value on the leader of three nodes.
pub async fn measure<P, F>(rounds: usize, time: Duration, put: P) -> Result<()>
where
    P: Fn(String, String) -> F + Clone + Send + 'static,
    F: Future<Output = Result<()>> + Send + 'static,
{
    println!("3 nodes, values of {VALUE_BYTES} bytes, proposed on the leader");
    println!("round   proposers  writes/s  p50 ms  p99 ms");
    let mut results = PROPOSERS.map(|_| Vec::new());
    // The rounds alternate, so that a slow minute of the machine affects both numbers of proposers.
    for round in 1..=rounds {
        for (proposers, results) in PROPOSERS.into_iter().zip(&mut results) {
            let figures = run_round(proposers, time, put.clone()).await?;
            print_row(&round.to_string(), proposers, figures);
            results.push(figures);
        }
    }
    for (proposers, results) in PROPOSERS.into_iter().zip(results) {
        let median = |column: usize| quantile(results.iter().map(|row| row[column]).collect(), 0.5);
        print_row("median", proposers, [0, 1, 2].map(median));
    }
    Ok(())
}

/// Returns the writes per second, and the median and the 99th percentile of their latency in milliseconds.
async fn run_round<P, F>(proposers: usize, time: Duration, put: P) -> Result<[f64; 3]>
where
    P: Fn(String, String) -> F + Clone + Send + 'static,
    F: Future<Output = Result<()>> + Send + 'static,
{
    let began = Instant::now();
    let mut tasks = JoinSet::new();
    for proposer in 0..proposers {
        tasks.spawn(write_until(began + time, proposer, put.clone()));
    }
    let mut latencies = Vec::new();
    for of_proposer in tasks.join_all().await {
        latencies.extend(of_proposer?);
    }
    Ok([
        latencies.len() as f64 / began.elapsed().as_secs_f64(),
        quantile(latencies.clone(), 0.5),
        quantile(latencies, 0.99),
    ])
}

/// Makes one write after the other, at least one. Returns their latencies in milliseconds.
async fn write_until<F: Future<Output = Result<()>>>(
    end: Instant,
    proposer: usize,
    put: impl Fn(String, String) -> F,
) -> Result<Vec<f64>> {
    let mut latencies = Vec::new();
    while latencies.is_empty() || Instant::now() < end {
        let (began, count) = (Instant::now(), latencies.len());
        let key = format!("{proposer}/{}", count % KEYS_PER_PROPOSER);
        // Each value differs from the last, because SQLite does not write a row that stays the same.
        let value = format!(
            "{:0VALUE_BYTES$}",
            end.saturating_duration_since(began).as_nanos()
        );
        put(key, value).await?;
        latencies.push(began.elapsed().as_secs_f64() * 1000.0);
    }
    Ok(latencies)
}

fn quantile(mut values: Vec<f64>, share: f64) -> f64 {
    values.sort_by(f64::total_cmp);
    values[(values.len() as f64 * share) as usize]
}

fn print_row(round: &str, proposers: usize, [rate, p50, p99]: [f64; 3]) {
    println!("{round:<7} {proposers:>9} {rate:>9.0} {p50:>7.2} {p99:>7.2}");
}
