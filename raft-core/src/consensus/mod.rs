//! Writes a command to the log, and returns its response to the caller.
//!
//! 1. `proposal_router` takes an `admission` permit, registers the proposal in `pending`, and sends it to the leader.
//! 2. On the leader, `leader_proposer` stamps the waiting commands, and passes them to openraft as one entry.
//! 3. openraft replicates the entry through `network` and `storage::log`.
//! 4. On every node, `apply` applies the committed entry to the state machine.
//! 5. On the node that made the proposal, `pending` hands the response to the caller.
//!
//! `reads` makes reads linearizable without an entry. `snapshot_builder` makes the state durable, `log_retention` then
//! purges old entries, and `gauges` updates metrics.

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
