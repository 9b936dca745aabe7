//! This node's copy of the lock table, and what waits for its changes.

pub mod advice;
pub mod applied_record;
pub mod event_notes;
pub mod expiry_ticker;
pub mod machine;
pub mod model_raise;
pub mod node_context;
pub mod reconcile;
pub mod span_inbox;
pub mod waiters;
pub mod watched_locks;
