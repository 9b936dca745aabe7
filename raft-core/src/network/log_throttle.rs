//! Limits how often the same event is logged.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// The same text is logged again after this time.
const LOG_INTERVAL: Duration = Duration::from_secs(10);
/// The most texts remembered. Strangers can cause some of them.
const REMEMBERED: usize = 64;

#[derive(Debug, Default)]
pub(crate) struct LogThrottle {
    said: Mutex<BTreeMap<String, Instant>>,
}

impl LogThrottle {
    pub fn should_log(&self, what: &str) -> bool {
        let mut said = self.said.lock();
        said.retain(|_, at| at.elapsed() < LOG_INTERVAL);
        let is_new = !said.contains_key(what) && said.len() < REMEMBERED;
        if is_new {
            said.insert(what.to_owned(), Instant::now());
        }
        is_new
    }

    /// Logs a warning, but not too often.
    pub fn warn(&self, what: &str) {
        if self.should_log(what) {
            tracing::warn!("{what}");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn should_log_limits_repeats_and_the_total() {
        let throttle = LogThrottle::default();
        assert!(throttle.should_log("one"));
        assert!(!throttle.should_log("one"));
        let said = (0..1000).filter(|number| throttle.should_log(&number.to_string()));
        assert_eq!(said.count(), REMEMBERED - 1);
    }
}
