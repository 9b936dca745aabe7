//! Random numbers for a generator of commands.

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

/// Random numbers that the seed of the run determines. Take all choices of a generator from here, so that a seed
/// repeats the run.
#[derive(Debug)]
pub struct Random(SmallRng);

impl Random {
    pub(crate) fn new(seed: u64) -> Self {
        // The faults use the seed itself. So they do not depend on how many numbers a generator takes.
        Self(SmallRng::seed_from_u64(!seed))
    }

    /// Any number. Use it as the seed of another source of random values.
    pub fn number(&mut self) -> u64 {
        self.0.random()
    }

    /// A number from 0 to `end - 1`. Panics if `end` is 0.
    pub fn below(&mut self, end: u64) -> u64 {
        self.0.random_range(0..end)
    }

    /// `true` with this probability. Panics unless it is from 0 to 1.
    pub fn chance(&mut self, probability: f64) -> bool {
        self.0.random_bool(probability)
    }

    /// One of the items. Panics if there is none.
    pub fn pick<T: Clone>(&mut self, items: &[T]) -> T {
        items[self.0.random_range(0..items.len())].clone()
    }
}
