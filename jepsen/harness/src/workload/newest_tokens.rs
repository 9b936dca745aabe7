//! The fencing tokens that resources have seen last, and so ask about.

use std::collections::VecDeque;

use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::seq::IteratorRandom;

const KEPT_TOKENS: usize = 6;

/// The locks and fencing tokens of the last grants.
#[derive(Debug, Default)]
pub(super) struct NewestTokens(Mutex<VecDeque<(String, u64)>>);

impl NewestTokens {
    pub(super) fn add(&self, lock: String, token: u64) {
        let mut newest = self.0.lock();
        newest.push_front((lock, token));
        newest.truncate(KEPT_TOKENS);
    }

    pub(super) fn choose(&self, rng: &mut StdRng) -> Option<(String, u64)> {
        self.0.lock().iter().choose(rng).cloned()
    }
}
