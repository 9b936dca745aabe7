//! Tests the public simulation as its users do: it must accept correct machines, and find each planted bug.
//! The module `log` uses it to test the library itself.

#![cfg(test)]

mod bank;
mod correct_machines;
mod kv;
#[cfg(feature = "repository-tests")]
mod log;
mod options;
mod planted_bugs;
mod sessions;
mod stamps;
mod store;
mod upgrades;
