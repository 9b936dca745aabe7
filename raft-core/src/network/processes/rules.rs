//! Decides which of a member's processes this node uses. This module does no I/O, and reads no clock.
//!
//! | another process of the member | is |
//! |---|---|
//! | responds at the member's address | used instead of the current one |
//! | has run concurrently with the current one, or was told so by another peer | rejected as a clone, even after the current one is gone |
//! | connects when the current one has no connections, or has stopped responding | used: the member has restarted or moved |
//! | connects at any other time | rejected until one of the above applies |

use std::collections::VecDeque;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::network::messages::{Process, ProcessId, Rejection};
use crate::network::spare_connections::REPLACE_INTERVAL;
use crate::timing::Timing;

/// How many rejected processes are tracked for each member.
const MAX_REJECTED: usize = 16;
/// For this long, a response at the address outweighs another peer's rejection. Each new spare connection renews it.
const ADDRESS_LIFETIME: Duration = REPLACE_INTERVAL.saturating_add(Duration::from_secs(2));
/// Delayed handshakes of a process that has exited arrive within this time of each other.
const REPORT_AFTER: Duration = Duration::from_secs(5);
/// A clone is reported for this long after its last handshake.
const REPORT_LIFETIME: Duration = Duration::from_secs(30);

/// The permission to exchange messages with one process. Each open connection holds a reference.
#[derive(Debug, Default)]
pub(crate) struct Permit {
    pub revoked: CancellationToken,
    /// Send time of the latest request to which the process has responded. Arrival times prove nothing, because a
    /// response can arrive after its sender has exited.
    alive_at: Mutex<Option<Instant>>,
}

impl Permit {
    pub fn record_response(&self, sent_at: Instant) {
        let mut alive_at = self.alive_at.lock();
        *alive_at = (*alive_at).max(Some(sent_at));
    }
}

struct Current {
    id: ProcessId,
    since: Instant,
    /// When it last responded at the member's address.
    at_address: Option<Instant>,
    permit: Arc<Permit>,
}

impl Current {
    fn new(id: ProcessId, since: Instant) -> Self {
        Self {
            id,
            since,
            at_address: None,
            permit: Arc::default(),
        }
    }

    fn has_connections(&self) -> bool {
        Arc::strong_count(&self.permit) > 1
    }

    fn alive_at(&self) -> Option<Instant> {
        *self.permit.alive_at.lock()
    }
}

impl Drop for Current {
    fn drop(&mut self) {
        self.permit.revoked.cancel();
    }
}

#[derive(Clone, Copy)]
struct Rejected {
    id: ProcessId,
    host: Option<IpAddr>,
    first_seen: Instant,
    last_seen: Instant,
    is_clone: bool,
    /// Whether it has confirmed that it is a clone.
    has_confirmed: bool,
}

#[derive(Default)]
pub(super) struct MemberProcesses {
    current: Option<Current>,
    /// The most recently seen comes first.
    rejected: VecDeque<Rejected>,
    /// No process is used before this time. If a clone has acknowledged entries that its original lacks, the other
    /// members must replicate them before the original votes.
    suspended_until: Option<Instant>,
}

impl MemberProcesses {
    /// Decides about a process that has responded to a handshake which was sent to the member's address at `sent_at`.
    pub fn admit_at_address(
        &mut self,
        id: ProcessId,
        sent_at: Instant,
        now: Instant,
        timing: Timing,
    ) -> Result<Arc<Permit>, Rejection> {
        self.find_clones();
        if let Some(current) = self.current.as_ref().filter(|it| it.id != id) {
            // This may be a delayed response of the current process's predecessor.
            if sent_at < current.since {
                return Err(Rejection::Undecided);
            }
            let has_overlapped = self.rejected.iter().any(|it| it.id == id && it.is_clone);
            let displaced = Process {
                id: current.id,
                is_clone: false,
            };
            if current.has_connections() && (has_overlapped || current.at_address.is_none()) {
                self.suspend(now, timing);
            }
            self.current = None;
            if has_overlapped {
                // It may only be cut off. If it calls again, it must not look like a restart.
                self.record_caller(displaced, None, now);
            }
        }
        self.rejected.retain(|it| it.id != id);
        let current = self.current.get_or_insert_with(|| Current::new(id, now));
        current.at_address = Some(sent_at);
        current.permit.record_response(sent_at);
        self.permit(now)
    }

