//! Tracks the HTTP requests that wait on this node until the lock table grants their locks or ends their wait.
//!
//! Every node applies every grant, so a request can wait on any node. A request registers before it is
//! proposed, so that it cannot miss its grant.

use std::collections::hash_map::Entry;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use lock_model::{Event, EventKind, Grant, Granted, LeaseId, Position, RequestId, WaitEnd};
use parking_lot::Mutex;
use tokio::sync::oneshot;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WaitOutcome {
    /// The request got all its locks in one entry. `position` is the position of the first grant.
    Granted {
        granted: Granted,
        position: Position,
    },
    /// The wait ended without a grant.
    Ended { reason: WaitEnd, position: Position },
    /// The request must be proposed again: this node may have missed the decision, or the client is marked as away.
    Missed,
}

type Key = (LeaseId, RequestId);
/// A key has more than one sender if the client repeated the request.
type Senders = HashMap<Key, Vec<oneshot::Sender<WaitOutcome>>>;

#[derive(Clone, Debug, Default)]
pub struct Waiters(Arc<Mutex<Senders>>);

/// One waiting request. Dropping it unregisters the request.
#[derive(Debug)]
pub struct Waiter {
    waiters: Waiters,
    key: Key,
    decision: oneshot::Receiver<WaitOutcome>,
}

impl Waiters {
    pub fn leases(&self) -> BTreeSet<LeaseId> {
        self.0.lock().keys().map(|(lease, _)| *lease).collect()
    }

    pub fn register(&self, lease: LeaseId, request: RequestId) -> Waiter {
        let (sender, decision) = oneshot::channel();
        let key = (lease, request);
        self.0.lock().entry(key).or_default().push(sender);
        Waiter {
            waiters: self.clone(),
            key,
            decision,
        }
    }

    /// The number of waiting requests; repeats of one request count once.
    pub fn len(&self) -> usize {
        self.0.lock().len()
    }

    /// Passes decisions on to waiting requests. `events` are all events of one entry.
    pub fn notify(&self, events: &[Event]) {
        let mut waiting = self.0.lock();
        if waiting.is_empty() {
            return;
        }
        let mut decisions: BTreeMap<Key, WaitOutcome> = BTreeMap::new();
        for event in events {
            let position = event.position;
            match &event.kind {
                EventKind::Granted {
                    lock,
                    lease,
                    request,
                    mode,
                    token,
                    queued_position,
                    ttl_ms,
                    remaining_ms,
                    ..
                } if waiting.contains_key(&(*lease, *request)) => {
                    let first = || WaitOutcome::Granted {
                        granted: Granted {
                            grants: Vec::new(),
                            ttl_ms: *ttl_ms,
                            remaining_ms: *remaining_ms,
                            queued_position: *queued_position,
                            repeated: false,
                        },
                        position,
                    };
                    let decision = decisions.entry((*lease, *request)).or_insert_with(first);
                    if let WaitOutcome::Granted { granted, .. } = decision {
                        granted.grants.push(Grant {
                            lock: lock.clone(),
                            token: *token,
                            mode: *mode,
                        });
                    }
                }
                EventKind::WaitEnded {
                    lease,
                    request,
                    reason,
                    ..
                } => {
                    let reason = *reason;
                    // A request for several locks has one such event for each; the first is enough. After a grant,
                    // `GotOtherLock` changes nothing.
                    let decision = decisions.entry((*lease, *request));
                    decision.or_insert(WaitOutcome::Ended { reason, position });
                }
                _ => {}
            }
        }
        for (key, decision) in decisions {
            for sender in waiting.remove(&key).into_iter().flatten() {
                // Fails if the client has disconnected.
                let _ = sender.send(decision.clone());
            }
        }
    }

    pub fn contains(&self, lease: LeaseId, request: RequestId) -> bool {
        self.0.lock().contains_key(&(lease, request))
    }

    pub fn propose_again(&self, lease: LeaseId, request: RequestId) {
        self.0.lock().remove(&(lease, request));
    }

    /// Wakes all requests with [`WaitOutcome::Missed`], because a snapshot has replaced the lock table.
    pub fn notify_state_replaced(&self) {
        self.0.lock().clear();
    }
}

