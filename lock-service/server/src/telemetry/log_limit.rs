//! Limits the log lines about what clients can cause at any rate.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// A subject gets one line in this time.
const INTERVAL: Duration = Duration::from_secs(10);
/// The most subjects that get a line within [`INTERVAL`].
const MAX_SUBJECTS: usize = 16;

#[derive(Debug)]
pub struct LogLimit<Subject>(Mutex<Logged<Subject>>);

#[derive(Debug)]
struct Logged<Subject> {
    at: BTreeMap<Subject, Instant>,
    skipped: u64,
}

impl<Subject> Default for LogLimit<Subject> {
    fn default() -> Self {
        let (at, skipped) = (BTreeMap::new(), 0);
        Self(Mutex::new(Logged { at, skipped }))
    }
}

impl<Subject: Ord> LogLimit<Subject> {
    /// If a line about `subject` may be logged, returns how many lines were skipped since the last one.
    pub fn admit(&self, subject: Subject, now: Instant) -> Option<u64> {
        let mut logged = self.0.lock();
        logged.at.retain(|_, at| now.duration_since(*at) < INTERVAL);
        if logged.at.len() == MAX_SUBJECTS || logged.at.contains_key(&subject) {
            logged.skipped += 1;
            return None;
        }
        logged.at.insert(subject, now);
        Some(std::mem::take(&mut logged.skipped))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_subject_and_all_together_are_limited() {
        let (limit, now) = (LogLimit::default(), Instant::now());
        assert_eq!(limit.admit(0, now), Some(0));
        assert_eq!(limit.admit(0, now + INTERVAL / 2), None);
        let others = Vec::from_iter((1..=100).filter_map(|subject| limit.admit(subject, now)));
        assert_eq!((others.len(), others[0]), (MAX_SUBJECTS - 1, 1));
        assert_eq!(limit.admit(0, now + INTERVAL), Some(85));
    }
}
