//! The schedules of `--schedule`, and the time zones in which they count.
//!
//! A machine names the run by its own clock, which is also the clock that has started the job. So machines agree on the
//! name, however much their clocks differ.

use std::time::Duration;

use anyhow::{Context, ensure};
use croner::Cron;
use croner::parser::{CronParser, FixedTimeRule, Seconds, Year};
use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::{AmbiguousOffset, TimeZone, TimeZoneDatabase};
use user_input::unquote;

/// A job that starts this much too early belongs to the coming run, because its clock may be behind that of its
/// scheduler. This is half a minute, so that no time in a crontab is close to the boundary.
const EARLY_START: Duration = Duration::from_secs(30);

const RUN_FORMAT: &str = "%FT%H:%MZ";

const FIELDS: [&str; 5] = [
    "minute (0-59)",
    "hour (0-23)",
    "day of the month (1-31)",
    "month (1-12, jan-dec)",
    "day of the week (0-7, sun-sat)",
];

const NICKNAMES: [&str; 7] = [
    "@hourly",
    "@daily",
    "@midnight",
    "@weekly",
    "@monthly",
    "@yearly",
    "@annually",
];

#[derive(Debug, Clone)]
pub(crate) struct Schedule {
    cron: Cron,
    /// When the clocks change, cron starts a job once for each of its times, unless its minute or hour begins with `*`.
    follows_clock: bool,
}

/// When a run is meant to start, and when the next one is.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ScheduledRun {
    pub(crate) start: Timestamp,
    pub(crate) next_start: Timestamp,
}

impl Schedule {
    pub(crate) fn parse(text: &str) -> anyhow::Result<Self> {
        let lowercase = unquote(text).to_lowercase();
        let fields = Vec::from_iter(lowercase.split_whitespace());
        ensure!(!text.contains("TZ="), "give the time zone with --time-zone");
        ensure!(
            fields.len() == 5 || matches!(fields[..], [name] if NICKNAMES.contains(&name)),
            "expected the five fields of a crontab in quotes, such as '0 22 * * 1-5', or @hourly, @daily, @weekly, \
             @monthly or @yearly"
        );
        let follows_clock =
            fields == ["@hourly"] || fields.iter().take(2).any(|it| it.starts_with('*'));
        // One of two day fields is enough for cron, unless one of them begins with `*`.
        let needs_both_days = [2, 4]
            .iter()
            .any(|&day| fields.get(day).is_some_and(|it| it.starts_with('*')));
        let parser = CronParser::builder()
            .dom_and_dow(needs_both_days)
            .seconds(Seconds::Disallowed)
            .year(Year::Disallowed);
        // Kubernetes also takes `5/10` for `5-59/10`.
        let parser = parser
            .sloppy_ranges(true)
            .fixed_time_rule(FixedTimeRule::NoWildcard)
            .build();
        // The parser would take this for the whole week.
        let text = fields.join(" ").replace("0-sun", "0-0");
        // The library's errors do not say which field is wrong.
        for (place, (field, name)) in text
            .split(' ')
            .zip(FIELDS)
            .enumerate()
            .filter(|_| fields.len() > 1)
        {
            let mut alone = ["*"; 5];
            alone[place] = field;
            ensure!(
                parser.parse(&alone.join(" ")).is_ok(),
                "{field:?} is not a valid {name}, or a list of ascending ranges and steps"
            );
        }
        let cron = parser.parse(&text)?;
        let mut weekdays = fields
            .iter()
            .skip(4)
            .flat_map(|it| it.as_bytes().windows(2));
        ensure!(
            !weekdays.any(|pair| matches!(pair, [b'0'..=b'9', b'#' | b'l'])),
            "6 is Saturday in cron, but Friday in Quartz and AWS. Write the day's name before # or L, as in fri#3 or friL"
        );
        Ok(Self {
            cron,
            follows_clock,
        })
    }

    /// The run whose scheduled time is the latest.
    pub(crate) fn run_at(&self, now: Timestamp, zone: &TimeZone) -> anyhow::Result<ScheduledRun> {
        let run = self.latest_run(now, zone)?;
        if run.next_start <= now + allowed_early_start(run.period()) {
            return self.latest_run(run.next_start, zone);
        }
        Ok(run)
    }

    fn latest_run(&self, now: Timestamp, zone: &TimeZone) -> anyhow::Result<ScheduledRun> {
        let now = Timestamp::from_second(now.as_second())?;
        let run = if self.follows_clock {
            self.latest_by_clock(now, zone)
        } else {
            self.latest_by_calendar(now, zone)
        };
        run.context("--schedule names a day that does not exist")
    }

