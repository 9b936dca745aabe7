//! Tests the public simulation as its users do: it must accept correct machines, and find each planted bug.

#![cfg(test)]

mod bank;
mod correct_machines;
mod kv;
mod options;
mod planted_bugs;
mod sessions;
mod store;
mod upgrades;
