//! Writes commands to the log, applies them, and makes reads linearizable. The [tour](crate::tour) follows a write, a read
//! and a snapshot through these modules.
//!
//! Besides, `state_hashes` hashes the state for comparisons, `gauges` updates metrics, and `announcements` logs elections
//! and changes of the members.

pub(crate) mod admission;
mod announcements;
pub(crate) mod apply;
pub(crate) mod gauges;
pub(crate) mod leader_proposer;
pub(crate) mod log_retention;
pub(crate) mod pending;
pub(crate) mod proposal_router;
pub(crate) mod reads;
mod snapshot_builder;
pub(crate) mod state_hashes;
