//! Tests the client against scripted and simulated servers. All modules are in one binary, to link only once.

#![cfg(test)]

mod blocked_runtime;
mod certificates;
mod deadlines;
mod fake_server;
mod holding;
mod loss_causes;
mod one_holder;
mod renewal_loop;
mod retries;
mod simulation;
mod support;
mod user_agent;
