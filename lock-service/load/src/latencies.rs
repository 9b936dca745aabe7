//! Records any number of latencies in a fixed amount of memory.

use std::time::Duration;

use hdrhistogram::Histogram;
use serde::Serialize;

/// A longer latency is recorded as this value.
const MAX_LATENCY: Duration = Duration::from_secs(600);

/// Latencies in microseconds, exact to three digits.
#[derive(Clone, Debug)]
pub struct Latencies(Histogram<u64>);

impl Default for Latencies {
    fn default() -> Self {
        #[expect(clippy::expect_used, reason = "the bounds are constant and valid")]
        let histogram = Histogram::new_with_bounds(1, MAX_LATENCY.as_micros() as u64, 3)
            .expect("a histogram from 1 us to 600 s");
        Self(histogram)
    }
}

/// The quantiles of [`Latencies`] that a table of results shows, in milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub struct Quantiles {
    /// The median.
    pub p50_ms: f64,
    /// 90% of the latencies were at most this long.
    pub p90_ms: f64,
    /// 99% of the latencies were at most this long.
    pub p99_ms: f64,
    /// 99.9% of the latencies were at most this long.
    pub p999_ms: f64,
    /// The longest latency.
    pub max_ms: f64,
}

impl Latencies {
    /// Records one latency.
    pub fn add(&mut self, took: Duration) {
        self.0
            .saturating_record(u64::try_from(took.as_micros()).unwrap_or(u64::MAX));
    }

    /// The number of recorded latencies.
    pub fn count(&self) -> u64 {
        self.0.len()
    }

    /// The latency at `quantile`, which is between 0 and 1. Zero if no latency was recorded.
    pub fn quantile(&self, quantile: f64) -> Duration {
        Duration::from_micros(self.0.value_at_quantile(quantile))
    }

    /// The quantiles that a table shows.
    pub fn quantiles(&self) -> Quantiles {
        let ms = |quantile| self.0.value_at_quantile(quantile) as f64 / 1_000.0;
        Quantiles {
            p50_ms: ms(0.5),
            p90_ms: ms(0.9),
            p99_ms: ms(0.99),
            p999_ms: ms(0.999),
            max_ms: ms(1.0),
        }
    }
}
