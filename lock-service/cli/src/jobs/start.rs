//! Decides, without IO, what a start with `--schedule` asks for, and what it tells its user. There are two rules:
//!
//! - Only the expected *twin* may be silent when it runs nothing: a start near the scheduled time, whose run another
//!   machine does. A start that does not fit the node's date or the job's history always says so.
//! - A run is overdue some minutes before the next one starts, so that the next success cannot hide it.
//!
//! A mismatch never keeps a job from running, because it may be the node or the other machine that is wrong.

use std::time::Duration;

use jiff::Timestamp;
use jiff::tz::TimeZone;
use lock_api::{HistoryResponse, HoldState, RecordedHold, RunName};

use super::schedule::{Schedule, ScheduledRun};
use crate::text::{date, time};

/// How long after its scheduled time a run's success is due, unless the options or the schedule say otherwise.
const DEFAULT_OVERDUE_AFTER: Duration = Duration::from_hours(1);
/// How long before the next run a success is due at the latest. The alert needs a minute and a half of this.
const TIME_FOR_ALERT: Duration = Duration::from_mins(5);
/// Timers can delay a start at random. From this delay on, a wrong schedule or zone is the more likely cause.
const TWIN_DELAY: Duration = Duration::from_hours(1);
/// How much the clocks of a healthy fleet may differ.
const CLOCK_TOLERANCE_MS: u64 = 15 * 60_000;

/// What a request tells the cluster, in milliseconds since 1970.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Dates {
    pub(crate) scheduled: u64,
    pub(crate) next_scheduled: u64,
    pub(crate) next_due: u64,
}

#[derive(Debug, Clone)]
pub(crate) struct ScheduledStart {
    pub(crate) run: RunName,
    pub(crate) dates: Dates,
    /// By this machine's clock.
    started: u64,
    is_near_its_time: bool,
}

impl ScheduledStart {
    pub(crate) fn new(
        schedule: &Schedule,
        zone: &TimeZone,
        now: Timestamp,
        overdue_after: Option<Duration>,
        maximum_hold: Option<Duration>,
    ) -> anyhow::Result<Self> {
        let run = schedule.run_at(now, zone)?;
        // The cluster gives this run and the next the same time, so that time must fit both.
        let period = run
            .period()
            .min(schedule.run_at(run.next_start, zone)?.period());
        let usual = maximum_hold.unwrap_or_default().max(DEFAULT_OVERDUE_AFTER);
        let longest = period.saturating_sub(TIME_FOR_ALERT).max(period / 2);
        let next_due = run
            .next_start
            .checked_add(overdue_after.unwrap_or(usual.min(longest)));
        let twin_delay = overdue_after.unwrap_or_default().max(TWIN_DELAY);
        // The last of a day's frequent runs has a long period, but its timer has no longer delay.
        let previous = schedule.run_at(run.start - Duration::from_mins(1), zone)?;
        let twin_delay = twin_delay.min(run.period().min(previous.period()) / 2);
        Ok(Self {
            run: RunName::new(run.name())?,
            dates: Dates {
                scheduled: unix_ms(run.start),
                next_scheduled: unix_ms(run.next_start),
                next_due: unix_ms(next_due.unwrap_or(Timestamp::MAX)),
            },
            started: unix_ms(now),
            is_near_its_time: now < run.start + twin_delay,
        })
    }

    /// In whole seconds. After a longer wait, this run could follow the next one.
    pub(crate) fn time_until_next_run(&self) -> Duration {
        Duration::from_secs(self.dates.next_scheduled.saturating_sub(self.started) / 1_000)
    }

    /// What a start that runs its command must say. `now` is this machine's date when it got the history.
    pub(crate) fn find_warning(&self, history: &HistoryResponse, now: Timestamp) -> Option<String> {
        self.find_mismatch(history, now).or_else(|| {
            let later = self.dates.scheduled + 1..=history.unix_ms;
            let mut successes = dated_holds(history)
                .filter(|(hold, _)| HoldState::of(hold) == HoldState::Succeeded);
            let (_, dates) = successes.find(|(_, dates)| later.contains(&dates.scheduled))?;
            Some(format!(
                "The later run of {} has already succeeded",
                date(dates.scheduled)
            ))
        })
    }

