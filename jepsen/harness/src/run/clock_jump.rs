//! Detects a jump of the machine's wall clock, as after a suspend. Servers such as Redis then expire locks early or
//! late, which looks like a bug in the library under test.

use std::time::Duration;

/// A smaller difference can come from being descheduled between the readings of the two clocks.
const TOLERANCE_MS: u128 = 250;

/// Returns a warning unless the wall clock has advanced by about `elapsed`.
pub(super) fn describe(
    began_unix_ms: u64,
    ended_unix_ms: u64,
    elapsed: Duration,
) -> Option<String> {
    let jump_ms = (u128::from(began_unix_ms) + elapsed.as_millis()).abs_diff(ended_unix_ms.into());
    (jump_ms > TOLERANCE_MS).then(|| {
        format!(
            "warning: this machine's wall clock jumped by {jump_ms} ms during the run. That alone can cause \
             violations if expiry depends on wall-clock time, as in Redis. Run the test again"
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warns_of_a_jump_in_either_direction_but_not_of_jitter() {
        let warns = |ended| describe(5_000, ended, Duration::from_secs(10)).is_some();
        assert_eq!([17_500, 1_000, 15_040].map(warns), [true, true, false]);
    }
}
