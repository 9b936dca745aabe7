//! Known sequences of faults, by subject. `scripted` says how to write one.

mod availability;
mod backlogs;
mod clones;
mod dead_clients;
mod delayed_requests;
mod distance;
mod failover;
mod failover_table;
mod fleets;
mod health;
mod heavy_requests;
mod jobs;
mod late_messages;
mod leadership;
mod log_retention;
mod lost_proposals;
mod many_locks;
mod membership;
mod memory;
mod observing;
mod one_way;
mod redis_port;
mod restore;
mod rollback;
mod slow_links;
mod slow_nodes;
