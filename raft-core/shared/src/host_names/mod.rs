//! Resolves host names, and keeps their last addresses for the time when DNS fails.
//!
//! - A name has at most one lookup at a time, and at most one begins in a second. All callers share its result.
//! - If the lookup fails or is slow, callers get the addresses that the name had last. A slow lookup continues, and
//!   later callers get its result.
//! - Only the caller's own deadline limits the wait for a name that has never had an address.
//!
//! An old address may now belong to somebody else. So callers still check who answers, as TLS does with the name.

use std::collections::BTreeMap;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::timeout;

/// The shortest time from the beginning of one lookup of a name to the next. One lookup can be a dozen DNS queries.
const LOOKUP_INTERVAL: Duration = Duration::from_secs(1);
/// Until a lookup is this old, callers prefer its result to the last addresses.
const PATIENCE: Duration = Duration::from_millis(100);
/// A lookup that has taken this long is logged like a failed one.
const HANG_TIME: Duration = Duration::from_secs(1);
/// The shortest time between two warnings about the same name.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// Finds the addresses of `host:port`. It may block.
type LookUp = dyn Fn(&str) -> io::Result<Vec<SocketAddr>> + Send + Sync;

/// The names that were asked for, with their last addresses. The default uses the resolver of the system.
pub struct HostNames {
    look_up: Arc<LookUp>,
    names: Mutex<BTreeMap<String, watch::Sender<Name>>>,
}

impl Default for HostNames {
    fn default() -> Self {
        Self::with_resolver(|name| Ok(name.to_socket_addrs()?.collect()))
    }
}

impl HostNames {
    /// Uses `look_up` to find the addresses of `host:port`. It runs in a thread of its own, and may block.
    pub fn with_resolver(
        look_up: impl Fn(&str) -> io::Result<Vec<SocketAddr>> + Send + Sync + 'static,
    ) -> Self {
        Self {
            look_up: Arc::new(look_up),
            names: Mutex::default(),
        }
    }

    /// Returns at least one address for `host:port`. An IP address needs no lookup and no thread. Cancellation safe.
    ///
    /// # Errors
    /// The error of the last lookup, if the name has never had an address.
    pub async fn resolve(&self, name: &str) -> io::Result<Vec<SocketAddr>> {
        if let Ok(address) = name.parse() {
            return Ok(vec![address]);
        }
        let state = self.begin_lookup_if_due(name);
        let (patience, began_at) = {
            let state = state.borrow();
            (state.patience(), state.began_at)
        };
        let has_ended = |state: &Name| !state.is_running || state.began_at != began_at;
        let mut changes = state.subscribe();
        // The wait cannot fail, because `state` keeps the channel open. After a timeout, the last addresses count.
        let _ = timeout(patience, changes.wait_for(has_ended)).await;

        let mut found = Ok(Vec::new());
        state.send_if_modified(|state| {
            found = state.use_addresses(name);
            false
        });
        found
    }

    /// Looks `host:port` up in the background, so that it has an address if DNS fails before its first use.
    pub fn prepare(&self, name: &str) {
        if name.parse::<SocketAddr>().is_err() {
            self.begin_lookup_if_due(name);
        }
    }

    fn begin_lookup_if_due(&self, name: &str) -> watch::Sender<Name> {
        let state = self
            .names
            .lock()
            .entry(name.to_owned())
            .or_default()
            .clone();
        if state.send_if_modified(Name::begin_if_due) {
            let (look_up, result, text) = (self.look_up.clone(), state.clone(), name.to_owned());
            // Not one of tokio's blocking threads: a runtime that shuts down would wait for a lookup that hangs.
            let thread = std::thread::Builder::new().name("name-lookup".to_owned());
            let started = thread.spawn(move || {
                let found = look_up(&text);
                result.send_modify(|state| state.finish(&text, found));
            });
            if let Err(error) = started {
                state.send_modify(|state| state.finish(name, Err(error)));
            }
        }
        state
    }
}

/// What is known about one name.
#[derive(Default)]
struct Name {
    /// The result of the last lookup that succeeded.
    addresses: Vec<SocketAddr>,
    /// Why the last finished lookup failed.
    failure: Option<String>,
    /// When the newest lookup began.
    began_at: Option<Instant>,
    is_running: bool,
    warned_at: Option<Instant>,
    /// Whether the last line in the log says that this name does not resolve.
    is_logged_as_failed: bool,
}

impl Name {
    fn lookup_age(&self) -> Duration {
        self.began_at.map_or(Duration::MAX, |at| at.elapsed())
    }

    /// Returns whether the caller must run a lookup.
    fn begin_if_due(&mut self) -> bool {
        let is_due = !self.is_running && self.lookup_age() >= LOOKUP_INTERVAL;
        if is_due {
            self.is_running = true;
            self.began_at = Some(Instant::now());
        }
        is_due
    }

    /// How much longer a caller waits for the running lookup.
    fn patience(&self) -> Duration {
        if self.addresses.is_empty() {
            Duration::MAX
        } else {
            PATIENCE.saturating_sub(self.lookup_age())
        }
    }

    fn finish(&mut self, name: &str, found: io::Result<Vec<SocketAddr>>) {
        self.is_running = false;
        match found {
            Ok(addresses) if addresses.is_empty() => self.failure = Some("no address".to_owned()),
            Ok(addresses) => {
                if std::mem::take(&mut self.is_logged_as_failed) {
                    tracing::info!(name, ?addresses, "a host name resolves again");
                }
                self.addresses = addresses;
                self.failure = None;
            }
            Err(error) => self.failure = Some(error.to_string()),
        }
    }

    /// Returns the last addresses. Warns if DNS no longer confirms them.
    fn use_addresses(&mut self, name: &str) -> io::Result<Vec<SocketAddr>> {
        let hangs = self.is_running && self.lookup_age() >= HANG_TIME;
        let hang = hangs.then_some("the resolver does not respond");
        let problem = self.failure.as_deref().or(hang);
        if self.addresses.is_empty() {
            return Err(io::Error::other(problem.unwrap_or("no address")));
        }
        if let Some(why) = problem
            && self
                .warned_at
                .is_none_or(|at| at.elapsed() >= WARNING_INTERVAL)
        {
            tracing::warn!(
                name,
                addresses = ?self.addresses,
                "a host name does not resolve, so its last address is used; check DNS: {why}"
            );
            self.warned_at = Some(Instant::now());
            self.is_logged_as_failed = true;
        }
        Ok(self.addresses.clone())
    }
}

#[cfg(test)]
mod tests;
