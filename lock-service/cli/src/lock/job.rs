//! `--schedule`, `--once`, `--once-per` and `--record`: names the run, says why it is over, and records the command's result.

use std::env;
use std::process::ExitCode;
use std::time::{Duration, UNIX_EPOCH};

use jiff::Timestamp;
use jiff::tz::TimeZone;
use lock_api::{DEFAULT_MAX_ATTEMPTS, ErrorCode, Problem};
use lock_client::{Client, Error, JobResult, LockGuard, LockRequest, RunName, RunState};

use super::arguments::LockArguments;
use crate::exit::{self, Failure, Outcome, say};
use crate::hold::acquisition::{CANCEL_TIMEOUT, HOLDER_TIMEOUT};
use crate::jobs::period::Period;
use crate::jobs::schedule::{ScheduledRun, local_zone, machine_zone};
use crate::text::{date, unix_time};

/// The longest wait that a cluster allows by default.
const LONGEST_DEFAULT_WAIT: Duration = Duration::from_secs(24 * 60 * 60);
/// How long after its scheduled time a run's success is due, unless the options or the schedule say otherwise.
const DEFAULT_OVERDUE_AFTER: Duration = Duration::from_hours(1);

pub(super) struct Run {
    name: RunName,
    scheduled: Option<ScheduledRun>,
}

/// Returns the run, if there is one. Sets the options that it implies.
pub(super) fn choose_run(arguments: &mut LockArguments) -> anyhow::Result<Option<Run>> {
    let (once, now) = (&arguments.once, Timestamp::UNIX_EPOCH + unix_time());
    let (name, period, scheduled) = if let Some(schedule) = &once.schedule {
        let zone = once.time_zone.clone().map_or_else(local_zone, Ok)?;
        let run = schedule.run_at(now, &zone)?;
        if once.time_zone.is_none() && schedule.run_at(now, &machine_zone())?.start > run.start {
            say(
                "warning: the schedule counts in the zone of CRON_TZ or TZ, but this start fits the machine's zone better. \
                 Runs can be skipped. Give the scheduler's zone with --time-zone: for Debian's cron, that is the machine's",
            );
        }
        (RunName::new(run.name())?, run.period(), Some(run))
    } else if let Some(period) = once.once_per {
        if once.time_zone.is_none() && period.is_moved_by_summer_time(&TimeZone::system(), now) {
            say(
                "warning: periods are counted in UTC, and summer time moves this time of day into another one. If the job \
                 starts by local time, it can be skipped when the clocks change. Use --schedule instead",
            );
        }
        (
            RunName::new(period.run_at(now, once.time_zone.as_ref()))?,
            period.length(),
            None,
        )
    } else if let Some(run) = &once.once {
        if run.as_str().ends_with(['m', 'h', 'd']) && Period::parse(run.as_str()).is_ok() {
            say(format_args!(
                "warning: --once {run} names one run, which never comes again. For a job that repeats, use --schedule"
            ));
        }
        (run.clone(), Duration::MAX, None)
    } else {
        return Ok(None);
    };
    let request = &mut arguments.request;
    request.record = true;
    if !request.try_once {
        // Only a machine that still waits can take over.
        request.wait.get_or_insert(period.min(LONGEST_DEFAULT_WAIT));
    }
    Ok(Some(Run { name, scheduled }))
}

pub(super) fn ask_once(
    request: LockRequest,
    run: Option<&Run>,
    arguments: &LockArguments,
) -> LockRequest {
    let Some(run) = run else { return request };
    let (mut request, once) = (request.once(&run.name), &arguments.once);
    if let Some(run) = run.scheduled {
        let usual = arguments
            .maximum_hold
            .unwrap_or_default()
            .max(DEFAULT_OVERDUE_AFTER);
        let allowed = once.overdue_after.unwrap_or(usual.min(run.period()));
        let date = |time: Timestamp| UNIX_EPOCH + time.as_duration().unsigned_abs();
        let due = run
            .next_start
            .checked_add(allowed)
            .unwrap_or(Timestamp::MAX);
        request = request.scheduled(date(run.start), date(run.next_start));
        request = request.next_due(date(due));
    }
    if let Some(attempts) = once.max_attempts {
        request = request.max_attempts(attempts);
    }
    // Kubernetes repeats a failed job in a new pod, which is useless if the run may not be tried again.
    let is_cron_job = once.schedule.is_some()
        && env::var_os("KUBERNETES_SERVICE_HOST").is_some_and(|host| !host.is_empty());
    if once.retry_failed.unwrap_or(is_cron_job) {
        request.retry_failed()
    } else {
        request
    }
}

