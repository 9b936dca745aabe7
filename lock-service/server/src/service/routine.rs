//! Groups the routine commands of idle clients, so that they share log entries.
//!
//! An entry costs each node a sync and several wake-ups, however few commands it has. Renewals and the polls of standbys
//! arrive evenly spread, so each would get its own entry. No application waits for them, so they can wait for each other.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};

/// The shortest time between two groups, and so the longest delay of a command.
const INTERVAL: Duration = Duration::from_millis(100);
/// A request with less time left is not delayed.
const MIN_TIME_LEFT: Duration = INTERVAL.saturating_mul(5);

#[derive(Default)]
pub(super) struct RoutineGroups {
    /// When the newest group is proposed, which can be in the future.
    latest: Mutex<Option<Instant>>,
}

impl RoutineGroups {
    /// Waits until the next group is due. Returns immediately on a node with little routine traffic.
    pub(super) async fn join(&self, deadline: std::time::Instant) {
        let now = Instant::now();
        if Instant::from_std(deadline) < now + MIN_TIME_LEFT {
            return;
        }
        let due = self.next_due(now);
        if due > now {
            sleep_until(due).await;
        }
    }

    fn next_due(&self, now: Instant) -> Instant {
        let mut latest = self.latest.lock();
        let due = match *latest {
            Some(due) if due > now => due,
            Some(past) => now.max(past + INTERVAL),
            None => now,
        };
        *latest.insert(due)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_commands_that_follow_each_other_closely_are_delayed() {
        let (groups, start) = (RoutineGroups::default(), Instant::now());
        let due = [0, 1, 99, 101, 400, 500]
            .map(|ms| (groups.next_due(start + Duration::from_millis(ms)) - start).as_millis());
        assert_eq!(due, [0, 100, 100, 200, 400, 500]);
    }
}
