//! Random choices. The seed determines them: see `system_calls`.

use std::ops::Range;
use std::time::Duration;

use rand::seq::IndexedRandom;

pub fn chance(of: f64) -> bool {
    rand::random_bool(of)
}

pub fn one_of<T: Clone>(choices: &[T]) -> T {
    choices.choose(&mut rand::rng()).unwrap().clone()
}

pub fn millis(range: Range<u64>) -> Duration {
    Duration::from_millis(rand::random_range(range))
}

/// Like [`millis`], but each order of magnitude is equally likely. The range must not include 0.
pub fn millis_of_any_scale(range: Range<u64>) -> Duration {
    let exponent = rand::random_range((range.start as f64).ln()..(range.end as f64).ln());
    Duration::from_millis(exponent.exp() as u64)
}

/// 32 hexadecimal digits, for secrets and ids.
pub fn hex() -> String {
    format!("{:032x}", rand::random::<u128>())
}