impl Waiter {
    /// Waits for the decision about a request that still waited at the position `queued`. A node that lags behind can
    /// apply an older decision first, about an earlier lease with the same id. That counts as `Missed`.
    pub async fn decision_after(&mut self, queued: Position) -> WaitOutcome {
        match self.decision().await {
            WaitOutcome::Granted { position, .. } | WaitOutcome::Ended { position, .. }
                if position < queued =>
            {
                WaitOutcome::Missed
            }
            decision => decision,
        }
    }

    async fn decision(&mut self) -> WaitOutcome {
        let decision = &mut self.decision;
        decision.await.unwrap_or(WaitOutcome::Missed)
    }
}

impl Drop for Waiter {
    fn drop(&mut self) {
        self.decision.close();
        if let Entry::Occupied(mut senders) = self.waiters.0.lock().entry(self.key) {
            senders.get_mut().retain(|sender| !sender.is_closed());
            if senders.get().is_empty() {
                senders.remove();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use lock_model::{FencingToken, LockName, Mode, Owner};

    use super::*;

    fn ended(lease: LeaseId, request: &RequestId) -> Event {
        Event {
            position: Position::default(),
            kind: EventKind::WaitEnded {
                lock: LockName::new("a").unwrap(),
                lease,
                request: *request,
                queued_position: Position::default(),
                reason: WaitEnd::TimedOut,
            },
        }
    }

    #[tokio::test]
    async fn notify_reaches_all_repeats_of_a_request() {
        let waiters = Waiters::default();
        let lease = LeaseId([1; 16]);
        let request = RequestId::new("r").unwrap();
        let mut first = waiters.register(lease, request);
        let mut second = waiters.register(lease, request);
        let mut other = waiters.register(lease, RequestId::new("s").unwrap());
        waiters.notify(&[ended(lease, &request)]);
        assert!(matches!(first.decision().await, WaitOutcome::Ended { .. }));
        assert!(matches!(second.decision().await, WaitOutcome::Ended { .. }));
        assert!(other.decision.try_recv().is_err());
        waiters.notify_state_replaced();
        assert_eq!(other.decision().await, WaitOutcome::Missed);
    }

    #[tokio::test]
    async fn notify_joins_all_grants_of_a_request() {
        let waiters = Waiters::default();
        let request = RequestId::new("r").unwrap();
        let mut waiter = waiters.register(LeaseId([1; 16]), request);
        let granted = |lock: &str, lease: u8, ordinal: u32| Event {
            position: Position { index: 9, ordinal },
            kind: EventKind::Granted {
                lock: LockName::new(lock).unwrap(),
                lease: LeaseId([lease; 16]),
                owner: Owner::new("").unwrap(),
                request,
                mode: Mode::Exclusive,
                token: FencingToken(u64::from(ordinal)),
                queued_position: Position::default(),
                ttl_ms: 1,
                remaining_ms: 1,
            },
        };
        waiters.notify(&[granted("a", 1, 4), granted("x", 2, 5), granted("b", 1, 6)]);
        let WaitOutcome::Granted { granted, position } = waiter.decision().await else {
            panic!("no grant");
        };
        assert_eq!(position.ordinal, 4);
        let tokens: Vec<_> = granted.grants.iter().map(|grant| grant.token.0).collect();
        assert_eq!(tokens, [4, 6]);
    }

    #[tokio::test]
    async fn decision_after_ignores_an_older_decision() {
        let waiters = Waiters::default();
        let (lease, request) = (LeaseId([1; 16]), RequestId::new("r").unwrap());
        let mut waiter = waiters.register(lease, request);
        waiters.notify(&[ended(lease, &request)]);
        let queued = "9.0".parse().unwrap();
        assert_eq!(waiter.decision_after(queued).await, WaitOutcome::Missed);
    }

    #[test]
    fn drop_unregisters_a_waiter() {
        let waiters = Waiters::default();
        let waiter = waiters.register(LeaseId([1; 16]), RequestId::new("r").unwrap());
        drop(waiter);
        assert_eq!(waiters.len(), 0);
    }
}
