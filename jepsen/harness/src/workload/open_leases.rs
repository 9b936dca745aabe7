//! Tracks the leases that an adapter's clients have not released, and the locks that have not been seen free since.
//!
//! A lock can last as long as its holder's process. So a client must be killed before the system is blamed for such a lease.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use jepsen_checker::lock_operation::Mode;
use jepsen_checker::{EventKind, Value};

use super::grant::TTL_MS;
use crate::history::{Completion, Invocation};
use crate::system::{LockRequest, NOT_SERVED, read_count};

/// How long a lease may block its lock beyond its TTL before its client is killed.
const GRACE: Duration = Duration::from_secs(1);
const PROBE_INTERVAL: Duration = Duration::from_millis(500);
/// Further waits for a stuck lock would only keep the clients from proving that it is stuck.
const MAX_WAITERS: usize = 2;
/// A run does not wait for longer leases to expire.
pub(crate) const LONGEST_PROBED_TTL: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(crate) struct OpenLeases {
    leases: BTreeMap<Value, OpenLease>,
    /// The locks that were requested since their last holder released them.
    locks: BTreeMap<String, WantedLock>,
}

#[derive(Debug)]
struct OpenLease {
    client: usize,
    lock: String,
    ttl: Duration,
    expires: Instant,
    is_granted: bool,
    has_outlived_ttl: bool,
}

#[derive(Debug)]
struct WantedLock {
    /// Set for a semaphore.
    limit: Option<u64>,
    last_holder: Option<Value>,
    requested: Instant,
    longest_ttl: Duration,
    granted: Instant,
    /// Whether a request failed although the last grant should have expired, and how many have waited because of that.
    needs_waiter: bool,
    waiters: usize,
    last_wait_ends: Instant,
    /// True for about half of the locks, because each choice hides a bug. A lock that each rejection extends expires
    /// without probes. A queue that a dead holder blocks may advance when a probe gives up behind the waiter.
    is_probed_during_waits: bool,
}

impl WantedLock {
    fn takeover_wait(&self) -> Duration {
        2 * self.longest_ttl.min(LONGEST_PROBED_TTL) + GRACE
    }
}

impl OpenLeases {
    pub(super) fn note(
        &mut self,
        client: usize,
        request: &Invocation,
        response: &Completion,
        is_healed: bool,
    ) {
        let Some(id) = request.value.field("lease") else {
            return;
        };
        match (request.function, response.kind, &request.key) {
            ("acquire", kind, Some(lock)) => {
                let is_rejected = response
                    .code()
                    .is_some_and(|code| !NOT_SERVED.contains(&code));
                if is_rejected || is_healed && kind != EventKind::Ok {
                    for lease in self.leases.values_mut().filter(|it| it.lock == *lock) {
                        lease.has_outlived_ttl = lease.expires.elapsed() > GRACE;
                    }
                }
                self.note_acquire(client, (lock, id), &request.value, response);
            }
            ("renew", EventKind::Ok | EventKind::Info, _) => {
                if let Some(lease) = self.leases.get_mut(id) {
                    lease.expires = Instant::now() + lease.ttl;
                }
            }
            ("release", EventKind::Ok, Some(lock)) => {
                // A library may skip a late release, and still report success.
                let is_in_time = self
                    .leases
                    .remove(id)
                    .is_some_and(|it| it.expires > Instant::now());
                let last_holder = self.locks.get(lock).and_then(|it| it.last_holder.as_ref());
                if is_in_time && last_holder == Some(id) {
                    self.locks.remove(lock);
                }
            }
            _ => {}
        }
    }

