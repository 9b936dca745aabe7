//! Moments of the past on the command line. Without an offset, they are in this machine's time zone.

use jiff::civil::{DateTime, Time};
use jiff::tz::TimeZone;
use jiff::{Timestamp, ZonedDateTime};

use crate::duration;
use crate::text::unix_time;

const EXPECTED: &str = "expected how long ago, such as 90m or 2d, or a time, such as 03:12, 'yesterday 03:12', \
                        '2027-01-09 03:12' or 2027-01-09T03:12:00Z";

/// Returns milliseconds since 1970.
pub(crate) fn parse(text: &str) -> Result<u64, &'static str> {
    let now = local(u64::try_from(unix_time().as_millis()).unwrap_or(u64::MAX));
    let moment = parse_at(text.trim(), &now).ok_or(EXPECTED)?;
    Ok(moment.as_millisecond().max(0).cast_unsigned())
}

fn parse_at(text: &str, now: &ZonedDateTime) -> Option<Timestamp> {
    let in_zone = |moment: DateTime| {
        Some(
            moment
                .to_zoned_datetime(now.time_zone().clone())
                .ok()?
                .timestamp(),
        )
    };
    let yesterday = now.date().yesterday().ok()?;
    if let Some(rest) = text.strip_prefix("yesterday") {
        let time = match rest.trim() {
            "" => Time::midnight(),
            time => time_of_day(time)?,
        };
        return in_zone(yesterday.to_datetime(time));
    }
    if text.contains('-') && text.starts_with(|first: char| first.is_ascii_digit()) {
        return text.parse().ok().or_else(|| in_zone(text.parse().ok()?));
    }
    if text.contains(':') {
        let time = time_of_day(text)?;
        let day = if time <= now.time() {
            now.date()
        } else {
            yesterday
        };
        return in_zone(day.to_datetime(time));
    }
    // A bare number could be seconds, an hour or a Unix time.
    let ago = duration::parse(text)
        .ok()
        .filter(|_| text.contains(char::is_alphabetic))?;
    now.timestamp().checked_sub(ago).ok()
}

/// Also takes an hour of one digit. Takes no offset, which jiff would ignore.
fn time_of_day(text: &str) -> Option<Time> {
    let formats = ["%H:%M", "%H:%M:%S%.f"];
    formats
        .into_iter()
        .find_map(|format| Time::strptime(format, text).ok())
}

fn local(unix_ms: u64) -> ZonedDateTime {
    let moment = Timestamp::from_millisecond(unix_ms.cast_signed());
    moment
        .unwrap_or_default()
        .to_zoned_datetime(TimeZone::system())
}

/// Formats a moment so that [`parse`] can read it, such as `2027-01-09 03:12:01.2`.
pub(crate) fn show(unix_ms: u64) -> String {
    local(unix_ms).strftime("%F %T%.1f").to_string()
}

/// This machine's offset from UTC at a moment, such as `+01:00`.
pub(crate) fn offset(unix_ms: u64) -> String {
    local(unix_ms).strftime("%:z").to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn moments_are_read_as_people_type_them() {
        let now: ZonedDateTime = "2027-01-10T09:00+01:00[Europe/Berlin]".parse().unwrap();
        let parsed = |text| parse_at(text, &now).map(|it| it.to_string());
        for (text, expected) in [
            ("90m", "2027-01-10T06:30:00Z"),
            ("2d", "2027-01-08T08:00:00Z"),
            ("03:12", "2027-01-10T02:12:00Z"),
            ("3:12:30", "2027-01-10T02:12:30Z"),
            ("22:00", "2027-01-09T21:00:00Z"),
            ("yesterday", "2027-01-08T23:00:00Z"),
            ("yesterday 03:12", "2027-01-09T02:12:00Z"),
            ("2027-01-09", "2027-01-08T23:00:00Z"),
            ("2027-01-09 03:12:01.2", "2027-01-09T02:12:01.2Z"),
            ("2027-01-09T03:12:00Z", "2027-01-09T03:12:00Z"),
            ("2027-01-09 03:12-05:00", "2027-01-09T08:12:00Z"),
        ] {
            assert_eq!(parsed(text).as_deref(), Some(expected), "{text}");
        }
        for text in [
            "",
            "90",
            "25:00",
            "03:12Z",
            "-1h",
            "2027-02-30",
            "yesterday noon",
        ] {
            assert_eq!(parsed(text), None, "{text}");
        }
    }
}
