//! Who may use the cluster, and how this program reaches it.

pub(crate) mod connection;
pub(crate) mod login;
pub(crate) mod quota;
pub(crate) mod token;
