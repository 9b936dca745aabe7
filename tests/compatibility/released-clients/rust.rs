//! The tests and examples of a released Rust client. The script `run` extracts them, and declares them as modules.

#![allow(dead_code, reason = "nothing calls an example's `main`")]

include!(env!("RELEASED_MODULES"));
