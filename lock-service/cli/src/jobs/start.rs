//! Decides, without IO, what a start with `--schedule` asks for, and what it tells its user. There are two rules:
//!
//! - Only the expected *twin* may be silent when it runs nothing: a start near the scheduled time, whose run another
//!   machine does. A start that does not fit the node's date or the job's history always says so.
//! - A lost run is overdue some minutes before the next one starts, so that the next success cannot hide it.
//!
//! What would double a run or use up a future one is rejected elsewhere: by `calendar`, and by the node.

use std::time::Duration;

use jiff::Timestamp;
use jiff::tz::TimeZone;
use lock_api::{HistoryResponse, HoldState, MAX_RUN_LEAD_MS, RecordedHold, RunName};

use super::schedule::{Schedule, ScheduledRun};
use crate::text::time;

/// How long after its scheduled time a run's success is due, unless the options or the schedule say otherwise.
const DEFAULT_OVERDUE_AFTER: Duration = Duration::from_hours(1);
/// How long before the next run a success is due at the latest.
const TIME_FOR_ALERT: Duration = Duration::from_mins(5);
/// The `for` of `PalisadeJobOverdue`, one scrape and one evaluation.
pub(super) const ALERT_DELAY_MS: u64 = 90_000;
/// Timers can delay a start at random. From this delay on, a wrong schedule or zone is the more likely cause.
const TWIN_DELAY: Duration = Duration::from_hours(1);
pub(super) const HOUR_MS: u64 = 3_600_000;
const WEEK_MS: u64 = 7 * 24 * HOUR_MS;

/// What a request tells the cluster, in milliseconds since 1970.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Dates {
    pub(crate) scheduled: u64,
    pub(crate) next_scheduled: u64,
    pub(crate) next_due: u64,
}

impl Dates {
    fn interval_ms(self) -> u64 {
        self.next_scheduled.saturating_sub(self.scheduled)
    }

    /// How long after its scheduled time the next run is due.
    fn allowed_ms(self) -> u64 {
        self.next_due.saturating_sub(self.next_scheduled)
    }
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
        let period = schedule.run_at(run.next_start, zone)?.period();
        let usual = maximum_hold.unwrap_or_default().max(DEFAULT_OVERDUE_AFTER);
        let longest = period.saturating_sub(TIME_FOR_ALERT).max(period / 2);
        let next_due = run
            .next_start
            .checked_add(overdue_after.unwrap_or(usual.min(longest)));
        // The last of a day's frequent runs has a long period, but its timer has no longer delay.
        let previous = schedule.run_at(run.start - Duration::from_mins(1), zone)?;
        let interval = run.period().min(previous.period());
        let allowed = overdue_after
            .filter(|it| *it < interval)
            .unwrap_or_default();
        let twin_delay = allowed.max(TWIN_DELAY.min(interval / 2));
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
        self.find_mismatch(history, now)
            .or_else(|| self.find_later_success(history))
            .or_else(|| self.find_hidden_failure(history))
    }

    fn find_later_success(&self, history: &HistoryResponse) -> Option<String> {
        let later = self.dates.scheduled + 1..=history.unix_ms;
        let time = times_of_successes(history).find(|time| later.contains(time))?;
        Some(format!(
            "The later run of {} has already succeeded",
            run_name(time)
        ))
    }

    /// This run can begin before the alert for the previous one fires: if that run has failed late, if a clock is a
    /// little ahead, or if `--overdue-after` is long.
    fn find_hidden_failure(&self, history: &HistoryResponse) -> Option<String> {
        let previous = self.previous_run(history)?;
        let due = dated_holds(history)
            .filter(|(_, dates)| dates.scheduled == previous.scheduled)
            .filter_map(|(hold, _)| hold.ended_unix_ms)
            .fold(
                previous.scheduled.saturating_add(previous.allowed_ms()),
                u64::max,
            );
        let is_hidden = history.unix_ms < due.saturating_add(ALERT_DELAY_MS)
            && !times_of_successes(history).any(|time| time == previous.scheduled);
        is_hidden.then(|| {
            format!(
                "The previous run, {}, has not succeeded",
                run_name(previous.scheduled)
            )
        })
    }

    fn previous_run(&self, history: &HistoryResponse) -> Option<Dates> {
        dated_holds(history)
            .map(|(_, dates)| dates)
            .filter(|it| it.scheduled < self.dates.scheduled)
            .max_by_key(|it| it.scheduled)
    }

    /// Why a start that runs nothing is not the expected twin.
    pub(crate) fn why_no_twin(&self, history: &HistoryResponse, now: Timestamp) -> Option<String> {
        if let Some(mismatch) = self.find_mismatch(history, now) {
            return Some(mismatch);
        }
        if !self.is_near_its_time {
            return Some(format!(
                "This invocation is {} after the scheduled time. If it was scheduled, check --schedule and --time-zone",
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
            return Some("This run is not in the recent history".to_owned());
        };
        let early_ms = self.dates.scheduled.saturating_sub(other.began_unix_ms);
        (early_ms > MAX_RUN_LEAD_MS).then(|| {
            format!(
                "It started {} before its scheduled time. Check the clock of that machine",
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
        let announced = self.previous_run(history)?.next_scheduled;
        let cause = if announced < own.scheduled {
            "that run was missed, or "
        } else {
            ""
        };
        (announced != own.scheduled).then(|| {
            format!("The previous run expected the next run at {}: {cause}the schedules or time zones differ", run_name(announced))
        })
    }
}

fn find_wrong_clock(own: u64, of_node: u64) -> Option<String> {
    let side = if own > of_node { "ahead of" } else { "behind" };
    let difference_ms = own.abs_diff(of_node);
    (difference_ms > MAX_RUN_LEAD_MS).then(|| {
        format!(
            "This machine's clock is {} {side} the node's. Set the clock that is wrong",
            time(difference_ms)
        )
    })
}

/// The dates for `--once` with the name of a missed run. No attempt has announced the run after it, so this assumes
/// the interval of the run a week earlier, or else the shortest one: a false alert is better than a hidden run.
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
    let distance = |it: &Dates| (it.scheduled + WEEK_MS).abs_diff(scheduled);
    // Daylight saving time can shift a run by an hour.
    let week_earlier = past()
        .min_by_key(distance)
        .filter(|it| distance(it) <= HOUR_MS);
    let interval_ms = week_earlier
        .map(Dates::interval_ms)
        .or_else(|| past().map(Dates::interval_ms).min())?;
    let next_scheduled = scheduled + interval_ms;
    is_missed.then_some(Dates {
        scheduled,
        next_scheduled,
        next_due: next_scheduled + past().map(Dates::allowed_ms).min()?,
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

fn times_of_successes(history: &HistoryResponse) -> impl Iterator<Item = u64> {
    dated_holds(history)
        .filter(|(hold, _)| HoldState::of(hold) == HoldState::Succeeded)
        .map(|(_, dates)| dates.scheduled)
}

/// Messages show a run as `--once` takes it.
fn run_name(unix_ms: u64) -> String {
    let time = Timestamp::from_millisecond(unix_ms.cast_signed());
    ScheduledRun::name_at(time.unwrap_or(Timestamp::MAX))
}

pub(super) fn unix_ms(time: Timestamp) -> u64 {
    u64::try_from(time.as_millisecond()).unwrap_or(0)
}
