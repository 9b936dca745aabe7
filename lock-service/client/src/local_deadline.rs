//! Computes how long a holder may use a lock without another confirmed renewal. Nothing here reads a clock. See the
//! section "Time" in docs/internals/rules.md.
//!
//! The cluster keeps a lease for at least its TTL, on the leader's clock, after it has *received* the last
//! renewal. The holder knows when it *sent* that renewal, on its own clock. So the lock is safe until
//!
//! ```text
//! sent + TTL - margin,   margin = 250 ms + 1% of TTL + the time that the holder needs to stop
//! ```
//!
//! The 1% covers clocks that run at different rates, and the 250 ms cover scheduling.

use std::time::Duration;

use crate::BootTime;

/// The constant part of the margin, in milliseconds.
pub(crate) const FIXED_MARGIN_MS: u64 = 250;
/// The largest assumed difference between the rates of two machines' clocks (rho), in percent. Operators must make sure
/// that their time daemon does not speed up or slow down the clocks by more.
pub const CLOCK_RATE_DIFFERENCE_PERCENT: u32 = 1;
/// A renewal is due after a third of the TTL, and needs at least this many milliseconds before the local deadline. The
/// client rejects a TTL that leaves less time.
const RENEWAL_ALLOWANCE_MS: u64 = 500;

/// How long before the end of the TTL a holder must begin to stop.
fn margin(ttl: Duration, stop_time: Duration) -> Duration {
    let rates = ttl.saturating_mul(CLOCK_RATE_DIFFERENCE_PERCENT) / 100;
    Duration::from_millis(FIXED_MARGIN_MS)
        .saturating_add(rates)
        .saturating_add(stop_time)
}

/// The local deadline after a renewal that was sent at `sent`. If the margin is longer than the TTL, it is
/// `sent` itself, so the lock is never safe to use.
pub(crate) fn local_deadline(sent: BootTime, ttl: Duration, stop_time: Duration) -> BootTime {
    sent + ttl.saturating_sub(margin(ttl, stop_time))
}

/// Whether a TTL is long enough for the safety margin, the stop time, and one renewal after a third of the TTL.
pub fn fits(ttl: Duration, stop_time: Duration) -> bool {
    let needed = margin(ttl, stop_time)
        .saturating_add(ttl / 3)
        .saturating_add(Duration::from_millis(RENEWAL_ALLOWANCE_MS));
    needed <= ttl
}

/// The smallest TTL that [`fits`] a stop time, in whole milliseconds.
pub fn smallest_ttl(stop_time: Duration) -> Duration {
    // 0.99 TTL - 250 ms - stop >= TTL/3 + 500 ms, solved for the TTL, then corrected for rounding.
    let fixed = Duration::from_millis(FIXED_MARGIN_MS + RENEWAL_ALLOWANCE_MS);
    let solved = fixed.saturating_add(stop_time).saturating_mul(300) / 197;
    let mut ttl = Duration::from_millis(u64::try_from(solved.as_millis()).unwrap_or(u64::MAX));
    while !fits(ttl, stop_time) {
        let next = ttl.saturating_add(Duration::from_millis(1));
        if next == ttl {
            return ttl;
        }
        ttl = next;
    }
    ttl
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms(milliseconds: u64) -> Duration {
        Duration::from_millis(milliseconds)
    }

    #[test]
    fn local_deadline_leaves_time_to_stop() {
        let sent = BootTime::since_boot(ms(1_000_000));
        let deadline = local_deadline(sent, ms(15_000), ms(2_100));
        assert_eq!(deadline, sent + ms(15_000 - 250 - 150 - 2_100));
        // A margin that is longer than the TTL.
        assert_eq!(local_deadline(sent, ms(2_000), ms(9_000)), sent);
    }

    #[test]
    fn local_deadline_is_early_enough_for_a_slow_clock() {
        for ttl_ms in [2_000, 5_000, 15_000, 60_000, 3_600_000] {
            for stop_ms in [0, 100, 500, 2_000, 30_000] {
                if !fits(ms(ttl_ms), ms(stop_ms)) {
                    continue;
                }
                let sent = BootTime::since_boot(ms(0));
                let deadline = local_deadline(sent, ms(ttl_ms), ms(stop_ms));
                let local_ms =
                    deadline.elapsed_since_boot().as_secs_f64() * 1000.0 + stop_ms as f64;
                // The holder's clock is 1% slow: while it counts `local_ms`, other clocks count at most
                // `local_ms / 0.99`.
                assert!(
                    local_ms / 0.99 < ttl_ms as f64,
                    "TTL {ttl_ms} stop {stop_ms}"
                );
            }
        }
    }

    #[test]
    fn fits_accepts_the_smallest_ttl() {
        for stop_ms in [0, 1, 100, 500, 2_000, 2_100, 60_000] {
            let smallest = smallest_ttl(ms(stop_ms));
            assert!(fits(smallest, ms(stop_ms)));
            assert!(!fits(smallest - ms(1), ms(stop_ms)), "{stop_ms}");
        }
    }
}
