//! The random choices of the run in this thread.

use std::cell::RefCell;
use std::ops::Range;
use std::time::Duration;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

thread_local! {
    static SOURCE: RefCell<SmallRng> = RefCell::new(SmallRng::seed_from_u64(0));
}

pub fn set_seed(seed: u64) {
    SOURCE.set(SmallRng::seed_from_u64(seed));
}

pub fn number(range: Range<u64>) -> u64 {
    SOURCE.with_borrow_mut(|source| source.random_range(range))
}

pub fn chance(of: f64) -> bool {
    SOURCE.with_borrow_mut(|source| source.random_bool(of))
}

pub fn one_of<T: Clone>(choices: &[T]) -> T {
    choices[number(0..choices.len() as u64) as usize].clone()
}

pub fn millis(range: Range<u64>) -> Duration {
    Duration::from_millis(number(range))
}

/// Like [`millis`], but each order of magnitude is equally likely. The range must not include 0.
pub fn millis_of_any_scale(range: Range<u64>) -> Duration {
    let exponents = (range.start as f64).ln()..(range.end as f64).ln();
    let exponent = SOURCE.with_borrow_mut(|source| source.random_range(exponents));
    Duration::from_millis(exponent.exp() as u64)
}
