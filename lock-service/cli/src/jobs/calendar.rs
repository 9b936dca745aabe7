//! Decides, without IO, whether a run that this machine has named by its clock and time zone fits the cluster's view.

use anyhow::{Context, ensure};
use jiff::Timestamp;
use jiff::tz::{Offset, TimeZone};
use lock_api::{EndReason, HistoryResponse, MAX_RUN_LEAD_MS, RecordedHold, TimeZoneName};

use super::period::Period;
use super::schedule::{Schedule, parse_zone};
use super::start::{HOUR_MS, unix_ms};
use crate::text::{shell_word, time};

const OR_CHANGE: &str = "or start the job once with --change-time-zone";

/// How runs get their names.
#[derive(Debug, Clone)]
pub(crate) enum Calendar {
    Schedule(Box<Schedule>),
    /// With the name of this machine's run.
    Period(Period, String),
}

/// What this machine has named its run from.
#[derive(Debug, Clone)]
pub(crate) struct Naming {
    pub(crate) calendar: Calendar,
    pub(crate) zone: TimeZone,
    pub(crate) now: Timestamp,
    /// Whether the user has said that this zone replaces the job's.
    pub(crate) changes_zone: bool,
}

impl Naming {
    /// Fails if the run would use up a future one, or repeat one that other machines know by another name.
    pub(crate) fn check(&self, history: &HistoryResponse) -> anyhow::Result<()> {
        let lead_ms = self
            .period_start()
            .unwrap_or(0)
            .saturating_sub(history.unix_ms);
        ensure!(
            lead_ms <= MAX_RUN_LEAD_MS,
            "the run is {} ahead of the nodes' clocks; nothing was run. Set this machine's clock",
            time(lead_ms)
        );
        let stored = history.health.time_zone.as_ref();
        if self.changes_zone {
            ensure!(
                stored.is_none() || self.zone_name().is_some(),
                "this machine's time zone has no name that the job could store; nothing was run. Add --time-zone"
            );
            return Ok(());
        }
        let mut used = history
            .holds
            .iter()
            .filter(|it| it.end != Some(EndReason::Cancel));
        match (&self.calendar, used.find(|it| it.run.is_some())) {
            (Calendar::Period(_, run), Some(last)) => check_form(run, last)?,
            (Calendar::Schedule(schedule), Some(last)) if stored.is_none() => {
                self.check_last_time(schedule, last)?
            }
            _ => {}
        }
        stored.map_or(Ok(()), |stored| self.check_stored_zone(stored))
    }

    /// Compares runs, because two names can stand for the same rules, and many schedules do not depend on the zone.
    fn check_stored_zone(&self, stored: &TimeZoneName) -> anyhow::Result<()> {
        let zone = parse_zone(stored.as_str()).with_context(|| {
            format!(
                "this machine does not know the job's time zone, {stored}. Update its tz database"
            )
        })?;
        let run_in = |zone| match &self.calendar {
            Calendar::Schedule(schedule) => schedule.run_at(self.now, zone).map(|run| run.name()),
            Calendar::Period(period, _) => Ok(period.run_at(self.now, Some(zone))),
        };
        let (own, theirs) = (run_in(&self.zone)?, run_in(&zone)?);
        ensure!(
            own == theirs,
            "the job's time zone is {stored}, in which this is the run \"{theirs}\", and not \"{own}\"; nothing was \
             run. Add --time-zone {}, {OR_CHANGE}",
            shell_word(stored.as_str())
        );
        Ok(())
    }

    /// For a job without a stored zone: fails if its last run fits this schedule only in another zone.
    fn check_last_time(&self, schedule: &Schedule, last: &RecordedHold) -> anyhow::Result<()> {
        let (Some(this), Some(next)) = (last.scheduled_unix_ms, last.next_scheduled_unix_ms) else {
            return Ok(());
        };
        let time = Timestamp::from_millisecond(this.cast_signed())?;
        // Daylight saving time can change an interval by an hour.
        let fits = |zone: &TimeZone| {
            let run = schedule.run_at(time, zone);
            run.is_ok_and(|run| {
                run.start == time && unix_ms(run.next_start).abs_diff(next) <= HOUR_MS
            })
        };
        let mut offsets =
            (-12 * 4..=14 * 4).flat_map(|quarters| Offset::from_seconds(quarters * 900));
        ensure!(
            fits(&self.zone) || !offsets.any(|offset| fits(&TimeZone::fixed(offset))),
            "the job's time zone seems to be another, because its last run was scheduled for {time}; nothing was run. Add \
             the --time-zone of the other machines, {OR_CHANGE}"
        );
        Ok(())
    }

    fn zone_name(&self) -> Option<TimeZoneName> {
        let name = self
            .zone
            .iana_name()
            .filter(|name| parse_zone(name).is_ok())?;
        TimeZoneName::new(name).ok()
    }

    /// The name to store as the job's time zone, if it has none or the user changes it.
    pub(crate) fn zone_to_store(&self, history: &HistoryResponse) -> Option<TimeZoneName> {
        let is_wanted = self.changes_zone || history.health.time_zone.is_none();
        is_wanted.then(|| self.zone_name())?
    }

    /// Whether a restore may have lost an attempt of this run. For a schedule, the node knows that itself.
    pub(crate) fn may_follow_lost_attempt(&self, history: &HistoryResponse) -> bool {
        let dates = self.period_start().zip(history.health.restored_unix_ms);
        dates.is_some_and(|(start, restored)| start <= restored)
    }

    /// A request has the scheduled time of a schedule's run, but not the start of a period.
    fn period_start(&self) -> Option<u64> {
        match self.calendar {
            Calendar::Schedule(_) => None,
            Calendar::Period(period, _) => Some(unix_ms(period.start_at(self.now, &self.zone))),
        }
    }
}

