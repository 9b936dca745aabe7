//! Remembers the leases that may still hold or wait for a lock, so that a run can revoke them at its end.

use std::collections::BTreeMap;
use std::time::Duration;

use jepsen_checker::{EventKind, Value};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::history::{Completion, Invocation};

/// A lease that was not used for this long has expired: this is much longer than the TTL and the wait of any workload.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(15);

/// The key is the secret of the lease.
#[derive(Debug, Default)]
pub(crate) struct Leases(Mutex<BTreeMap<String, Usage>>);

#[derive(Debug)]
struct Usage {
    /// The acquires that have neither failed nor been released.
    open_requests: u32,
    last: Instant,
}

impl Leases {
    /// Call this before the request is sent, because the run may end before the answer comes.
    pub(crate) fn note_request(&self, request: &Invocation) {
        let Some(secret) = &request.secret else {
            return;
        };
        let last = Instant::now();
        let mut leases = self.0.lock();
        leases.retain(|_, usage| usage.open_requests > 0 && usage.last + FORGOTTEN_AFTER > last);
        let before = leases.get(secret).map_or(0, |usage| usage.open_requests);
        let open_requests = before + u32::from(request.function == "acquire");
        leases.insert(
            secret.clone(),
            Usage {
                open_requests,
                last,
            },
        );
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
