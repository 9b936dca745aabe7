//! Collects what `palisade status` and the console show of this node and of the other members.

pub mod answers;
mod commit_check;
pub mod crashes;
mod description;
pub mod facts;
pub mod file_checks;
pub mod last_hour;
pub mod member_facts;
pub mod node_details;
pub mod oldest_lock;
pub mod questions;
pub mod restart_check;
pub mod verdict;
pub mod verdicts;
