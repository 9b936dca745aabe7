//! Compares the checker with a brute-force checker on short random histories of every model. Both must agree on the
//! verdict, and on the event that ends the shortest illegal prefix.

use std::collections::BTreeMap;

use jepsen_checker::{Event, History};
use rand::RngExt;

use crate::brute_force::brute_force;
use crate::simulation::{Run, legal, seeded, tampered};
use crate::world::{KINDS, Kind};
use crate::{check, prefix_end, seeds};

fn random_history(seed: u64) -> (Kind, History) {
    let mut rng = seeded(seed);
    let operations = rng.random_range(2..=8);
    let run = Run::random(seed, &mut rng, operations, 4, [0, 10, 30]);
    let history = legal(run, &mut rng);
    let tampered = tampered(&history, &mut rng).filter(|_| rng.random_bool(0.9));
    (run.kind, tampered.unwrap_or(history))
}

#[test]
fn check_agrees_with_brute_force_at_equal_times() {
    let mut excused = 0;
    for seed in seeds(1_000) {
        let (kind, exact) = random_history(seed);
        // A coarse clock: up to six events have the same time.
        let tick = 2 + seed % 5;
        let events = (0..).zip(exact.events()).map(|(at, event)| Event {
            time_ns: Some(at / tick),
            ..event.clone()
        });
        let in_order = exact.with_events(events).unwrap();
        let history = in_order.clone().with_equal_times_concurrent();
        let is_valid = check(kind, &history).verdict.is_valid();
        assert_eq!(
            is_valid,
            brute_force(kind, &history).is_none(),
            "PALISADE_SEED={seed} PALISADE_CASES=1: {kind:?}, {history:#?}"
        );
        excused += u32::from(is_valid && brute_force(kind, &in_order).is_some());
    }
    assert!(excused > 0 || seeds(1_000).count() < 1_000);
}

#[test]
fn check_agrees_with_brute_force() {
    let seeds = seeds(2_000);
    let count = seeds.clone().count() as u64;
    let mut invalid: BTreeMap<Kind, u64> = BTreeMap::new();
    for seed in seeds {
        let (kind, history) = random_history(seed);
        let expected = brute_force(kind, &history);
        assert_eq!(
            prefix_end(&check(kind, &history)),
            expected,
            "PALISADE_SEED={seed} PALISADE_CASES=1: {kind:?}, {history:#?}"
        );
        *invalid.entry(kind).or_default() += u64::from(expected.is_some());
    }
    eprintln!("invalid: {invalid:?}");
    if count >= 1_000 {
        for kind in KINDS {
            // Each verdict must occur in more than 5% of the histories, or the comparison would mean little.
            let (invalid, all) = (invalid[&kind], count / KINDS.len() as u64);
            assert!(
                invalid * 20 > all && invalid * 20 < all * 19,
                "{kind:?}: {invalid} of {all}"
            );
        }
    }
}
