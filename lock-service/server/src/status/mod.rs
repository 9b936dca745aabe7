//! Collects what `palisade status` and the console show of this node and of the other members.

pub mod commit_check;
pub mod facts;
pub mod last_hour;
pub mod node_details;
pub mod oldest_lock;
