//! What the property tests of all packages share: their seed, and ways to damage and split input.

use std::str::FromStr;

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::{Index, select};
use proptest::test_runner::RngSeed;

/// The first seed of a random test: `PALISADE_SEED`, or else 1. Prints it.
pub fn seed() -> u64 {
    let seed = read_number("PALISADE_SEED").unwrap_or(1);
    println!("repeat with PALISADE_SEED={seed}");
    seed
}

/// How many cases a random test tries: `PALISADE_CASES`, or else `default`.
pub fn cases(default: u32) -> u32 {
    read_number("PALISADE_CASES").unwrap_or(default)
}

/// One seed for each of the [`cases`], beginning with [`seed`].
pub fn seeds(default_cases: u32) -> impl Iterator<Item = u64> + Clone {
    let first = seed();
    (0..cases(default_cases)).map(move |case| first.wrapping_add(case.into()))
}

/// An empty variable counts as unset.
fn read_number<T: FromStr>(variable: &str) -> Option<T> {
    let text = std::env::var(variable)
        .ok()
        .filter(|text| !text.is_empty())?;
    let number = text.parse();
    Some(number.unwrap_or_else(|_| panic!("{variable}={text} is not a number")))
}

/// The settings for a property test, with [`seed`] and [`cases`].
pub fn config(default_cases: u32) -> ProptestConfig {
    ProptestConfig {
        cases: cases(default_cases),
        rng_seed: RngSeed::Fixed(seed()),
        // The seed repeats a failure, so no file needs to remember it.
        failure_persistence: None,
        ..ProptestConfig::default()
    }
}

/// Generates valid input with up to three changes. No change is made in a quarter of the cases.
pub fn damaged(valid: impl Strategy<Value = Vec<u8>>) -> impl Strategy<Value = Vec<u8>> {
    (valid, vec((any::<Index>(), any_change()), 0..4)).prop_map(|(mut bytes, changes)| {
        for (place, change) in changes {
            let at = place.index(bytes.len() + 1);
            change.apply(&mut bytes, at);
        }
        bytes
    })
}

/// Splits `bytes` at these places. No piece is empty.
pub fn split<'b>(bytes: &'b [u8], places: &[Index]) -> Vec<&'b [u8]> {
    let mut ends: Vec<usize> = places
        .iter()
        .map(|place| place.index(bytes.len() + 1))
        .chain([0, bytes.len()])
        .collect();
    ends.sort_unstable();
    ends.dedup();
    ends.windows(2)
        .map(|ends| &bytes[ends[0]..ends[1]])
        .collect()
}

#[derive(Clone, Debug)]
enum Change {
    FlipBit(u8),
    Overwrite(Vec<u8>),
    Insert(Vec<u8>),
    Remove { length: usize },
    Repeat { length: usize, times: usize },
    Cut,
}

impl Change {
    fn apply(self, bytes: &mut Vec<u8>, at: usize) {
        let rest = bytes.split_off(at);
        let split = |length: usize| rest.split_at(length.min(rest.len()));
        let (new, kept) = match self {
            Self::FlipBit(bit) => {
                let (first, kept) = split(1);
                (first.iter().map(|byte| byte ^ (1 << bit)).collect(), kept)
            }
            Self::Overwrite(new) => {
                let (_, kept) = split(new.len());
                (new, kept)
            }
            Self::Insert(new) => (new, &rest[..]),
            Self::Remove { length } => (Vec::new(), split(length).1),
            Self::Repeat { length, times } => (split(length).0.repeat(times), &rest[..]),
            Self::Cut => return,
        };
        bytes.extend(new);
        bytes.extend(kept);
    }
}

/// Large numbers as text, with a fixed width, and as varints. A parser may take them for lengths.
const LARGE_NUMBERS: [&[u8]; 7] = [
    b"999999999",
    b"9223372036854775807",
    b"\x00\xff\xff\x00",
    b"\xff\xff\xff\x0f",
    b"\xff\xff\xff\xff\xff\xff\xff\xff",
    b"\xff\xff\xff\xff\xff\xff\xff\xff\x7f",
    b"\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01",
];

fn any_change() -> impl Strategy<Value = Change> {
    let bytes = || {
        prop_oneof![
            vec(any::<u8>(), 1..3),
            vec(b' '..=b'~', 1..3),
            select(&LARGE_NUMBERS).prop_map(<[u8]>::to_vec),
        ]
    };
    prop_oneof![
        3 => (0..8_u8).prop_map(Change::FlipBit),
        3 => bytes().prop_map(Change::Overwrite),
        2 => bytes().prop_map(Change::Insert),
        1 => (1..16_usize).prop_map(|length| Change::Remove { length }),
        1 => (1..16_usize, 1..200_usize).prop_map(|(length, times)| Change::Repeat { length, times }),
        1 => Just(Change::Cut),
    ]
}
