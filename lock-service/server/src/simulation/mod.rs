//! Runs three whole nodes and their clients in one thread, on virtual time, under random faults. The same seed gives
//! the same run, to the last byte.
//!
//! The nodes are the production code: HTTP and Redis protocol, routes, access tokens, waiters, attempts, the lock model,
//! and `raft-core` with its peer protocol, bootstrap and snapshots. Not included are TLS, the limits of connections,
//! event streams, changes of the members, and restores.
//!
//! ```text
//! tests, campaign                      many seeds; rare states; the search for planted bugs
//! run                                  one seed
//! faults                               what goes wrong
//! lock_client, redis_client, reader    the clients, which tell the judge what they were told
//! http, habits                         what the clients share
//! node                                 `palisaded` on a simulated machine
//! world, judge                         what all share; the promises
//! network, process                     connections; a runtime that can be paused and killed
//! random, system_calls                 randomness and time
//! ```

mod campaign;
mod faults;
mod habits;
mod http;
mod judge;
mod lock_client;
mod network;
mod node;
mod process;
mod random;
mod reader;
mod redis_client;
mod run;
mod system_calls;
mod tests;
mod world;
