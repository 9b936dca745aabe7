//! Remembers the leases that may still hold or wait for a lock, so that a run can revoke them at its end.

use std::collections::BTreeMap;
use std::time::Duration;

use jepsen_checker::{EventKind, Value};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::history::{Completion, Invocation};
use crate::system::read_count;

/// A lease has expired if it was not used for its TTL and this time, which is much longer than any wait.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(15);

/// The key is the secret of the lease.
#[derive(Debug, Default)]
pub(crate) struct Leases(Mutex<BTreeMap<String, Usage>>);

#[derive(Debug)]
struct Usage {
    /// The acquires that have neither failed nor been released.
    open_requests: u32,
    forgotten: Instant,
}

impl Leases {
    /// Call this before the request is sent, because the run may end before the answer comes.
    pub(crate) fn note_request(&self, request: &Invocation) {
        let Some(secret) = &request.secret else {
            return;
        };
        let now = Instant::now();
        let ttl = Duration::from_millis(read_count(&request.value, "ttl_ms").unwrap_or(0));
        let mut leases = self.0.lock();
        leases.retain(|_, usage| usage.open_requests > 0 && usage.forgotten > now);
        let usage = leases.entry(secret.clone()).or_insert(Usage {
            open_requests: 0,
            forgotten: now,
        });
        usage.open_requests += u32::from(request.function == "acquire");
        usage.forgotten = usage.forgotten.max(now + ttl + FORGOTTEN_AFTER);
    }

    pub(crate) fn note_answer(&self, request: &Invocation, answer: &Completion) {
        let mut leases = self.0.lock();
        let Some(usage) = request.secret.as_ref().and_then(|it| leases.get_mut(it)) else {
            return;
        };
        let was_held = answer.value.field("was_held") == Some(&Value::Bool(true));
        let ended = match (request.function, answer.kind) {
            ("revoke", EventKind::Ok) => usage.open_requests,
            ("acquire", EventKind::Fail) => 1,
            ("release" | "cancel", EventKind::Ok) => u32::from(was_held),
            _ => 0,
        };
        usage.open_requests = usage.open_requests.saturating_sub(ended);
    }

    /// Returns the secrets of the leases that may still exist.
    pub(crate) fn secrets(&self) -> Vec<String> {
        self.0
            .lock()
            .iter()
            .filter(|(_, usage)| usage.open_requests > 0)
            .map(|(secret, _)| secret.clone())
            .collect()
    }
}
