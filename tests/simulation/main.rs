//! Runs whole nodes and their clients on the testbed of `raft-core`: under random faults, or as a script says. The same
//! seed gives the same run, to the last byte.
//!
//! The nodes are the production code, from their settings and their start on: HTTP and Redis protocol, routes, access
//! tokens, waiters, deliveries, the lock model, and `raft-core` with its peer protocol, bootstrap and snapshots. Not
//! included are TLS and the limits of connections.
//!
//! ```text
//! searches, search, progress, catch_up the random search: with faults, with large sizes, and with slow links
//! scripts                              known sequences of faults
//! scripted                             the cluster and the clients, as scripts see them
//! campaign, run                        many seeds; one seed
//! faults, clones                       what goes wrong in the random search
//! lock_client, session_client,         the clients, which tell the oracle what they were told
//! redis_client, job_client,
//! reader, settings, stalls
//! http, redis, habits                  what the clients share
//! node                                 `palisaded` on a simulated host
//! world, oracle, queue_order, runs      what all share; the promises
//! system_calls                         the testbed's time, and seeded randomness, for all code
//! ```

#![cfg(test)]

mod campaign;
mod catch_up;
mod clones;
mod faults;
mod habits;
mod http;
mod job_client;
mod lock_client;
mod node;
mod oracle;
mod progress;
mod queue_order;
mod reader;
mod redis;
mod redis_client;
mod run;
mod runs;
mod scripted;
mod scripts;
mod search;
mod searches;
mod session_client;
mod settings;
mod stalls;
mod system_calls;
mod world;

/// As in `palisaded`. It is also faster than the system's allocator.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
