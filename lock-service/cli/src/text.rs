//! Formats text for people: quotes names for the shell, and shows times.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use jiff::Timestamp;
use lock_api::NEVER_MS;
pub(crate) use user_input::{shell_operand, shell_word};

/// Formats milliseconds for people: `12.3s`, `59m58s` or `3h5m`. Returns `never` for something that does not expire.
pub(crate) fn time(ms: u64) -> String {
    if ms >= NEVER_MS {
        return "never".to_owned();
    }
    let seconds = ms / 1_000;
    match seconds {
        0..120 => format!("{seconds}.{}s", ms % 1_000 / 100),
        120..7_200 => format!("{}m{}s", seconds / 60, seconds % 60),
        _ => format!("{}h{}m", seconds / 3_600, seconds % 3_600 / 60),
    }
}

/// Formats milliseconds since 1970 as a date in UTC, such as `2026-12-28T03:00:01Z`.
pub(crate) fn date(unix_ms: u64) -> String {
    let date = Timestamp::from_second((unix_ms / 1_000).cast_signed());
    date.unwrap_or_default().to_string()
}

/// Returns the wall-clock time since 1970, for the expiry of certificates and for times that people read.
#[expect(clippy::disallowed_methods, reason = "they use the wall clock")]
pub(crate) fn unix_time() -> Duration {
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    now.unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_short_and_readable() {
        let shown = [0, 1_950, 119_999, 3_598_000, 11_100_000, NEVER_MS].map(time);
        assert_eq!(shown, ["0.0s", "1.9s", "119.9s", "59m58s", "3h5m", "never"]);
    }
}
