//! Accepts the connections of clients, for HTTP and for the Redis port.

pub mod certificate;
pub mod client_connections;
mod handshake_queue;
pub mod open_connections;
pub mod plain_request;
pub mod presence;
pub mod refused_callers;
pub mod tcp_state;
