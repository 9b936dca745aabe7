//! The periods of `--once-per`, and the names of their runs.

use std::time::Duration;

use jiff::Timestamp;
use jiff::tz::TimeZone;

use super::schedule::allowed_early_start;
use crate::duration;

const HOUR: i64 = 3_600;
const DAY: i64 = 24 * HOUR;
/// Periods are counted from this Monday, in seconds since 1970.
const FIRST_MONDAY: i64 = 4 * DAY;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Period {
    seconds: i64,
}

impl Period {
    pub(crate) fn parse(text: &str) -> Result<Self, &'static str> {
        let length = duration::parse(text)?;
        let seconds = i64::try_from(length.as_secs()).unwrap_or(i64::MAX);
        let fits_days =
            (1..=28 * DAY).contains(&seconds) && (DAY % seconds == 0 || seconds % DAY == 0);
        if fits_days && length.subsec_nanos() == 0 {
            return Ok(Self { seconds });
        }
        Err(
            "expected a time that divides a day, such as 15m or 6h, or up to 28 whole days. For months, use --schedule @monthly",
        )
    }

    pub(crate) fn length(self) -> Duration {
        Duration::from_secs(self.seconds.unsigned_abs())
    }

    /// The name of the run at this moment: the beginning of its period, and its length unless that is one day. Periods
    /// of up to an hour are always counted in UTC, because a local hour can occur twice.
    pub(crate) fn run_at(self, now: Timestamp, zone: Option<&TimeZone>) -> String {
        let zone = zone.filter(|_| self.seconds > HOUR);
        let local = now.as_second() + zone.map_or(0, |zone| self.offset_seconds(zone, now));
        let beginning = Timestamp::from_second(self.beginning(local)).unwrap_or(now);
        // Machines of different versions must agree on this text, so it does not use what shows durations to people.
        let (format, length) = match self.seconds {
            DAY => return beginning.strftime("%F").to_string(),
            seconds if seconds % DAY == 0 => {
                return format!("{}/{}d", beginning.strftime("%F"), seconds / DAY);
            }
            seconds if seconds % HOUR == 0 => ("%FT%H:%M", format!("{}h", seconds / HOUR)),
            seconds if seconds % 60 == 0 => ("%FT%H:%M", format!("{}m", seconds / 60)),
            seconds => ("%FT%T", format!("{seconds}s")),
        };
        let suffix = if zone.is_none() { "Z" } else { "" };
        format!("{}{suffix}/{length}", beginning.strftime(format))
    }

    /// When the period of [`Self::run_at`] has begun, if the zone's offset has not changed since.
    pub(crate) fn start_at(self, now: Timestamp, zone: &TimeZone) -> Timestamp {
        let offset = self.offset_seconds(zone, now);
        Timestamp::from_second(self.beginning(now.as_second() + offset) - offset).unwrap_or(now)
    }

    fn offset_seconds(self, zone: &TimeZone, now: Timestamp) -> i64 {
        if self.seconds > HOUR {
            offset_seconds(zone, now)
        } else {
            0
        }
    }

    /// In seconds since 1970, like `time`.
    fn beginning(self, time: i64) -> i64 {
        let seconds = time + allowed_early_start(self.length()).as_secs().cast_signed();
        seconds - (seconds - FIRST_MONDAY).rem_euclid(self.seconds)
    }

    /// Whether the summer time of this zone moves a job at this local time into another period of UTC. Then one period a
    /// year has two starts, and the second one finds its run done.
    pub(crate) fn is_moved_by_summer_time(self, zone: &TimeZone, now: Timestamp) -> bool {
        let mut shifts = [91, 182, 273].into_iter().map(|days| {
            let later = now + Duration::from_hours(24 * days);
            offset_seconds(zone, now) - offset_seconds(zone, later)
        });
        let now = now.as_second();
        self.seconds > HOUR
            && shifts.any(|shift| self.beginning(now + shift) != self.beginning(now))
    }
}

fn offset_seconds(zone: &TimeZone, time: Timestamp) -> i64 {
    zone.to_offset(time).seconds().into()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(time: &str) -> Timestamp {
        format!("{time}Z").parse().unwrap()
    }

    #[test]
    fn run_is_named_by_the_beginning_and_length_of_its_period() {
        let rows = "
            1d  -             2026-12-28T03:00:01 2026-12-28
            1d  -             2026-12-28T23:59:05 2026-12-28
            1d  -             2026-12-28T23:59:58 2026-12-29
            7d  -             2027-01-03T12:00:00 2026-12-28/7d
            6h  -             2026-12-28T11:00:00 2026-12-28T06:00Z/6h
            90m -             2026-12-28T06:10:00 2026-12-28T06:00Z/90m
            10s -             2026-12-28T11:00:18 2026-12-28T11:00:10Z/10s
            1d  Asia/Tokyo    2026-12-28T18:00:00 2026-12-29
            1d  Europe/London 2026-03-29T00:00:00 2026-03-29
            1d  Europe/London 2026-03-29T23:00:00 2026-03-30
            6h  Europe/London 2026-03-29T05:00:00 2026-03-29T06:00/6h
            1h  Europe/London 2026-10-25T00:00:00 2026-10-25T00:00Z/1h
            1h  Europe/London 2026-10-25T01:00:00 2026-10-25T01:00Z/1h";
        for row in rows.trim().lines() {
            let words: Vec<&str> = row.split_whitespace().collect();
            let run = Period::parse(words[0])
                .unwrap()
                .run_at(at(words[2]), TimeZone::get(words[1]).ok().as_ref());
            assert_eq!(run, words[3], "{row}");
        }
    }

    #[test]
    fn period_must_fit_days() {
        for text in ["0", "7h", "25h", "1.5s", "500ms", "30d"] {
            assert!(Period::parse(text).is_err(), "{text}");
        }
    }

    #[test]
    fn summer_time_moves_only_jobs_near_the_boundary() {
        let is_moved = |zone, time| {
            Period { seconds: DAY }.is_moved_by_summer_time(&TimeZone::get(zone).unwrap(), at(time))
        };
        assert!(is_moved("Europe/London", "2026-12-28T00:00:01"));
        assert!(is_moved("Europe/London", "2026-07-01T23:00:01"));
        assert!(!is_moved("Europe/London", "2026-12-28T01:00:01"));
        assert!(!is_moved("Europe/London", "2026-12-28T23:00:01"));
        assert!(!is_moved("Asia/Tokyo", "2026-12-28T00:00:01"));
    }
}
