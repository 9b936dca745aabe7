//! Code that other packages of this repository compile too, with `#[path]`. So this crate depends on none of them, and
//! they need not depend on it. These files must not import each other, or anything else from this crate.

pub mod certificates;
#[allow(dead_code, reason = "only clients look names up ahead of time")]
pub mod host_names;
pub mod input_file;
