//! Manages the set of nodes: how nodes find their cluster, and how members come and go.
//!
//! `node/open.rs` and `node/tasks.rs` call what every node needs:
//!
//! - **Before a node serves:** `bootstrap` begins a cluster or joins one, if `bootstrap_permission` allows that.
//!   `duplicate_node` looks for a second process with the same identity, and `clone_marker` persists that one was found.
//! - **As long as a node runs:** `self_membership` asks the leader to add the node, and keeps its addresses up to date.
//!   `free_space` watches the disk, and `failed_copies` a machine on disk. `peer_requests` serves the other members,
//!   `snapshot_receiver` takes their snapshots, and `questions` serves the program on top. `moved_members` finds members
//!   that have new addresses while there is no leader.
//! - **When a disk has gone back in time:** `rolled_back_follower` lets a follower get its lost entries again.
//!   `divergence` stops a node whose data contradicts the data of the others. `comparisons` gets the hashes of their states.
//!
//! Only the leader changes the membership, so other nodes forward such requests. On the leader,
//! `membership_coordinator` carries out what `membership_rules` allows, and `leadership_transfer` hands the leadership
//! to another voter. `command_version` keeps commands out of the log until every member understands them.
//!
//! `backup` writes and restores backups. `survivor` writes a backup from the data directory of a stopped node.

pub(crate) mod backup;
pub(crate) mod bootstrap;
pub(crate) mod bootstrap_permission;
pub(crate) mod clone_marker;
mod command_version;
pub(crate) mod comparisons;
pub(crate) mod divergence;
pub(crate) mod duplicate_node;
pub(crate) mod failed_copies;
pub(crate) mod free_space;
mod leadership_transfer;
pub(crate) mod membership_coordinator;
mod membership_rules;
pub(crate) mod moved_members;
pub(crate) mod peer_requests;
pub(crate) mod questions;
pub(crate) mod rolled_back_follower;
pub(crate) mod self_membership;
mod snapshot_receiver;
pub(crate) mod survivor;
