//! Tests of the lock model. Most apply [scripts] or random commands to a [`checked::Checked`] table.
#![cfg(test)]

mod access_tokens;
mod checked;
mod commands;
mod encoding;
mod fuzzing;
mod history;
mod memory;
mod queue;
mod random_logs;
mod reads;
mod scripts;
mod semaphores;
mod snapshots;
mod version_1;
mod workload;

use lock_model as model;
