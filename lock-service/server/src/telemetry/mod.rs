//! Logs, metrics and traces.

pub mod log_limit;
pub mod log_queue;
pub mod logging;
pub mod metrics;
pub mod traces;
