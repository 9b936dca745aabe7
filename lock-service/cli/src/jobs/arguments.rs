//! The options that make a job of `palisade lock`.

use std::time::Duration;

use clap::{ArgGroup, Args};
use jiff::tz::TimeZone;
use lock_client::RunName;

use super::period::Period;
use super::run_name;
use super::schedule::{Schedule, parse_zone};
use crate::duration;
use crate::hold::arguments::NOT_ONE_LOCK;

const ONCE: &str = "Run once";

#[derive(Debug, Args)]
#[command(about = None, long_about = None)]
#[command(group = ArgGroup::new("run").args(["schedule", "once", "once_per"]).conflicts_with_all(NOT_ONE_LOCK))]
#[command(group = ArgGroup::new("calendar").args(["schedule", "once_per"]))]
pub(crate) struct OnceArguments {
    /// Skip the command if this scheduled run has already succeeded
    ///
    /// Like --once, with the most recent time in this cron schedule as the run's name. Copy the schedule from the
    /// crontab: '0 22 * * 1-5', or @monthly. Palisade does not start the job, but reports when it is overdue. Waits for
    /// the lock until the next scheduled time.
    #[arg(long, value_name = "CRON", help_heading = ONCE, value_parser = Schedule::parse)]
    pub(crate) schedule: Option<Schedule>,

    /// Report the job as overdue if a run has not succeeded this long after its scheduled time [default: the longer of
    /// 1h and --maximum-hold, capped at 5m before the next run, or at half the interval for frequent jobs]
    ///
    /// While an attempt is running, the deadline can extend into those last 5m, and a duration of 1h or more is
    /// measured from the attempt's start.
    #[arg(long, value_name = "DURATION", help_heading = ONCE, requires = "schedule", conflicts_with_all = ["once", "once_per"], value_parser = duration::parse)]
    pub(crate) overdue_after: Option<Duration>,

    /// Skip the command if this run has already succeeded
    ///
    /// The run's name, such as a date or a version, is an idempotency key for all machines that use the lock. If the
    /// command is skipped, the exit status is 0. Waits for the lock for up to a day, unless --wait or --try is given.
    /// Implies --record.
    #[arg(long, value_name = "RUN", help_heading = ONCE, value_parser = parse_new_run)]
    pub(crate) once: Option<RunName>,

    /// Like --once, with the current period on this machine's clock as the run's name, such as today for 1d. Waits for
    /// the lock for up to one period. Prefer --schedule
    #[arg(long, value_name = "PERIOD", help_heading = ONCE, value_parser = Period::parse)]
    pub(crate) once_per: Option<Period>,

    /// The scheduler's time zone, such as Europe/Berlin. The job keeps the zone of its first start, and a start in
    /// another zone is rejected [default: CRON_TZ, TZ, or the
    /// machine's zone. For --once-per: UTC]
    #[arg(long, value_name = "ZONE", help_heading = ONCE, requires = "calendar", conflicts_with = "once", value_parser = parse_zone)]
    pub(crate) time_zone: Option<TimeZone>,

    /// Move the job to the time zone of this start. Use it once, because the run can then repeat under its new name
    #[arg(long, help_heading = ONCE, requires = "calendar", conflicts_with = "once")]
    pub(crate) change_time_zone: bool,

    /// Maximum number of attempts per run, across all machines [default: 3]
    #[arg(long, value_name = "N", help_heading = ONCE, requires = "run", value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) max_attempts: Option<u32>,

    /// Also retry a run whose command failed, not only one whose holder crashed [default: true with --schedule in a
    /// Kubernetes pod, because Kubernetes restarts failed jobs]
    #[arg(long, help_heading = ONCE, requires = "run", num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL", hide_possible_values = true)]
    pub(crate) retry_failed: Option<bool>,
}

/// Ignores spaces and line ends around the name, as from `$(cat VERSION)` of a Windows file.
pub(crate) fn parse_run(text: &str) -> anyhow::Result<RunName> {
    Ok(RunName::new(text.trim_start_matches('\u{feff}').trim())?)
}

fn parse_new_run(text: &str) -> anyhow::Result<RunName> {
    let run = parse_run(text)?;
    run_name::check(run.as_str())?;
    Ok(run)
}