    fn latest_by_clock(&self, now: Timestamp, zone: &TimeZone) -> Option<ScheduledRun> {
        let now = now.to_zoned_datetime(zone.clone());
        Some(ScheduledRun {
            start: self
                .cron
                .find_previous_occurrence(&now, true)
                .ok()?
                .timestamp(),
            next_start: self
                .cron
                .find_next_occurrence(&now, false)
                .ok()?
                .timestamp(),
        })
    }

    /// Searches in local times, because the library drops a run whose skipped hour ends on another day.
    fn latest_by_calendar(&self, now: Timestamp, zone: &TimeZone) -> Option<ScheduledRun> {
        let mut later = self.cron.iter_after(zone.to_datetime(now));
        let next = later.find(|time| first_moment_from(*time, zone) > Some(now))?;
        let this = self.cron.find_previous_occurrence(&next, false).ok()?;
        Some(ScheduledRun {
            start: first_moment_from(this, zone)?,
            next_start: first_moment_from(next, zone)?,
        })
    }
}

/// How early a run may start, if this is the time between two runs.
pub(crate) fn allowed_early_start(period: Duration) -> Duration {
    EARLY_START.min(period / 10)
}

/// When the clocks of the zone first show this time, or jump over it.
fn first_moment_from(time: DateTime, zone: &TimeZone) -> Option<Timestamp> {
    let moments = zone.to_ambiguous_timestamp(time);
    let earlier = moments.earlier().ok()?;
    match moments.offset() {
        AmbiguousOffset::Gap { .. } => Some(zone.following(earlier).next()?.timestamp()),
        _ => Some(earlier),
    }
}

impl ScheduledRun {
    /// Machines of different versions must agree on this text. It is in UTC, because a local time can occur twice.
    pub(crate) fn name(self) -> String {
        Self::name_at(self.start)
    }

    pub(crate) fn name_at(time: Timestamp) -> String {
        time.strftime(RUN_FORMAT).to_string()
    }

    /// The opposite of [`Self::name`].
    pub(crate) fn time_of(name: &str) -> Option<Timestamp> {
        let time: Timestamp = name.parse().ok()?;
        (Self::name_at(time) == name).then_some(time)
    }

    pub(crate) fn period(self) -> Duration {
        self.next_start.duration_since(self.start).unsigned_abs()
    }
}

/// Takes the rules from the machine's database, as cron does. The built-in copy serves only if that lacks the zone.
pub(crate) fn parse_zone(name: &str) -> anyhow::Result<TimeZone> {
    let found = TimeZone::get(name).or_else(|_| TimeZoneDatabase::bundled().get(name));
    let known = found.ok().filter(|zone| !zone.is_unknown());
    known.context("expected the name of a time zone, such as Europe/Berlin or UTC")
}

/// The zone that `CRON_TZ` or `TZ` names.
pub(crate) fn zone_of_variables() -> anyhow::Result<Option<TimeZone>> {
    let variable = |name| std::env::var(name).ok().filter(|it| !it.is_empty());
    if let Some(name) = variable("CRON_TZ") {
        return parse_zone(&name).context("CRON_TZ").map(Some);
    }
    // It can also name a file, or spell out the rules.
    let zone = variable("TZ")
        .map(|name| TimeZone::try_system().or_else(|_| parse_zone(&name).context("TZ")));
    zone.transpose()
}

