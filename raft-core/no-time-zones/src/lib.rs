//! Replaces the crate `chrono-tz`. openraft depends on it through `display-more`, which never uses it.
//!
//! The original compiles 11 more crates to make tables of all time zones. `[patch.crates-io]` in the workspace's
//! `Cargo.toml` chooses this crate.

#![forbid(unsafe_code)]
