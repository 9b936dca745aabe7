//! Replaces the crate `base2histogram`, in which openraft records its own statistics.
//!
//! Palisade never reads these statistics. The original crate prepares tables that take 30 MB in every process, more
//! than half the memory of an idle node. `[patch.crates-io]` in the workspace's `Cargo.toml` chooses this crate.

#![forbid(unsafe_code)]

use std::fmt;
use std::marker::PhantomData;

/// A histogram that stores nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Histogram<T = ()>(PhantomData<T>);

#[allow(missing_docs, reason = "they do nothing")]
impl<T> Histogram<T> {
    pub fn new() -> Self {
        Self(PhantomData)
    }

    pub fn record(&mut self, _value: u64) {}

    pub fn record_n(&mut self, _value: u64, _count: u64) {}

    pub fn percentile_stats(&self) -> PercentileStats {
        PercentileStats::default()
    }
}

/// Statistics whose values are always zero.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[allow(missing_docs, reason = "they are zeros")]
pub struct PercentileStats {
    pub samples: u64,
    pub p0_1: u64,
    pub p1: u64,
    pub p5: u64,
    pub p10: u64,
    pub p50: u64,
    pub p90: u64,
    pub p99: u64,
    pub p99_9: u64,
}

impl fmt::Display for PercentileStats {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("not measured")
    }
}

/// An empty chart.
#[derive(Clone, Debug, Default)]
pub struct AsciiChart;

#[allow(missing_docs, reason = "they do nothing")]
impl AsciiChart {
    pub fn new() -> Self {
        Self
    }

    #[must_use]
    pub fn add(self, _name: &str, _histogram: Histogram) -> Self {
        self
    }
}

impl fmt::Display for AsciiChart {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("not measured")
    }
}
