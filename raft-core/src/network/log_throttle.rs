//! Limits how often the same event is logged.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// The same text is logged again after this time.
const LOG_INTERVAL: Duration = Duration::from_secs(10);
/// The maximum number of texts to remember. A limit is needed because unknown callers can cause new texts.
const MAX_TEXTS: usize = 64;

#[derive(Debug, Default)]
pub(crate) struct LogThrottle {
    logged: Mutex<BTreeMap<String, Instant>>,
}

impl LogThrottle {
    pub fn should_log(&self, what: &str) -> bool {
        let mut logged = self.logged.lock();
        logged.retain(|_, at| at.elapsed() < LOG_INTERVAL);
        let is_new = !logged.contains_key(what) && logged.len() < MAX_TEXTS;
        if is_new {
            logged.insert(what.to_owned(), Instant::now());
        }
        is_new
    }

    /// Logs a warning, unless the same text or too many other texts were logged within [`LOG_INTERVAL`].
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
        let logged = (0..1000).filter(|number| throttle.should_log(&number.to_string()));
        assert_eq!(logged.count(), MAX_TEXTS - 1);
    }
}