    /// Why a start that runs nothing is not the expected twin.
    pub(crate) fn why_no_twin(&self, history: &HistoryResponse, now: Timestamp) -> Option<String> {
        if let Some(mismatch) = self.find_mismatch(history, now) {
            return Some(mismatch);
        }
        if !self.is_near_its_time {
            return Some(format!(
                "This start is {} after the scheduled time. If it was scheduled, check --schedule and --time-zone",
                time(self.started.saturating_sub(self.dates.scheduled))
            ));
        }
        let does_run = |hold: &&RecordedHold| {
            hold.run.as_ref() == Some(&self.run)
                && matches!(
                    HoldState::of(hold),
                    HoldState::Running | HoldState::Succeeded
                )
        };
        let Some(other) = history.holds.iter().find(does_run) else {
            return Some("No recent holder has done this run".to_owned());
        };
        let early_ms = self.dates.scheduled.saturating_sub(other.began_unix_ms);
        (early_ms > CLOCK_TOLERANCE_MS).then(|| {
            format!(
                "It began {} before its time. Check the clock of that machine",
                time(early_ms)
            )
        })
    }

    fn find_mismatch(&self, history: &HistoryResponse, now: Timestamp) -> Option<String> {
        find_wrong_clock(unix_ms(now), history.unix_ms)
            .or_else(|| self.find_other_schedule(history))
    }

    fn find_other_schedule(&self, history: &HistoryResponse) -> Option<String> {
        let own = self.dates;
        let mut attempts =
            dated_holds(history).filter(|(hold, _)| hold.run.as_ref() == Some(&self.run));
        if attempts.any(|(_, dates)| dates.next_scheduled != own.next_scheduled) {
            return Some("It was started with another schedule or time zone before. If that was another job, \
                 give each its own lock".to_owned());
        }
        let earlier = dated_holds(history)
            .map(|(_, dates)| dates)
            .filter(|it| it.scheduled < own.scheduled);
        let announced = earlier.max_by_key(|it| it.scheduled)?.next_scheduled;
        let cause = if announced < own.scheduled {
            "that run was missed, or "
        } else {
            ""
        };
        (announced != own.scheduled).then(|| {
            format!("The previous run has announced {} as the next: {cause}the schedules or time zones differ", date(announced))
        })
    }
}

fn find_wrong_clock(own: u64, of_node: u64) -> Option<String> {
    let side = if own > of_node { "ahead of" } else { "behind" };
    let difference_ms = own.abs_diff(of_node);
    (difference_ms > CLOCK_TOLERANCE_MS).then(|| {
        format!(
            "This machine's clock is {} {side} the node's. Set the clock that is wrong",
            time(difference_ms)
        )
    })
}

/// The dates for `--once` with the name of a missed run. No attempt has announced the run after it, so this assumes
/// the longest interval in the history.
pub(crate) fn estimate_dates(run: &RunName, history: &HistoryResponse) -> Option<Dates> {
    let scheduled = unix_ms(ScheduledRun::time_of(run.as_str())?);
    let past = || {
        dated_holds(history)
            .map(|(_, dates)| dates)
            .filter(|it| it.scheduled <= history.unix_ms)
    };
    let last = past().max_by_key(|it| it.scheduled)?;
    let is_missed =
        (last.scheduled + 1..=history.unix_ms).contains(&scheduled) && !history.health.retired;
    let next_scheduled = scheduled
        + past()
            .map(|it| it.next_scheduled.saturating_sub(it.scheduled))
            .max()?;
    is_missed.then_some(Dates {
        scheduled,
        next_scheduled,
        next_due: next_scheduled + last.next_due.saturating_sub(last.next_scheduled),
    })
}

/// Oldest first.
fn dated_holds(history: &HistoryResponse) -> impl Iterator<Item = (&RecordedHold, Dates)> {
    history.holds.iter().rev().filter_map(|hold| {
        let dates = Dates {
            scheduled: hold.scheduled_unix_ms?,
            next_scheduled: hold.next_scheduled_unix_ms?,
            next_due: hold.next_due_unix_ms?,
        };
        Some((hold, dates))
    })
}

fn unix_ms(time: Timestamp) -> u64 {
    u64::try_from(time.as_millisecond()).unwrap_or(0)
}
