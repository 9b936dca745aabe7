//! Counts the spans that do not reach the collector, and logs why. The SDK drops them without telling its user.

use std::time::{Duration, Instant};

use axum::http::Uri;
use metrics::counter;
use parking_lot::Mutex;

use crate::telemetry::metrics::DROPPED_SPANS;

/// Lost spans are logged once in this time.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Debug)]
pub(super) struct Losses {
    /// The collector's URL without its query, which may have a secret.
    pub collector: String,
    /// Why the latest request to the collector failed. The exporter's own error says only "network error".
    pub last_failure: Mutex<Option<String>>,
    logged: Mutex<Option<Instant>>,
}

impl Losses {
    pub fn new(collector: &Uri) -> Self {
        let url = collector.to_string();
        Self {
            collector: url.split('?').next().unwrap_or_default().to_owned(),
            last_failure: Mutex::default(),
            logged: Mutex::default(),
        }
    }

    pub fn count(&self, spans: u64) {
        counter!(DROPPED_SPANS).increment(spans);
    }

    pub fn log(&self, why: &str) {
        let mut logged = self.logged.lock();
        if logged.is_none_or(|at| at.elapsed() > LOG_INTERVAL) {
            *logged = Some(Instant::now());
            tracing::warn!(collector = self.collector, "traces are lost: {why}");
        }
    }
}