    /// Decides about a process on a connection that it has opened from `host`.
    pub fn admit_caller(
        &mut self,
        process: Process,
        host: Option<IpAddr>,
        now: Instant,
        timing: Timing,
    ) -> Result<Arc<Permit>, Rejection> {
        if let Some(current) = self.current.as_ref().filter(|it| it.id == process.id) {
            let has_address = current
                .at_address
                .is_some_and(|at| now - at < ADDRESS_LIFETIME);
            if has_address || !process.is_clone {
                return self.permit(now);
            }
            self.suspend(now, timing);
        }
        let caller = self.record_caller(process, host, now);
        let is_recent = |time: Instant| now - time < timing.dead_connection_timeout;
        let current = self.current.as_ref();
        if caller.is_clone {
            let original_alive_at = current
                .filter(|it| it.at_address.is_some())
                .and_then(Current::alive_at);
            return Err(match original_alive_at {
                Some(at) if at > caller.first_seen && is_recent(at) => Rejection::NotAtAddress,
                _ => Rejection::SecondProcess,
            });
        }
        let may_respond =
            |it: &Current| it.has_connections() && is_recent(caller.first_seen.max(it.since));
        if self.is_suspended(now) || current.is_some_and(may_respond) {
            return Err(Rejection::Undecided);
        }
        self.rejected.retain(|it| it.id != process.id);
        self.current = Some(Current::new(process.id, now));
        self.permit(now)
    }

    /// The hosts of the clones that have connected recently.
    pub fn clones(&self, now: Instant) -> impl Iterator<Item = Option<IpAddr>> {
        self.rejected
            .iter()
            .filter(move |it| it.is_clone && now - it.last_seen < REPORT_LIFETIME)
            .filter(|it| it.has_confirmed || it.last_seen - it.first_seen > REPORT_AFTER)
            .map(|it| it.host)
    }

    pub fn has_connections(&self) -> bool {
        self.current.as_ref().is_some_and(Current::has_connections)
    }

    fn record_caller(&mut self, process: Process, host: Option<IpAddr>, now: Instant) -> Rejected {
        self.find_clones();
        let position = self.rejected.iter().position(|it| it.id == process.id);
        let known = position.and_then(|position| self.rejected.remove(position));
        let caller = Rejected {
            id: process.id,
            host,
            first_seen: known.map_or(now, |it| it.first_seen),
            last_seen: now,
            is_clone: process.is_clone || known.is_some_and(|it| it.is_clone),
            has_confirmed: process.is_clone,
        };
        self.rejected.push_front(caller);
        self.rejected.truncate(MAX_REJECTED);
        caller
    }

    /// A process that existed while the current one was still alive cannot be its successor.
    fn find_clones(&mut self) {
        let alive_at = self.current.as_ref().and_then(Current::alive_at);
        for process in &mut self.rejected {
            process.is_clone |= alive_at > Some(process.first_seen);
        }
    }

    fn suspend(&mut self, now: Instant, timing: Timing) {
        self.current = None;
        self.suspended_until = Some(now + timing.failover_timeout);
    }

    fn is_suspended(&self, now: Instant) -> bool {
        self.suspended_until > Some(now)
    }

    fn permit(&self, now: Instant) -> Result<Arc<Permit>, Rejection> {
        let current = self.current.as_ref().filter(|_| !self.is_suspended(now));
        Ok(current.ok_or(Rejection::Undecided)?.permit.clone())
    }
}
