//! Moments of the cluster clock, and arithmetic with them. Nothing here reads a clock: every [`Timestamp`] comes from
//! the caller, or is computed from a timestamp of the caller.

use std::fmt;

use lock_api::NEVER_MS;
use serde::{Deserialize, Serialize};

/// A moment of the cluster clock, in milliseconds. This clock has no relation to wall-clock time, so only differences
/// mean something. The clock stops while the cluster cannot commit.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct Timestamp(pub u64);

impl Timestamp {
    /// The deadline of an item that never expires.
    pub const NEVER: Self = Self(u64::MAX);

    /// This moment plus `duration_ms`. Returns [`NEVER`](Self::NEVER) for [`NEVER_MS`] or more, and on an overflow.
    #[must_use]
    pub fn plus_ms(self, duration_ms: u64) -> Self {
        match duration_ms {
            NEVER_MS.. => Self::NEVER,
            _ => Self(self.0.saturating_add(duration_ms)),
        }
    }

    /// The milliseconds from this moment until `later`. Returns 0 if `later` is not after this moment, and [`NEVER_MS`]
    /// if `later` is [`NEVER`](Self::NEVER).
    #[must_use]
    pub fn ms_until(self, later: Self) -> u64 {
        later.0.saturating_sub(self.0).min(NEVER_MS)
    }
}

impl fmt::Display for Timestamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::NEVER => f.pad("never"),
            Self(ms) => ms.fmt(f),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plus_ms_and_ms_until_saturate() {
        assert_eq!(Timestamp(5).plus_ms(u64::MAX), Timestamp(u64::MAX));
        assert_eq!(Timestamp(5).ms_until(Timestamp(3)), 0);
    }

    #[test]
    fn plus_ms_and_ms_until_keep_never() {
        assert_eq!(Timestamp(5).plus_ms(NEVER_MS), Timestamp::NEVER);
        assert_eq!(Timestamp(5).ms_until(Timestamp::NEVER), NEVER_MS);
        assert_eq!(Timestamp::NEVER.plus_ms(1), Timestamp::NEVER);
    }
}
