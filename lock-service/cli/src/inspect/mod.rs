//! The commands that only read: locks and leases, their past, and the clients.

pub(crate) mod clients;
pub(crate) mod holds;
pub(crate) mod locks;
mod moment;
mod past;
mod past_events;
pub(crate) mod top;
pub(crate) mod watch;
