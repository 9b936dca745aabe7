//! Compares the checker with a brute-force checker on short random histories of every model. Both must agree on the
//! verdict, and on the event that ends the shortest illegal prefix.

use std::collections::BTreeMap;

use jepsen_checker::History;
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
fn check_agrees_with_brute_force() {
    compare_with_brute_force(2_000);
}

mod real_time {
    #[test]
    #[ignore = "real time: `make campaigns` runs it"]
    fn check_agrees_with_brute_force_on_many_histories() {
        super::compare_with_brute_force(30_000);
    }
}

fn compare_with_brute_force(default_cases: u32) {
    let seeds = seeds(default_cases);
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
