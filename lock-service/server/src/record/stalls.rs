//! Notices that this node was paused, or that it applies no entries although it should. Pure.

use std::time::{Duration, Instant};

use lock_api::StallKind;

pub const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// A check that comes this much too late shows a pause.
const SHORTEST_PAUSE: Duration = Duration::from_secs(1);

/// What a node sees at one check.
#[derive(Clone, Copy)]
pub struct Check {
    pub now: Instant,
    pub last_applied_at: Instant,
    /// While the lock table has a deadline, the leader commits several times a second. This is how long a node may then
    /// be without an entry.
    pub longest_silence: Option<Duration>,
}

pub struct StallWatch {
    checked_at: Instant,
    /// A silence counts only from here, so that a pause is not reported twice.
    running_since: Instant,
    /// The start of a silence that is too long and has not ended.
    silent_since: Option<Instant>,
}

impl StallWatch {
    pub fn new(now: Instant) -> Self {
        Self {
            checked_at: now,
            running_since: now,
            silent_since: None,
        }
    }

    /// Returns the stalls that have ended, each with its start and its end.
    pub fn check(&mut self, check: Check) -> Vec<(StallKind, Instant, Instant)> {
        let mut ended = Vec::new();
        let before = std::mem::replace(&mut self.checked_at, check.now);
        if check.now - before >= CHECK_INTERVAL + SHORTEST_PAUSE {
            ended.push((StallKind::Paused, before, check.now));
            self.running_since = check.now;
        }
        if let Some(since) = self.silent_since.take_if(|it| *it < check.last_applied_at) {
            ended.push((StallKind::NoCommits, since, check.last_applied_at));
        }
        let since = check.last_applied_at.max(self.running_since);
        if check
            .longest_silence
            .is_some_and(|longest| check.now - since > longest)
        {
            self.silent_since.get_or_insert(since);
        }
        ended
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each check is its time, and the time of the last entry, in seconds.
    fn stalls(has_leases: bool, checks: &[(u64, u64)]) -> Vec<(StallKind, u64, u64)> {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut watch = StallWatch::new(start);
        let found = checks.iter().flat_map(|(now, applied)| {
            watch.check(Check {
                now: at(*now),
                last_applied_at: at(*applied),
                longest_silence: has_leases.then_some(Duration::from_secs(2)),
            })
        });
        let seconds = |at: Instant| (at - start).as_secs();
        found
            .map(|(kind, began, ended)| (kind, seconds(began), seconds(ended)))
            .collect()
    }

    #[test]
    fn pause_is_one_stall() {
        let found = stalls(true, &[(1, 1), (19, 1), (20, 20), (21, 21)]);
        assert_eq!(found, [(StallKind::Paused, 1, 19)]);
    }

    #[test]
    fn silence_is_a_stall_only_while_there_are_leases() {
        let checks = [
            (1, 1),
            (2, 1),
            (3, 1),
            (4, 1),
            (5, 1),
            (6, 6),
            (7, 6),
            (8, 8),
        ];
        assert_eq!(stalls(true, &checks), [(StallKind::NoCommits, 1, 6)]);
        assert_eq!(stalls(false, &checks), []);
    }
}