    fn note_acquire(
        &mut self,
        client: usize,
        (lock, id): (&str, &Value),
        request: &Value,
        response: &Completion,
    ) {
        let now = Instant::now();
        let ttl_ms = read_count(&response.value, "ttl_ms").or(read_count(request, "ttl_ms"));
        let ttl = Duration::from_millis(ttl_ms.unwrap_or(TTL_MS));
        let is_probed_during_waits = self.locks.len().is_multiple_of(2);
        let wanted = self.locks.entry(lock.to_owned()).or_insert(WantedLock {
            limit: read_count(request, "limit"),
            last_holder: None,
            requested: now,
            longest_ttl: ttl,
            granted: now,
            needs_waiter: false,
            waiters: 0,
            last_wait_ends: now,
            is_probed_during_waits,
        });
        if read_count(request, "wait_ms") == Some(wanted.takeover_wait().as_millis() as u64) {
            wanted.last_wait_ends = now;
        }
        wanted.requested = now;
        wanted.longest_ttl = wanted.longest_ttl.max(ttl);
        let is_granted = response.kind == EventKind::Ok;
        wanted.needs_waiter = !is_granted && now > wanted.granted + wanted.longest_ttl;
        if is_granted {
            (wanted.granted, wanted.waiters, wanted.last_wait_ends) = (now, 0, now);
            wanted.last_holder = Some(id.clone());
            if request.field("mode").is_none() {
                // An acquire with an unknown outcome may still be waiting.
                self.leases
                    .retain(|_, it| it.lock != lock || !it.is_granted);
            }
        }
        if response.kind != EventKind::Fail {
            let lease = OpenLease {
                client,
                lock: lock.to_owned(),
                ttl,
                expires: now + ttl,
                is_granted,
                has_outlived_ttl: false,
            };
            self.leases.insert(id.clone(), lease);
        }
    }

    /// Returns how long the next acquire must wait. In some libraries, only a waiter takes over an expired lock.
    pub(super) fn take_wait_ms(&mut self, lock: &str) -> Option<u64> {
        let wanted = self.locks.get_mut(lock)?;
        let has_room = wanted.waiters < MAX_WAITERS && wanted.last_wait_ends <= Instant::now();
        if !std::mem::take(&mut wanted.needs_waiter) || !has_room {
            return None;
        }
        let wait = wanted.takeover_wait();
        (wanted.waiters, wanted.last_wait_ends) = (wanted.waiters + 1, Instant::now() + wait);
        if !wanted.is_probed_during_waits {
            wanted.requested = wanted.last_wait_ends;
        }
        Some(wait.as_millis() as u64)
    }

    /// Whether a lock has needed a waiter, and has not been granted since this time.
    pub(crate) fn awaits_takeover(&self, since: Instant) -> bool {
        self.locks
            .values()
            .any(|it| it.waiters > 0 && it.granted < since)
    }

    pub(super) fn has_any(&self, client: usize) -> bool {
        self.leases.values().any(|it| it.client == client)
    }

    /// Whether a lock was unavailable although this client's lease on it should have expired.
    pub(super) fn may_block_others(&self, client: usize) -> bool {
        self.leases
            .values()
            .any(|it| it.client == client && it.has_outlived_ttl)
    }

    /// Removes a client's leases. Returns the ids and locks of those whose end the history must record.
    pub(super) fn take(&mut self, client: usize) -> Vec<(Value, String)> {
        self.leases
            .extract_if(.., |_, it| it.client == client)
            .filter(|(_, it)| it.is_granted || it.expires > Instant::now())
            .map(|(id, it)| (id, it.lock))
            .collect()
    }

    pub(crate) fn longest_probed_ttl(&self) -> Duration {
        let ttls = self.locks.values().map(|it| it.longest_ttl);
        ttls.filter(|it| *it <= LONGEST_PROBED_TTL)
            .max()
            .unwrap_or_default()
    }

    /// Returns a request for the possibly stuck lock that has gone longest without one.
    pub(super) fn next_probe(&mut self) -> Option<LockRequest> {
        let (lock, wanted) = self
            .locks
            .iter_mut()
            .filter(|(_, it)| {
                it.longest_ttl <= LONGEST_PROBED_TTL && it.requested.elapsed() > PROBE_INTERVAL
            })
            .min_by_key(|(_, it)| it.requested)?;
        wanted.requested = Instant::now();
        let mode = match wanted.limit {
            None => Mode::Exclusive,
            limit => Mode::Permits { permits: 1, limit },
        };
        Some(LockRequest {
            lock: lock.clone(),
            mode,
        })
    }
}
