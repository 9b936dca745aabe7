//! Jobs: their schedules, and the commands for their histories. `lock/job.rs` runs them.

pub(crate) mod arguments;
pub(crate) mod calendar;
pub(crate) mod forget;
pub(crate) mod history;
pub(crate) mod period;
mod run_name;
pub(crate) mod schedule;
pub(crate) mod start;

#[cfg(test)]
mod tests;