/// The zone of `/etc/localtime`, or UTC in a container without it. Debian's cron counts in it, whatever variables it
/// passes to the job.
pub(crate) fn machine_zone() -> TimeZone {
    let rules = std::fs::read("/etc/localtime").unwrap_or_default();
    let target = std::fs::read_link("/etc/localtime").unwrap_or_default();
    let name = target.to_str().and_then(|it| it.rsplit_once("zoneinfo/"));
    TimeZone::tzif(name.map_or("/etc/localtime", |(_, name)| name), &rules).unwrap_or(TimeZone::UTC)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn run_is_named_after_the_latest_scheduled_time() {
        // The schedule, its zone, the start in UTC, and the run and the next one.
        let rows = "
            0 22 * * 1-5    | UTC           2026-12-28T22:00:01 2026-12-28T22:00 2026-12-29T22:00
            0 22 * * 1-5    | UTC           2026-12-29T09:00:00 2026-12-28T22:00 2026-12-29T22:00
            0 22 * * 1-5    | UTC           2026-12-29T21:59:29 2026-12-28T22:00 2026-12-29T22:00
            0 22 * * 1-5    | UTC           2026-12-29T21:59:58 2026-12-29T22:00 2026-12-30T22:00
            0 22 * * mon-FRI| Asia/Tokyo    2027-01-03T23:00:00 2027-01-01T13:00 2027-01-04T13:00
            * * * * *       | UTC           2026-12-28T22:00:50 2026-12-28T22:00 2026-12-28T22:01
            0 0 */2 * *     | UTC           2027-04-01T00:00:00 2027-04-01T00:00 2027-04-03T00:00
            @monthly        | Europe/Berlin 2027-02-28T22:00:00 2027-01-31T23:00 2027-02-28T23:00
            0 0 * * 7       | UTC           2026-12-29T00:00:00 2026-12-27T00:00 2027-01-03T00:00
            0 0 29 feb ?    | UTC           2026-12-29T00:00:00 2024-02-29T00:00 2028-02-29T00:00
            5/20 3 * * *    | UTC           2026-12-29T03:30:00 2026-12-29T03:25 2026-12-29T03:45
            0 0 1 * 1       | UTC           2026-12-29T00:00:00 2026-12-28T00:00 2027-01-01T00:00
            0 0 */2 * 1     | UTC           2026-12-29T00:00:00 2026-12-21T00:00 2027-01-11T00:00
            0 0 1 * */2     | UTC           2026-12-29T00:00:00 2026-12-01T00:00 2027-04-01T00:00
            30 2,14 * * *   | Europe/Berlin 2026-03-29T01:00:01 2026-03-29T01:00 2026-03-29T12:30
            30 2,14 * * *   | Europe/Berlin 2026-10-25T01:30:01 2026-10-25T00:30 2026-10-25T13:30
            30 23 * * 6     | America/Nuuk  2027-03-28T01:00:00 2027-03-28T01:00 2027-04-04T00:30
            0 0 * * fri#3   | UTC           2026-12-29T00:00:00 2026-12-18T00:00 2027-01-15T00:00
            0 0 * * friL    | UTC           2026-12-29T00:00:00 2026-12-25T00:00 2027-01-29T00:00
            0 12 * * 0-sun  | UTC           2026-12-29T00:00:00 2026-12-27T12:00 2027-01-03T12:00
            30 * * * *      | Europe/Berlin 2026-10-25T01:30:01 2026-10-25T01:30 2026-10-25T02:30
            @hourly         | Europe/Berlin 2026-10-25T00:00:01 2026-10-25T00:00 2026-10-25T01:00";
        for row in rows.trim().lines() {
            let (schedule, rest) = row.split_once('|').unwrap();
            let words = Vec::from_iter(rest.split_whitespace());
            let (zone, now) = (parse_zone(words[0]).unwrap(), format!("{}Z", words[1]));
            let run = Schedule::parse(schedule)
                .unwrap()
                .run_at(now.parse().unwrap(), &zone)
                .unwrap();
            assert_eq!(run.name(), format!("{}Z", words[2]), "{row}");
            assert_eq!(
                run.next_start.to_string(),
                format!("{}:00Z", words[3]),
                "{row}"
            );
        }
    }

    #[test]
    fn only_numbered_weekdays_of_quartz_are_rejected() {
        for (days, is_rejected) in [
            ("6#3", true),
            ("6L", true),
            ("fri#3", false),
            ("friL", false),
            ("6", false),
        ] {
            let schedule = Schedule::parse(&format!("0 0 * * {days}"));
            assert_eq!(schedule.is_err(), is_rejected, "{days}");
        }
    }

    #[test]
    fn error_names_the_field() {
        let error = Schedule::parse("\"0 24 * * 1-5\"").unwrap_err().to_string();
        assert!(
            error.starts_with("\"24\" is not a valid hour (0-23)"),
            "{error}"
        );
    }

    #[test]
    fn schedule_must_have_times() {
        for text in [
            "",
            "0 3 * *",
            "0 0 3 * * *",
            "60 * * * *",
            "*/0 * * * *",
            "@reboot",
            "@every 1h",
            "0 0 30 2 *",
        ] {
            let run = Schedule::parse(text)
                .and_then(|it| it.run_at(Timestamp::UNIX_EPOCH, &TimeZone::UTC));
            assert!(run.is_err(), "{text}");
        }
    }
}
