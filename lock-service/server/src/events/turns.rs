//! Limits how often the watches of a node read and send events.

use std::num::NonZero;
use std::thread::available_parallelism;
use std::time::{Duration, Instant};

/// How long to wait for the next turns.
pub const PAUSE: Duration = Duration::from_millis(2);

/// Limits the total rate of turns. In one turn, one watch reads and sends events.
///
/// A full turn takes up to 40 µs of CPU time, mostly in the kernel. The client needs as long to read the events. For
/// some seconds, turns may use 10% of the CPU time, so that watches get occasional events quickly. If new events come
/// all the time, turns may use 2%.
#[derive(Debug)]
pub struct Turns([Rate; 2]);

impl Default for Turns {
    fn default() -> Self {
        let (millisecond, second) = (Duration::from_millis(1), Duration::from_secs(1));
        Self([
            Rate::new(millisecond / 2, 20 * millisecond),
            Rate::new(5 * millisecond / 2, 5 * second),
        ])
    }
}

impl Turns {
    /// Takes one turn if both rates allow it at `now`. Returns whether they did.
    pub fn take(&mut self, now: Instant) -> bool {
        let may = self.0.iter().all(|rate| rate.next(now) <= now);
        if may {
            for rate in &mut self.0 {
                rate.next = Some(rate.next(now) + rate.interval);
            }
        }
        may
    }
}

#[derive(Debug)]
struct Rate {
    /// The time between two turns.
    interval: Duration,
    /// Unused turns are saved for this long, and can then be used in a burst.
    unused: Duration,
    next: Option<Instant>,
}

impl Rate {
    fn new(interval_per_processor: Duration, unused: Duration) -> Self {
        let processors = available_parallelism().map_or(1, NonZero::get);
        Self {
            interval: interval_per_processor / u32::try_from(processors).unwrap_or(1),
            unused,
            next: None,
        }
    }

    fn next(&self, now: Instant) -> Instant {
        let oldest_unused = now.checked_sub(self.unused).unwrap_or(now);
        self.next
            .map_or(oldest_unused, |next| next.max(oldest_unused))
    }
}
