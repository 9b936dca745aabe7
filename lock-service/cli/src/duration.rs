//! Durations on the command line, in whole milliseconds, as the cluster counts them.

use std::time::Duration;

pub(crate) fn parse(text: &str) -> Result<Duration, &'static str> {
    let duration = user_input::duration(text)?;
    Ok(Duration::from_millis(
        u64::try_from((duration.as_nanos() + 500_000) / 1_000_000).unwrap_or(u64::MAX),
    ))
}

/// Parses how long an access token is valid.
pub(crate) fn parse_lifetime(text: &str) -> Result<Duration, &'static str> {
    // A bare 90 would mean seconds.
    let has_unit = text.contains(char::is_alphabetic);
    let lifetime = parse(text).ok().filter(|it| has_unit && it.as_secs() > 0);
    lifetime.ok_or(
        "expected 1s to 365d, such as 90d. `token add` without --expires makes a token that never expires, but \
         `token rotate` cannot remove an expiry date",
    )
}

/// Formats a duration so that [`parse`] can read it, rounded up to milliseconds.
pub(crate) fn show(duration: Duration) -> String {
    let ms = duration.as_nanos().div_ceil(1_000_000);
    let (seconds, rest) = (ms / 1_000, ms % 1_000);
    match (seconds, rest) {
        (3_600.., 0) if seconds % 3_600 == 0 => format!("{}h", seconds / 3_600),
        (600.., 0) if seconds % 60 == 0 => format!("{}m", seconds / 60),
        (3_600.., 0) => format!(
            "{}h{}m{}s",
            seconds / 3_600,
            seconds / 60 % 60,
            seconds % 60
        ),
        (_, 0) => format!("{seconds}s"),
        (0, _) => format!("{rest}ms"),
        _ => format!("{}s", format!("{seconds}.{rest:03}").trim_end_matches('0')),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_shown_as_they_are_parsed() {
        for text in [
            "500ms",
            "15s",
            "1.5s",
            "4.341s",
            "10s",
            "1.05s",
            "120s",
            "30m",
            "2h",
            "23h59m58s",
        ] {
            assert_eq!(show(parse(text).unwrap()), text);
        }
    }
}
