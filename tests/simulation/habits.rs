//! What the clients of one run prefer. Runs with different habits reach different states.

use std::time::Duration;

use raft_core::testbed::random;

#[derive(Clone, Copy, Debug)]
pub struct Habits {
    longest_hold_ms: u64,
    longest_rest_ms: u64,
    /// The probability that a client chooses the lease of a request itself.
    pub chooses_ids: f64,
    /// Whether only the clients of Redis work during the faults. Cluster time then often stands still between two of
    /// their commands.
    pub is_quiet: bool,
    /// The setting `decided_max`. With a small one, every lease is a busy lease.
    pub answers_per_lease: u64,
    /// Whether a client that has left a request unanswered keeps its next lock for long. Then the late effects of that
    /// request can meet the hold.
    waits_for_late_effects: bool,
}

impl Habits {
    pub fn random() -> Self {
        Self {
            longest_hold_ms: random::one_of(&[20, 200, 1_000, 3_000]),
            longest_rest_ms: random::one_of(&[20, 500]),
            chooses_ids: random::one_of(&[0.3, 0.9]),
            is_quiet: random::chance(0.1),
            answers_per_lease: random::one_of(&[1, 4, 64]),
            waits_for_late_effects: random::chance(0.5),
        }
    }

    pub fn rest_time(self) -> Duration {
        random::millis_of_any_scale(1..self.longest_rest_ms)
    }

    pub fn hold_time(self, has_unanswered_request: bool) -> Duration {
        if self.waits_for_late_effects && has_unanswered_request {
            random::millis(2_000..6_000)
        } else {
            random::millis(1..self.longest_hold_ms)
        }
    }
}
