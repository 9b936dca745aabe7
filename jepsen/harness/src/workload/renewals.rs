//! Notices an adapter that looks for the lock's name in the `key` of a `renew`, which has none.

use std::sync::atomic::{AtomicBool, Ordering};

use crate::system::RENEW_HAS_NO_KEY;

#[derive(Debug, Default)]
pub(super) struct Renewals {
    works_without_key: AtomicBool,
    works_with_key: AtomicBool,
}

impl Renewals {
    /// Notes the result of a renewal without a key, and returns whether any such renewal has succeeded.
    pub(super) fn note_without_key(&self, is_renewed: bool) -> bool {
        self.works_without_key
            .fetch_or(is_renewed, Ordering::Relaxed)
            || is_renewed
    }

    pub(super) fn note_success_with_key(&self) {
        self.works_with_key.store(true, Ordering::Relaxed);
    }

    pub(super) fn describe_mistake(&self) -> Option<String> {
        let needs_key = self.works_with_key.load(Ordering::Relaxed)
            && !self.works_without_key.load(Ordering::Relaxed);
        needs_key.then(|| {
            format!("`renew` succeeded only when it was given a `key`, but {RENEW_HAS_NO_KEY}")
        })
    }
}
