//! Accepts the connections of clients, for HTTP and for the Redis port.

pub mod certificate;
pub mod client_connections;
pub mod clients;
mod handshake_queue;
pub mod open_connections;
pub mod plain_request;
pub mod presence;
pub mod tcp_state;
