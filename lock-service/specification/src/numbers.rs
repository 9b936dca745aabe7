//! The largest numbers, and arithmetic with the cluster clock.

use lock_model::{FencingToken, Timestamp};

/// The largest whole number that JSON carries exactly in every language.
const LARGEST: u64 = 9_007_199_254_740_991;
pub(crate) const LAST_TOKEN: FencingToken = FencingToken(LARGEST);
/// The duration of something that never expires.
pub(crate) const FOREVER_MS: u64 = LARGEST;
/// The deadline of something that never expires.
pub(crate) const NO_DEADLINE: Timestamp = Timestamp(u64::MAX);

/// The moment `duration_ms` after `start`.
pub(crate) fn after(start: Timestamp, duration_ms: u64) -> Timestamp {
    start
        .0
        .checked_add(duration_ms)
        .filter(|_| duration_ms < FOREVER_MS)
        .map_or(NO_DEADLINE, Timestamp)
}

/// How long it is from `now` to `deadline`; 0 if the deadline has passed.
pub(crate) fn left_ms(now: Timestamp, deadline: Timestamp) -> u64 {
    match deadline.0.checked_sub(now.0) {
        Some(left_ms @ ..FOREVER_MS) => left_ms,
        Some(_) => FOREVER_MS,
        None => 0,
    }
}
