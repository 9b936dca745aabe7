//! Tests the built `palisade` against a scripted server. All modules form one binary, so that linking happens once.

#![cfg(test)]

mod descendants;
#[path = "../../../client/tests/client/fake_server.rs"]
mod fake_server;
mod first_process;
mod inputs;
mod lock;
mod login;
mod loss;
#[path = "../../../../tests/support/inputs/rows.rs"]
mod shared_inputs;
mod support;
mod terminal;
mod usage;
