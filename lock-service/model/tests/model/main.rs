//! Tests of the lock model. Each drives a [`judged::Judged`] table, by [scripts] or by random commands.
#![cfg(test)]

mod access_tokens;
mod commands;
mod encoding;
mod judged;
mod queue;
mod random_logs;
mod reads;
mod scripts;
mod version_1;
mod workload;

use lock_model as model;
