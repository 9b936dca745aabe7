//! The commands that only read locks and leases.

pub(crate) mod locks;
pub(crate) mod watch;
