//! Notices an adapter that looks for the lock's name in the `key` of a `renew`, which has none.

use std::sync::atomic::{AtomicBool, Ordering};

use jepsen_checker::EventKind;

use super::client::{Client, Grant};
use crate::history::Invocation;
use crate::system::RENEW_HAS_NO_KEY;

#[derive(Debug, Default)]
pub(super) struct Renewals {
    works_without_key: AtomicBool,
    works_with_key: AtomicBool,
}

impl Renewals {
    pub(super) fn describe_mistake(&self) -> Option<String> {
        let needs_key = self.works_with_key.load(Ordering::Relaxed)
            && !self.works_without_key.load(Ordering::Relaxed);
        needs_key.then(|| {
            format!("`renew` succeeded only when it was given a `key`, but {RENEW_HAS_NO_KEY}")
        })
    }
}

impl Client {
    /// Renews a lease. Returns whether that is known to have succeeded. While no renewal of an adapter has succeeded, a
    /// failed one is repeated with the lock's name.
    pub(super) async fn renew(&mut self, grant: &Grant) -> bool {
        let (shared, request) = (self.shared.clone(), grant.lease.renew());
        let renewals = &shared.renewals;
        let is_renewed = self.send(&request).await.kind == EventKind::Ok;
        let has_worked = renewals
            .works_without_key
            .fetch_or(is_renewed, Ordering::Relaxed);
        if is_renewed || has_worked || !self.is_adapter() {
            return is_renewed;
        }
        let with_key = Invocation {
            key: Some(grant.locks[0].0.clone()),
            ..request.clone()
        };
        if self.send(&with_key).await.kind != EventKind::Ok {
            return false;
        }
        // The first attempt may have met a fault.
        let is_renewed = self.send(&request).await.kind == EventKind::Ok;
        renewals
            .works_without_key
            .fetch_or(is_renewed, Ordering::Relaxed);
        renewals.works_with_key.store(true, Ordering::Relaxed);
        true
    }
}
