//! The async Rust client of Palisade, the lock service.
//!
//! [`Client::lock`] acquires a lock and returns a [`LockGuard`]. A thread of this crate renews all leases, and each guard
//! knows how long its lock is safe to use. [`Session`] holds many locks with one lease, [`Election`] elects leaders, and
//! [`Client::watch_lock`] reports events. [`Client::renew`] and the other methods are the calls of the HTTP API.
//!
//! ```no_run
//! # async fn run() -> Result<(), Box<dyn std::error::Error>> {
//! use std::time::Duration;
//! use lock_client::Client;
//!
//! let client = Client::connect(["http://127.0.0.1:7101", "http://127.0.0.1:7102"]).await?;
//! let guard = client
//!     .lock("nightly-billing")
//!     .ttl(Duration::from_secs(15))
//!     .wait(Duration::from_secs(30))
//!     .acquire()
//!     .await?;
//! // Drops the work if the lock is lost. Send the fencing token with every write.
//! guard.run(bill(guard.token()?)).await?;
//! guard.release().await?;
//! # Ok(())
//! # }
//! # async fn bill(token: lock_client::FencingToken) {}
//! ```
//!
//! # Guarantees
//! - **Exactly once.** If an answer is lost, the client repeats the request on another node, with the same lease secret
//!   and request id. It stops repeating after half of the time for which the cluster remembers ended leases.
//! - **A lost answer is not reported as a failure.** If no repeat is answered before the deadline of the call, the
//!   error is [`Error::Unknown`], with the ids of the request.
//! - **Local deadlines** are counted from the moment when the client *sent* the last confirmed renewal. No HTTP call
//!   and no blocked runtime can delay them. They use `CLOCK_BOOTTIME`, which also runs while the machine is
//!   suspended. The clock can still be wrong if a hypervisor freezes the virtual machine: only fencing tokens protect
//!   against that.
//! - **Retries.** A retry goes to the next endpoint. Pauses grow exponentially, with full jitter. All
//!   calls of a client share one budget of retries, and every call has a deadline.
//! - **Cancellation.** Every future can be dropped at any await point. Each method says what the cluster may
//!   have done by then.
//!
//! Linux only, because of `CLOCK_BOOTTIME` timers. Tests can replace the clock with [`ClientBuilder::clock`]
//! and HTTP with [`ClientBuilder::exchange`]. `tests/client/simulation.rs` demonstrates both.

#![forbid(unsafe_code)]

mod access_token;
mod acquire;
mod admin;
mod boot_time;
mod builder;
mod ca_file;
mod client;
mod clock;
mod clusters;
mod connector;
mod diagnosis;
mod election;
mod endpoint;
mod error;
mod gateway;
mod guard;
mod http;
mod jobs;
mod keep_alive;
mod local_deadline;
mod nodes;
mod observer;
mod periods;
mod record;
mod renewal;
mod renewal_loop;
mod renewal_thread;
mod renewer;
mod resolver;
mod retry;
mod session;
mod session_grants;
#[cfg(test)]
#[path = "../../../tests/support/inputs/rows.rs"]
mod shared_inputs;
#[cfg(feature = "testing")]
pub mod testing;
mod tls;
mod transport;
mod watch;

pub use access_token::{read_token, token_in};
pub use acquire::{LockRequest, SessionLease};
pub use boot_time::{BootTime, BootTimer};
pub use builder::ClientBuilder;
pub use client::Client;
pub use clock::{BootClock, Clock, Timer};
pub use clusters::{StoredCluster, StoredClusters};
pub use diagnosis::LossCause;
pub use election::{Candidate, Election, Leader, Leadership, Observation};
pub use endpoint::{DEFAULT_ENDPOINTS, Endpoint, InvalidEndpoint, parse_endpoints};
pub use error::{AttemptFailure, Error, Loss};
pub use guard::{Attempt, HoldWatch, LockGuard};
pub use keep_alive::HoldState;
pub use local_deadline::{CLOCK_RATE_DIFFERENCE_PERCENT, fits, smallest_ttl};
pub use lock_api::{
    EventType, FencingToken, JobResult, LeaseHold, LeaseId, LeaseSecret, LockEvent, LockName,
    LockValue, Metadata, Owner, Problem, RequestId, RunName, RunState, TraceParent,
};
pub use observer::{LockObservation, ObservationKind};
pub use renewal::Renewed;
pub use session::{Session, SessionRequest};
pub use tls::tls_config;
pub use transport::{Check, Exchange, NoReply, WireReply, WireRequest};
pub use watch::WatchRequest;
