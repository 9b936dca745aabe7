use std::ops::Range;
use std::time::Instant;

use futures::StreamExt;

use super::campaign::{Coverage, Options, Run, run_child, run_seeds, seeds};

/// The seeds of `make test`. A campaign of at least this many must reach every rare state.
const CAMPAIGN: u64 = 20;
/// A campaign that has missed a rare state runs up to this many further seeds.
const FURTHER_SEEDS: u64 = 100;
/// The search for a planted bug ends after this many seeds.
const SEARCH: u64 = 1_000;

#[test]
#[ignore = "the other tests start it, once for each seed"]
fn one_run() {
    assert_eq!(run_child().violation, None);
}

#[tokio::test]
async fn service_keeps_its_promises_under_faults() {
    let Range { start, end } = seeds(CAMPAIGN);
    let must_cover = end - start >= CAMPAIGN;
    let mut coverage = Coverage::default();
    let further = if must_cover { FURTHER_SEEDS } else { 0 };
    let mut runs = run_seeds(start..end + further, Options::default());
    while let Some(run) = runs.next().await {
        if let Some(violation) = run.violation() {
            panic!("{}\n{violation}", run.end_of_trace());
        }
        println!("seed {}: {} holds", run.seed, run.outcome.holds);
        coverage.add(&run.outcome);
        if run.seed + 1 >= end && coverage.is_complete() {
            break;
        }
    }
    for (state, count) in coverage.counts() {
        println!("{count:8} {state}");
    }
    assert!(
        coverage.is_complete() || !must_cover,
        "a rare state was never reached"
    );
}

#[tokio::test]
async fn seed_determines_the_trace() {
    let mut previous = String::new();
    for seed in seeds(2) {
        let (first, second) = tokio::join!(
            Run::of(seed, Options::default()),
            Run::of(seed, Options::default())
        );
        for (one, other) in first.trace.lines().zip(second.trace.lines()) {
            assert_eq!(one, other, "seed {seed}");
        }
        assert!(
            first.trace.len() == second.trace.len() && first.trace != previous,
            "seed {seed}"
        );
        previous = first.trace;
    }
}

/// Runs seeds until one of them breaks a promise, which must be one of `promises`. Only `faults` are injected, which
/// saves time. `make find-bugs` searches without this hint.
async fn find(bug: &'static str, faults: &'static str, promises: &[&str]) {
    let began = Instant::now();
    let options = Options {
        faults: Some(faults),
        bug: Some(bug),
    };
    let mut runs = run_seeds(seeds(SEARCH), options).enumerate();
    while let Some((index, run)) = runs.next().await {
        if let Some(violation) = run.violation() {
            println!(
                "{bug}: found in run {}, after {:.0?}: {violation}",
                index + 1,
                began.elapsed()
            );
            assert!(
                promises
                    .iter()
                    .any(|promise| violation.starts_with(promise)),
                "{violation}"
            );
            return;
        }
    }
    panic!("{bug} is not found with the seeds {:?}", seeds(SEARCH));
}

const ONLY_ONE_HOLDER: &[&str] = &["two holders", "hold ends early"];

#[tokio::test]
async fn search_finds_the_stale_read() {
    find("stale-read", "hold-replies-to-leader", &["stale read"]).await;
}

#[tokio::test]
async fn search_finds_the_cancel_after_token_removal() {
    find(
        "cancel-after-token-removal",
        "pause,remove-access-token",
        ONLY_ONE_HOLDER,
    )
    .await;
}

#[tokio::test]
async fn search_finds_the_cancel_at_stop() {
    find("cancel-at-stop", "stop-behind-slow-links", ONLY_ONE_HOLDER).await;
}

#[tokio::test]
async fn search_finds_the_broken_queue() {
    find("broken-queue", "kill", &["waiter is overtaken"]).await;
}

#[tokio::test]
async fn search_finds_the_late_redis_command() {
    find("late-redis-command", "pause", ONLY_ONE_HOLDER).await;
}
