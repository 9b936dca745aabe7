//! Serves HTTP, and encodes responses and errors. The handlers are in `routes`.

pub mod bodies;
pub mod http_server;
pub mod job_bodies;
pub mod json;
pub mod problem;
