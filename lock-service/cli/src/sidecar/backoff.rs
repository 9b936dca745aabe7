//! Exponential backoff for hooks that keep failing.

use std::time::Duration;

const FIRST: Duration = Duration::from_secs(1);
const LONGEST: Duration = Duration::from_secs(16);

/// The delay before the next attempt. It is zero before the first failure.
#[derive(Default)]
pub(super) struct Backoff(Duration);

impl Backoff {
    pub(super) fn increase(&mut self) {
        self.0 = (self.0 * 2).clamp(FIRST, LONGEST);
    }

    pub(super) fn delay(&self) -> Duration {
        self.0
    }
}
