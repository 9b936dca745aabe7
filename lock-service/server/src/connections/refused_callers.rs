//! Logs where requests without a valid access token come from. Anybody can send such requests, so the lines are limited.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// A source gets one line in this time.
const LOG_INTERVAL: Duration = Duration::from_secs(10);
/// The most sources that get a line within [`LOG_INTERVAL`].
const MAX_SOURCES: usize = 16;

/// When each source was last logged.
#[derive(Default)]
pub struct RefusedCallers(Mutex<BTreeMap<IpAddr, Instant>>);

impl RefusedCallers {
    /// `protocol` is "http" or "redis".
    pub fn log(&self, source: IpAddr, protocol: &str) {
        if self.is_due(source, Instant::now()) {
            tracing::warn!(%source, protocol, "rejected a caller without a valid access token");
        }
    }

    fn is_due(&self, source: IpAddr, now: Instant) -> bool {
        let mut logged = self.0.lock();
        logged.retain(|_, at| now.duration_since(*at) < LOG_INTERVAL);
        let is_due = !logged.contains_key(&source) && logged.len() < MAX_SOURCES;
        if is_due {
            logged.insert(source, now);
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn is_due_limits_each_source_and_all_together() {
        let (refused, now) = (RefusedCallers::default(), Instant::now());
        let source = |number| IpAddr::from([10, 0, 0, number]);
        assert!(refused.is_due(source(0), now));
        assert!(!refused.is_due(source(0), now + LOG_INTERVAL / 2));
        let others = (1..=255).filter(|number| refused.is_due(source(*number), now));
        assert_eq!(others.count(), MAX_SOURCES - 1);
        assert!(refused.is_due(source(0), now + LOG_INTERVAL));
    }
}
