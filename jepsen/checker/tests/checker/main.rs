//! Tests of the checker against a brute-force checker, and by example.
//!
//! Tests with random histories print how to repeat a failure. `PALISADE_SEED` is the seed of the first history, and
//! each further history has the next seed. `PALISADE_CASES` is the number of histories.

#![cfg(test)]

mod brute_force;
mod differential;
mod format_properties;
mod formats;
mod fuzzing;
mod large_histories;
mod models;
mod simulation;
mod world;

use jepsen_checker::models::AnyModel;
use jepsen_checker::{Budget, History, Report, Verdict};
use test_support::properties::seeds;

fn check(kind: world::Kind, history: &History) -> Report {
    let model: AnyModel = kind.trim_start_matches("unique-").parse().unwrap();
    model.check(history, &Budget::GENEROUS).unwrap()
}

/// The event that ends the shortest illegal prefix; `None` if the history is linearizable.
fn prefix_end(report: &Report) -> Option<u32> {
    match &report.verdict {
        Verdict::Valid { .. } => None,
        Verdict::Invalid(violation) => Some(violation.prefix_end.0),
        Verdict::Unknown(reason) => panic!("unknown: {reason}"),
    }
}
