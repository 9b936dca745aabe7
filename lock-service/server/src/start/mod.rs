//! Starts and stops a node, or a cluster for development.

pub mod dev;
pub mod reload;
pub mod server;
pub mod signals;
