//! Durations: `500ms`, `15s`, `1.5s`, `2m`, `1 min`, `1h30m`, `1d`, and `10` for seconds.

use std::time::Duration;

use crate::{check_unambiguous, unquote};

/// The longest allowed duration, a year, so that sums of durations cannot overflow.
const MAX_DURATION: Duration = Duration::from_secs(365 * 24 * 3_600);

/// Reads a duration. A number without a unit is in seconds, as for flock(1) and sleep(1).
///
/// # Errors
/// Returns a message that says what was expected.
pub fn duration(text: &str) -> Result<Duration, &'static str> {
    let text = unquote(text);
    // `1.500s` is a usual way to write seconds, but nobody means fractions of a millisecond.
    let milliseconds = text.strip_suffix("ms").map(str::trim_end);
    if milliseconds.is_some_and(|number| check_unambiguous(number).is_err()) {
        return Err(
            "the point is ambiguous: write milliseconds without a separator, such as 5000ms",
        );
    }
    let is_number = text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'.'));
    // `.5` is 0.5.
    let zero = if text.starts_with('.') { "0" } else { "" };
    let unit = if is_number { "s" } else { "" };
    // Reject `M`: humantime reads it as a month, but people mean a minute.
    let duration = if text.contains('M') {
        None
    } else {
        humantime::parse_duration(&format!("{zero}{text}{unit}")).ok()
    };
    match duration {
        Some(duration) if duration > MAX_DURATION => Err("too long: at most a year"),
        Some(duration) => Ok(duration),
        None => Err(
            "expected a number and a unit (ms, s, m, h, d), such as 500ms, 15s or 2m; without a unit, it is in seconds",
        ),
    }
}
