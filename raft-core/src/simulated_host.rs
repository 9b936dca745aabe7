//! Lets a simulation run whole nodes in one thread. It replaces what a node needs from its machine: sockets, the thread
//! that writes the log, the threads for blocking work, and random numbers. It is not a public API.
//!
//! So that a seed repeats a simulation, a node also reads only tokio's clock, writes `biased` in each `select!`, and
//! never depends on the order of a hash map.

use std::cell::RefCell;
use std::io;
use std::sync::Arc;

use futures::future::BoxFuture;
use rand::SeedableRng;
use rand::rngs::StdRng;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::task::JoinError;

/// One end of a simulated connection.
pub trait Socket: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Socket for T {}

/// The simulated machine of one node.
pub trait SimulatedHost: Send + Sync {
    /// Opens a connection to `host:port`.
    fn connect(&self, address: &str) -> BoxFuture<'_, io::Result<Box<dyn Socket>>>;

    /// Waits for the next connection of a peer. Must be cancellation safe.
    fn accept(&self) -> BoxFuture<'_, Box<dyn Socket>>;

    /// Waits until the disk can write and sync one batch of the log.
    fn wait_for_disk(&self) -> BoxFuture<'_, ()>;

    /// Waits as long as a machine in memory needs for one entry, beyond the call of its `apply`.
    fn wait_for_apply(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {})
    }

    /// How much of the disk is free, for the decision how long a log to keep.
    fn free_bytes(&self) -> u64 {
        u64::MAX
    }

    /// The seed of one random choice.
    fn seed(&self) -> u64 {
        rand::random()
    }
}

thread_local! {
    static CURRENT: RefCell<Option<Arc<dyn SimulatedHost>>> = const { RefCell::new(None) };
}

/// Calls `work`. All code of this crate that runs in this thread meanwhile uses `host`.
pub fn run_on<T>(host: Arc<dyn SimulatedHost>, work: impl FnOnce() -> T) -> T {
    let outer = CURRENT.replace(Some(host));
    let result = work();
    CURRENT.set(outer);
    result
}

/// The host on which this code runs. `None` outside of a simulation.
pub(crate) fn current() -> Option<Arc<dyn SimulatedHost>> {
    CURRENT.with_borrow(Clone::clone)
}

/// Makes a random choice.
pub(crate) fn random<T>(choose: impl FnOnce(&mut StdRng) -> T) -> T {
    choose(&mut match current() {
        Some(host) => StdRng::seed_from_u64(host.seed()),
        None => rand::make_rng(),
    })
}

/// Runs the work in another thread. A simulated host has only one thread.
pub async fn spawn_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, JoinError> {
    if current().is_some() {
        return Ok(work());
    }
    tokio::task::spawn_blocking(work).await
}