/// Tells the user why the command is not run.
pub(super) async fn explain(
    client: &Client,
    problem: &Problem,
    run: Option<Run>,
    arguments: &LockArguments,
) -> Outcome {
    let is_done = problem.code == ErrorCode::RunDone;
    let scheduled = run.as_ref().and_then(|run| run.scheduled);
    let is_quiet = is_done && arguments.request.quiet;
    if is_quiet && scheduled.is_none() {
        return Ok(ExitCode::SUCCESS);
    }
    let (Some(lock), Some(run)) = (&arguments.request.name, run.map(|it| it.name)) else {
        return Err(Failure::new(exit::UNAVAILABLE, problem));
    };
    // The details only help people, so the cluster need not answer.
    let history = tokio::time::timeout(HOLDER_TIMEOUT, client.history(lock, Some(&run))).await;
    let mut holds = history
        .into_iter()
        .flatten()
        .flat_map(|history| history.holds);
    let last = holds.find(|hold| Some(hold.token) == problem.token);
    let their_next = last.as_ref().and_then(|hold| hold.next_scheduled_unix_ms);
    let own_next = scheduled.map(|run| run.next_start.as_millisecond().unsigned_abs());
    if their_next
        .zip(own_next)
        .is_some_and(|(theirs, own)| theirs != own)
    {
        say(format_args!(
            "warning: \"{lock}\": this run was done with another schedule or time zone. If that was another job, \
             give each its own lock"
        ));
    } else if is_quiet {
        return Ok(ExitCode::SUCCESS);
    }
    let max_attempts = arguments.once.max_attempts.unwrap_or(DEFAULT_MAX_ATTEMPTS);
    let has_attempts_left = last
        .as_ref()
        .and_then(|it| it.attempt)
        .is_some_and(|it| it < max_attempts);
    let details = last.map(|hold| {
        let owner = hold.owner.map(|owner| owner.to_string());
        let message = hold
            .message
            .map(|message| format!("{:?}", message.as_str()));
        let all = [owner, hold.ended_unix_ms.map(date), message]
            .into_iter()
            .flatten();
        format!(" ({})", all.collect::<Vec<_>>().join(", "))
    });
    let details = details.unwrap_or_default();
    if is_done {
        say(format_args!(
            "\"{lock}\": the run \"{run}\" is done{details}; nothing was run"
        ));
        return Ok(ExitCode::SUCCESS);
    }
    let (why, advice) = problem
        .detail
        .split_once(';')
        .unwrap_or((&problem.detail, ""));
    let advice = advice
        .replace("retry_failed", "--retry-failed")
        .replace("max_attempts", "--max-attempts");
    let advice = if has_attempts_left {
        " another attempt needs --retry-failed"
    } else {
        &advice
    };
    let why = why.replace(" of the run", "");
    let message = format!(
        "\"{lock}\": the run \"{run}\" is not tried again, because {why}{details};{advice}"
    );
    Err(Failure::new(exit::RUN_FAILED, message))
}

/// Tells the user of an earlier attempt. Returns the variables that tell the command.
pub(super) fn begin_attempt(held: &LockGuard) -> Vec<(&'static str, String)> {
    let Some(attempt) = held.attempt() else {
        return Vec::new();
    };
    let (lock, run, number) = (held.name(), &attempt.run, attempt.number);
    if let Some(previous) = &attempt.previous {
        let what = if *previous == RunState::Failed {
            "has failed"
        } else {
            "did not finish"
        };
        say(format_args!(
            "\"{lock}\": this is attempt {number} of the run \"{run}\". The one before it {what}"
        ));
    }
    let previous = attempt.previous.as_ref().map(RunState::to_string);
    vec![
        ("PALISADE_RUN", run.to_string()),
        ("PALISADE_ATTEMPT", number.to_string()),
        ("PALISADE_PREVIOUS_ATTEMPT", previous.unwrap_or_default()),
    ]
}

/// Tells the history why a hold has no result. The user has been told already, so a cluster that is down or too old
/// for notes causes no further message.
pub(super) async fn note(held: &LockGuard, why: &str) {
    let _ = tokio::time::timeout(HOLDER_TIMEOUT, held.note(why)).await;
}

/// Records the result, and releases the lock. If a run's success may be unrecorded, returns the exit status for that.
pub(super) async fn record_result(
    client: &Client,
    held: LockGuard,
    result: JobResult,
    message: Option<&str>,
) -> Option<u8> {
    let (name, has_run) = (held.name().to_owned(), held.attempt().is_some());
    let finished = held.finish(result, message).await;
    client.settle(CANCEL_TIMEOUT).await;
    let error = finished.err()?;
    let (status, what) = match error {
        Error::Lost(_) => (exit::LOST, "is not recorded"),
        _ => (exit::UNAVAILABLE, "may not be recorded"),
    };
    let then = if has_run { ", so it can run again" } else { "" };
    say(format_args!(
        "the command has ended, but its result {what}{then}: {error}. See `palisade history {name}`"
    ));
    (has_run && result == JobResult::Succeeded).then_some(status)
}
