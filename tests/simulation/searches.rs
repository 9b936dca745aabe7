//! The tests that run the random searches.

use std::env;

use futures::StreamExt;
use test_support::properties::{cases, seed, seeds};

use super::campaign::{Coverage, FAULTS, Run, is_child, run_child, run_seeds, test_seeds};
use super::catch_up::{self, check_catch_up};
use super::faults::Faults;
use super::progress::{Plan, check_progress};
use super::search::search;

/// The test that runs the random search.
const SEARCH: &str = "searches::service_keeps_its_promises_under_faults";
/// The seeds of `make test-internals`.
const QUICK: u32 = 10;
const QUICK_PROGRESS: u32 = 2;
const QUICK_CATCH_UP: u32 = 2;
/// A campaign of at least this many seeds must reach every rare state, unless its faults are chosen.
const CAMPAIGN: u64 = 20;
/// A campaign that has missed a rare state runs up to this many further seeds.
const FURTHER_SEEDS: u64 = 100;

/// The faults that the environment names. Without a name, or with `any`, each seed chooses its own.
fn chosen_faults() -> Option<Faults> {
    let names = env::var(FAULTS).ok().filter(|names| names != "any")?;
    let mut faults = Faults::default();
    for name in names.split(',') {
        match (name.parse(), name.parse()) {
            (Ok(fault), _) => faults.of_hosts.push(fault),
            (_, Ok(intervention)) => faults.interventions.push(intervention),
            _ if name == "clone" => faults.has_clone = true,
            _ => panic!("{FAULTS}: {name} is not a `Fault`, an `Intervention` or `clone`"),
        }
    }
    Some(faults)
}

#[tokio::test]
async fn service_keeps_its_promises_under_faults() {
    let faults = chosen_faults();
    if is_child() {
        return run_child(async |world| search(world, faults).await);
    }
    let start = seed();
    let end = start + u64::from(cases(QUICK));
    let must_cover = end - start >= CAMPAIGN && faults.is_none();
    let mut coverage = Coverage::default();
    let further = if must_cover { FURTHER_SEEDS } else { 0 };
    let mut runs = run_seeds(SEARCH, start..end + further);
    while let Some(run) = runs.next().await {
        run.assert_passed();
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

#[test]
fn leases_and_places_last_at_any_size() {
    test_seeds(seeds(QUICK_PROGRESS), async |world| {
        check_progress(world, Plan::random()).await
    });
}

#[test]
fn follower_catches_up_over_any_link() {
    test_seeds(seeds(QUICK_CATCH_UP), async |world| {
        check_catch_up(world, catch_up::Plan::random()).await
    });
}

#[tokio::test]
async fn seed_determines_the_trace() {
    let mut previous = String::new();
    let start = seed();
    for seed in start..start + 2 {
        let (first, second) = tokio::join!(Run::of(SEARCH, seed), Run::of(SEARCH, seed));
        first.assert_passed();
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