/// The name of a period below a day has a `Z` only without `--time-zone`. So even `--time-zone UTC` gives another name.
fn check_form(run: &str, last: &RecordedHold) -> anyhow::Result<()> {
    let form = |name: &str| {
        name.split_once('/')
            .map(|(start, length)| (start.ends_with('Z'), length.to_owned()))
    };
    if let Some((is_utc, length)) = form(run)
        && last.run.as_ref().and_then(|it| form(it.as_str())) == Some((!is_utc, length))
    {
        let (with, verb) = if is_utc {
            ("with", "Add")
        } else {
            ("without", "Omit")
        };
        anyhow::bail!(
            "the job's time zone differs: its last run was started {with} --time-zone; nothing was run. {verb} that \
             option, {OR_CHANGE}"
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn at(time: &str) -> Timestamp {
        format!("{time}:00Z").parse().unwrap()
    }

    /// The zone `-` stands for a period without `--time-zone`.
    fn naming(calendar: &str, zone: &str, now: &str) -> Naming {
        let (zone, now) = (parse_zone(zone).ok(), at(now));
        Naming {
            calendar: match Period::parse(calendar) {
                Ok(period) => Calendar::Period(period, period.run_at(now, zone.as_ref())),
                Err(_) => Calendar::Schedule(Schedule::parse(calendar).unwrap().into()),
            },
            zone: zone.unwrap_or(TimeZone::UTC),
            now,
            changes_zone: false,
        }
    }

    #[test]
    fn last_run_stands_in_for_a_zone_that_is_not_stored() {
        let (this, now) = (at("2027-01-07T03:00"), "2027-01-08T12:00");
        for (calendar, zone, last_run, end, is_rejected) in [
            ("0 3 * * *", "UTC", "2027-01-07T03:00Z", "release", false),
            (
                "0 3 * * *",
                "Asia/Tokyo",
                "2027-01-07T03:00Z",
                "release",
                true,
            ),
            (
                "0 3 * * *",
                "Asia/Tokyo",
                "2027-01-07T03:00Z",
                "cancel",
                false,
            ),
            ("0 */6 * * *", "UTC", "2027-01-07T03:00Z", "release", false),
            ("6h", "-", "2027-01-08T06:00Z/6h", "release", false),
            ("6h", "UTC", "2027-01-08T06:00Z/6h", "release", true),
            ("6h", "-", "2027-01-08T06:00/6h", "release", true),
            ("12h", "-", "2027-01-08T06:00/6h", "release", false),
        ] {
            let hold = json!({
                "lease_id": "0".repeat(32), "token": 1, "began_unix_ms": 0, "duration_ms": 0, "run": last_run, "end": end,
                "scheduled_unix_ms": unix_ms(this), "next_scheduled_unix_ms": unix_ms(this) + 24 * HOUR_MS,
            });
            let history = json!({"lock": "job", "holds": [hold], "position": "1.0", "unix_ms": unix_ms(at(now))});
            let checked =
                naming(calendar, zone, now).check(&serde_json::from_value(history).unwrap());
            assert_eq!(
                checked.is_err(),
                is_rejected,
                "{calendar} {zone} {last_run}: {checked:?}"
            );
        }
    }

    #[test]
    fn run_is_rejected_only_if_its_zone_or_clock_gives_it_another_name() {
        // The calendar, its zone and this machine's time, then the job's zone and the nodes' time.
        let rows = "
            0 3 * * *   | Asia/Tokyo    2027-01-08T18:00 UTC           2027-01-08T18:00 | --change-time-zone
            0 3 * * *   | Europe/London 2027-07-08T02:00 UTC           2027-07-08T02:00 | --time-zone UTC
            0 3 * * *   | Europe/London 2027-01-08T03:00 UTC           2027-01-08T03:00 |
            0 3 * * *   | Europe/Paris  2027-07-08T01:00 Europe/Berlin 2027-07-08T01:00 |
            */5 * * * * | Asia/Tokyo    2027-01-08T18:00 UTC           2027-01-08T18:00 |
            0 3 * * *   | UTC           2027-01-08T03:00 Mars/Olympus  2027-01-08T03:00 | tz database
            1d          | Asia/Tokyo    2027-01-08T18:00 UTC           2027-01-08T18:00 | --change-time-zone
            15m         | Asia/Tokyo    2027-01-08T18:00 UTC           2027-01-08T18:00 |
            1d          | UTC           2027-01-09T03:00 UTC           2027-01-08T03:00 | 21h0m ahead
            1d          | Asia/Tokyo    2027-01-08T15:00 Asia/Tokyo    2027-01-08T14:44 | 16m0s ahead
            1d          | Asia/Tokyo    2027-01-08T15:00 Asia/Tokyo    2027-01-08T14:45 |
            1d          | UTC           2027-01-08T09:00 UTC           2027-01-08T03:00 |";
        for row in rows.trim().lines() {
            let [calendar, words, expected] = Vec::from_iter(row.split('|').map(str::trim))[..]
            else {
                panic!("{row}")
            };
            let words = Vec::from_iter(words.split_whitespace());
            let naming = naming(calendar, words[0], words[1]);
            let history = json!({
                "lock": "job", "holds": [], "position": "1.0", "time_zone": words[2], "unix_ms": unix_ms(at(words[3])),
            });
            let error = naming
                .check(&serde_json::from_value(history).unwrap())
                .err();
            assert_eq!(error.is_none(), expected.is_empty(), "{row}: {error:?}");
            assert!(
                error.is_none_or(|it| it.to_string().contains(expected)),
                "{row}"
            );
        }
    }
}
