//! Decides, without IO, whether a run that this machine has named by its clock and time zone fits the cluster's view.

use anyhow::{Context, ensure};
use jiff::Timestamp;
use jiff::tz::TimeZone;
use lock_api::{HistoryResponse, MAX_RUN_LEAD_MS, TimeZoneName};

use super::period::Period;
use super::schedule::{Schedule, parse_zone};
use super::start::unix_ms;
use crate::text::{shell_word, time};

/// How runs get their names.
#[derive(Debug, Clone)]
pub(crate) enum Calendar {
    Schedule(Box<Schedule>),
    Period(Period),
}

impl Calendar {
    fn run_at(&self, now: Timestamp, zone: &TimeZone) -> anyhow::Result<String> {
        Ok(match self {
            Self::Schedule(schedule) => schedule.run_at(now, zone)?.name(),
            Self::Period(period) => period.run_at(now, Some(zone)),
        })
    }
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
        let Some(stored) = history
            .health
            .time_zone
            .as_ref()
            .filter(|_| !self.changes_zone)
        else {
            return Ok(());
        };
        // Two names can stand for the same rules, and many schedules do not depend on the zone.
        let zone = parse_zone(stored.as_str()).with_context(|| {
            format!(
                "this machine does not know the job's time zone, {stored}. Update its tz database"
            )
        })?;
        let own = self.calendar.run_at(self.now, &self.zone)?;
        let theirs = self.calendar.run_at(self.now, &zone)?;
        ensure!(
            own == theirs,
            "the job's time zone is {stored}, in which this is the run \"{theirs}\". In {}, it would run again as \
             \"{own}\"; nothing was run. Add --time-zone {}, or --change-time-zone to move the job to this zone",
            self.zone.iana_name().unwrap_or("this machine's zone"),
            shell_word(stored.as_str())
        );
        Ok(())
    }

    /// The name to store as the job's time zone, if it has none or the user changes it.
    pub(crate) fn zone_to_store(&self, history: &HistoryResponse) -> Option<TimeZoneName> {
        let is_wanted = self.changes_zone || history.health.time_zone.is_none();
        let name = self
            .zone
            .iana_name()
            .filter(|name| is_wanted && parse_zone(name).is_ok())?;
        TimeZoneName::new(name).ok()
    }

    /// Whether a restore may have lost an attempt of this run. For a schedule, the node knows that itself.
    pub(crate) fn may_follow_lost_attempt(&self, history: &HistoryResponse) -> bool {
        let dates = self.period_start().zip(history.health.restored_unix_ms);
        dates.is_some_and(|(start, restored)| start <= restored)
    }

    /// A request has the scheduled time of a schedule's run, but not the start of a period.
    pub(crate) fn period_start(&self) -> Option<u64> {
        match self.calendar {
            Calendar::Schedule(_) => None,
            Calendar::Period(period) => Some(unix_ms(period.start_at(self.now, &self.zone))),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn at(time: &str) -> Timestamp {
        format!("{time}:00Z").parse().unwrap()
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
            let naming = Naming {
                calendar: match Period::parse(calendar) {
                    Ok(period) => Calendar::Period(period),
                    Err(_) => Calendar::Schedule(Schedule::parse(calendar).unwrap().into()),
                },
                zone: parse_zone(words[0]).unwrap(),
                now: at(words[1]),
                changes_zone: false,
            };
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
