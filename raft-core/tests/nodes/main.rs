//! Tests the library as its users see it: real nodes in one process, through the public API.

#![cfg(test)]

mod bad_commands;
mod bad_snapshots;
mod changed_states;
mod command_versions;
mod defaults;
mod disk;
mod ids;
mod imports;
mod leadership;
mod place;
mod retry;
mod rollback;
mod sessions;
mod slow_followers;
mod small_disk;
mod space;
mod stamps;
mod support;
mod waiting;

// For `place`.
use raft_core::{Config, Member, Node, Start, StartError, StateMachine};
