//! The settings of a node, from flags, variables and its file.

pub mod config;
pub mod setting_values;
