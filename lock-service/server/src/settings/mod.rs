//! The settings of a node, from flags, variables and its file.

pub mod config;
pub mod machine_memory;
pub mod setting_values;
