//! Attacks real clusters while a healthy client uses them, and prints what the client notices. Fails if the client
//! loses its lease, or if an attack causes an election.

#![forbid(unsafe_code)]
#![allow(clippy::print_stdout, reason = "the table is its output")]
#![allow(
    clippy::expect_used,
    clippy::panic,
    reason = "an attack that cannot begin has nothing to show"
)]

mod attacks;
mod healthy;
mod heavy;

use std::process::ExitCode;
use std::time::Duration;

use clap::Parser;
use lock_client::Client;
use lock_load::Latencies;
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use tests::eventually;
use tests::measure::{memory_kib, open_files, processor_time};
use tokio::time::{Instant, sleep, sleep_until};

use self::attacks::{ATTACKS, Attack, Target, begin_attack};
use self::healthy::{Healthy, Seen};

/// How often memory and open files are measured.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(500);

/// Attacks clusters of Palisade on this machine, with a healthy client beside each attack
#[derive(Parser)]
struct Arguments {
    /// How long an attack lasts once it has begun. A third of this is measured before it
    #[arg(long, default_value_t = 15)]
    seconds: u64,

    /// Only attacks whose names contain this
    #[arg(long, default_value = "")]
    only: String,

    /// Divide the numbers of connections, watchers and waiters by this, for slow machines
    #[arg(long, default_value_t = 1)]
    divide_by: usize,

    /// Run all three nodes on the same core
    #[arg(long)]
    one_core: bool,
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    let arguments = Arguments::parse();
    if let Err(error) = raise_open_files() {
        eprintln!("cannot raise the limit of open files: {error}");
        return ExitCode::FAILURE;
    }
    println!(
        "| attack | errors | p99 before | while it begins | p99 | longest | others' cycles/s | processor time for each | memory | open files | elections |\n\
         |---|---|---|---|---|---|---|---|---|---|---|"
    );
    let mut is_safe = true;
    for attack in ATTACKS {
        if attack.name.contains(&arguments.only) {
            let row = run(attack, &arguments).await;
            println!("{}", row.text);
            is_safe &= row.is_safe;
        }
    }
    ExitCode::from(u8::from(!is_safe))
}

fn raise_open_files() -> nix::Result<()> {
    let (_, most) = getrlimit(Resource::RLIMIT_NOFILE)?;
    setrlimit(Resource::RLIMIT_NOFILE, most, most)
}

struct Row {
    text: String,
    is_safe: bool,
}

async fn run(attack: &Attack, arguments: &Arguments) -> Row {
    let duration = Duration::from_secs(arguments.seconds);
    let (cluster, target) = Target::start(attack, arguments.divide_by, arguments.one_core).await;
    let first_term = term(&target.client).await;
    let healthy = Healthy::start(&target.client, attack.others).await;
    let used = || -> Duration {
        cluster
            .running()
            .into_iter()
            .map(|node| processor_time(cluster.pid(node)))
            .sum()
    };
    let used_at_start = used();
    sleep(duration / 3).await;
    let before = healthy.take();
    let used_before = used() - used_at_start;

    let attackers = begin_attack(attack, &target).await;
    let beginning = healthy.take();
    let used_at_start = used();
    let end = Instant::now() + duration;
    let (mut memory, mut files) = (0, 0);
    while Instant::now() < end {
        for node in cluster.running() {
            memory = memory.max(memory_kib(cluster.pid(node), "VmRSS"));
            files = files.max(open_files(cluster.pid(node)));
        }
        sleep_until(end.min(Instant::now() + SAMPLE_INTERVAL)).await;
    }
    let mut during = healthy.take();
    let used_during = used() - used_at_start;
    during.errors.extend(beginning.errors);
    drop(attackers);
    let elections = term(&target.client).await - first_term;
    let loss = healthy.stop().await;
    for error in during.errors.iter().chain(&loss).take(3) {
        eprintln!("{}: {error}", attack.name);
    }

    let ms = |latencies: &Latencies, quantile| latencies.quantile(quantile).as_millis();
    let rate = |seen: &Seen| seen.others as f64 / seen.took.as_secs_f64();
    let each = |used: Duration, seen: &Seen| used.as_micros() / u128::from(seen.others.max(1));
    let others = match attack.others {
        0 => "- | -".to_owned(),
        _ => format!(
            "{:.0}, before {:.0} | {} µs, before {} µs",
            rate(&during),
            rate(&before),
            each(used_during, &during),
            each(used_before, &before)
        ),
    };
    let count = beginning.cycles.count() + during.cycles.count();
    let errors = match &loss {
        None => format!("{} of {count}", during.errors.len()),
        Some(_) => "**lease lost**".to_owned(),
    };
    Row {
        text: format!(
            "| {} | {errors} | {} ms | {} ms | {} ms | {} ms | {others} | {} MiB | {files} | {elections} |",
            attack.name,
            ms(&before.cycles, 0.99),
            ms(&beginning.cycles, 0.99),
            ms(&during.cycles, 0.99),
            ms(&during.cycles, 1.0),
            memory >> 10,
        ),
        is_safe: loss.is_none() && elections == 0,
    }
}

async fn term(client: &Client) -> u64 {
    eventually("a node describes the cluster", async || {
        client.cluster().await.ok().map(|cluster| cluster.term)
    })
    .await
}
