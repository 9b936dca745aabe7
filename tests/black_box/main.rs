//! Tests the built programs: clusters of `palisaded` on loopback, `palisade`, and programs that use the Rust client.
//! Each subject has a module. All modules are in one test binary, so that the linker runs only once.

#![cfg(test)]

mod access;
mod alerts;
mod availability;
mod backup;
mod bad_input;
mod bench;
mod bootstrap;
mod cluster;
mod command_line;
mod dev;
mod events;
mod failover;
mod fencing_postgres;
mod health;
mod late_messages;
mod locks;
mod make_secrets;
mod membership;
mod metrics;
mod one_of;
mod one_way;
mod overload;
mod peer_tls;
mod redis;
mod rollback;
mod rust_client;
mod sidecar;
mod start_up;
mod storage_faults;
mod test_your_code;
mod tokens;
mod traces;
mod upgrade;
