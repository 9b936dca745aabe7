//! Notices an adapter that looks for the lock's name in the `key` of a `renew`, which has none.

use crate::system::RENEW_HAS_NO_KEY;

#[derive(Debug, Default)]
pub(super) struct Renewals {
    works_without_key: bool,
    pub(super) works_with_key: bool,
}

impl Renewals {
    /// Notes the result of a renewal without a key, and returns whether any such renewal has succeeded.
    pub(super) fn note_without_key(&mut self, is_renewed: bool) -> bool {
        self.works_without_key |= is_renewed;
        self.works_without_key
    }

    pub(super) fn describe_mistake(&self) -> Option<String> {
        (self.works_with_key && !self.works_without_key).then(|| {
            format!("`renew` succeeded only when it was given a `key`, but {RENEW_HAS_NO_KEY}")
        })
    }
}
