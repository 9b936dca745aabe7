//! `--schedule`, `--once`, `--once-per` and `--record`: names the run, says why it is over, and records the command's result.

use std::env;
use std::io::IsTerminal;
use std::process::ExitCode;
use std::time::{Duration, UNIX_EPOCH};

use jiff::Timestamp;
use jiff::tz::TimeZone;
use lock_api::{DEFAULT_MAX_ATTEMPTS, ErrorCode, HistoryResponse, LockName, Problem};
use lock_client::{Client, Error, JobResult, LockGuard, LockRequest, RunName, RunState};

use super::arguments::LockArguments;
use super::naming;
use crate::exit::{self, Failure, Outcome, say};
use crate::hold::acquisition::{CANCEL_TIMEOUT, HOLDER_TIMEOUT};
use crate::jobs::calendar::{Calendar, Naming};
use crate::jobs::schedule::{Schedule, ScheduledRun, machine_zone, zone_of_variables};
use crate::jobs::start::{Dates, ScheduledStart, estimate_dates};
use crate::text::{date, shell_operand, unix_time};

/// The longest wait that a cluster allows by default.
const LONGEST_DEFAULT_WAIT: Duration = Duration::from_secs(24 * 60 * 60);

pub(super) struct Run {
    name: RunName,
    /// With `--schedule`.
    start: Option<ScheduledStart>,
    /// With `--schedule` or `--once-per`.
    naming: Option<Naming>,
}

fn now() -> Timestamp {
    Timestamp::UNIX_EPOCH + unix_time()
}

/// Returns the run, if there is one. Sets the options that it implies.
pub(super) fn choose_run(arguments: &mut LockArguments) -> anyhow::Result<Option<Run>> {
    let (once, now) = (&arguments.once, now());
    let mut naming = None;
    let mut name_by = |calendar, zone| {
        let changes_zone = once.change_time_zone;
        naming = Some(Naming {
            calendar,
            zone,
            now,
            changes_zone,
        });
    };
    let (name, wait, start) = if let Some(schedule) = &once.schedule {
        let zone = once
            .time_zone
            .clone()
            .map_or_else(|| guess_zone(schedule, now), Ok)?;
        let start = ScheduledStart::new(
            schedule,
            &zone,
            now,
            once.overdue_after,
            arguments.maximum_hold,
        )?;
        name_by(Calendar::Schedule(schedule.clone().into()), zone);
        (start.run.clone(), start.time_until_next_run(), Some(start))
    } else if let Some(period) = once.once_per {
        if once.time_zone.is_none() && period.is_moved_by_summer_time(&TimeZone::system(), now) {
            say(
                "warning: periods are counted in UTC, and daylight saving time moves this time of day into another \
                 period. If the job starts by local time, it can be skipped when the clocks change. Use --schedule \
                 instead",
            );
        }
        let run = period.run_at(now, once.time_zone.as_ref());
        name_by(
            Calendar::Period(period, run.clone()),
            once.time_zone.clone().unwrap_or(TimeZone::UTC),
        );
        (RunName::new(run)?, period.length(), None)
    } else if let Some(run) = &once.once {
        (run.clone(), Duration::MAX, None)
    } else {
        return Ok(None);
    };
    let request = &mut arguments.request;
    request.record = true;
    if !request.try_once {
        // Only a machine that still waits can take over.
        request.wait.get_or_insert(wait.min(LONGEST_DEFAULT_WAIT));
    }
    Ok(Some(Run {
        name,
        start,
        naming,
    }))
}

/// The zone in which the scheduler most likely counts.
fn guess_zone(schedule: &Schedule, now: Timestamp) -> anyhow::Result<TimeZone> {
    let Some(zone) = zone_of_variables()? else {
        return Ok(machine_zone());
    };
    if schedule.run_at(now, &machine_zone())?.start > schedule.run_at(now, &zone)?.start {
        say(
            "warning: the schedule is evaluated in the time zone of CRON_TZ or TZ, but the start time matches \
             the machine's zone better. Runs can be skipped. Give the scheduler's zone with --time-zone: for \
             Debian's cron, that is the machine's",
        );
    }
    Ok(zone)
}

/// `None` if the cluster does not answer. No grant depends on the history, so the caller goes on without it.
async fn read_history(client: &Client, arguments: &LockArguments) -> Option<HistoryResponse> {
    client
        .history(arguments.request.name.as_ref()?, None)
        .await
        .ok()
}

async fn find_dates(client: &Client, run: &Run, arguments: &LockArguments) -> Option<Dates> {
    if let Some(start) = &run.start {
        return Some(start.dates);
    }
    // Only the name of a scheduled run is worth a look at the history.
    ScheduledRun::time_of(run.name.as_str())?;
    let dates = estimate_dates(&run.name, &read_history(client, arguments).await?)?;
    say(format_args!(
        "the run \"{}\" was missed, and the next one is assumed for {}. If that is wrong, run the job's command with \
         --schedule afterwards",
        run.name,
        date(dates.next_scheduled)
    ));
    Some(dates)
}

pub(super) async fn ask_once(
    client: &Client,
    request: LockRequest,
    run: Option<&Run>,
    arguments: &LockArguments,
) -> LockRequest {
    let Some(run) = run else { return request };
    let (mut request, once) = (request.once(&run.name), &arguments.once);
    if let Some(dates) = find_dates(client, run, arguments).await {
        let date = |unix_ms| UNIX_EPOCH + Duration::from_millis(unix_ms);
        request = request.scheduled(date(dates.scheduled), date(dates.next_scheduled));
        request = request.next_due(date(dates.next_due));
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

/// The lock and the naming of a run that this machine's clock has named.
fn naming_of<'a>(
    run: Option<&'a Run>,
    arguments: &'a LockArguments,
) -> Option<(&'a LockName, &'a Naming)> {
    arguments.request.name.as_ref().zip(run?.naming.as_ref())
}

pub(super) async fn check_request(
    client: &Client,
    run: Option<&Run>,
    arguments: &LockArguments,
) -> Result<(), Failure> {
    match naming_of(run, arguments) {
        Some((lock, naming)) => naming::check_before_request(client, lock, naming).await,
        None => Ok(()),
    }
}

/// Checks a granted run, and tells the user of an earlier attempt, and of a start that does not fit the job's history.
/// Returns the variables that tell the command.
pub(super) async fn begin_attempt(
    client: &Client,
    held: &LockGuard,
    run: Option<&Run>,
    arguments: &LockArguments,
) -> Result<Vec<(&'static str, String)>, Failure> {
    let Some(attempt) = held.attempt() else {
        return Ok(Vec::new());
    };
    let (name, number, mut previous) = (&attempt.run, attempt.number, attempt.previous.clone());
    if let Some((lock, naming)) = naming_of(run, arguments) {
        let history = naming::check_under_lock(client, held, lock, naming).await?;
        if naming.may_follow_lost_attempt(&history) {
            previous.get_or_insert(RunState::Unfinished);
        }
        if let Some(warning) = run.and_then(|run| run.start.as_ref()?.find_warning(&history, now()))
        {
            say(format_args!(
                "warning: \"{lock}\": this is the run \"{name}\". {warning}"
            ));
        }
    }
    if let Some(previous) = &previous {
        let what = match previous {
            RunState::Failed => "The previous attempt has failed",
            _ if number == 1 => {
                "The cluster was restored from a backup, so an earlier attempt may have run"
            }
            _ => "The previous attempt did not finish",
        };
        say(format_args!(
            "\"{}\": this is attempt {number} of the run \"{name}\". {what}",
            held.name()
        ));
    }
    let previous = previous.as_ref().map(RunState::to_string);
    Ok(vec![
        ("PALISADE_RUN", name.to_string()),
        ("PALISADE_ATTEMPT", number.to_string()),
        ("PALISADE_PREVIOUS_ATTEMPT", previous.unwrap_or_default()),
    ])
}

/// Gives the lock back, so that the hold does not count as an attempt.
pub(super) async fn cancel(held: LockGuard) {
    if let Err(error) = held.cancel().await {
        say(format_args!(
            "this start may count as an unfinished attempt: {error}"
        ));
    }
}

fn why_no_twin(start: &ScheduledStart, history: Option<&HistoryResponse>) -> Option<String> {
    match history {
        Some(history) => start.why_no_twin(history, now()),
        None => Some("The cluster did not report who is executing this run".to_owned()),
    }
}

/// A person who pastes the line of a crontab into a terminal is no twin, whatever the time.
fn may_twin_be_silent(arguments: &LockArguments) -> bool {
    arguments.request.quiet && !std::io::stderr().is_terminal()
}

/// With `--try --quiet`: says that the lock is taken only if a scheduled run may be lost.
pub(super) async fn explain_taken(
    client: &Client,
    taken: Failure,
    run: Option<Run>,
    arguments: &LockArguments,
) -> Outcome {
    let Some(start) = run.and_then(|run| run.start) else {
        return Ok(taken.status());
    };
    match why_no_twin(&start, read_history(client, arguments).await.as_ref()) {
        Some(why) => Err(taken.add_sentence(&why)),
        None if may_twin_be_silent(arguments) => Ok(taken.status()),
        None => Err(taken),
    }
}

/// Tells the user that the run is done or has failed.
pub(super) async fn explain_run_over(
    client: &Client,
    problem: &Problem,
    run: Option<Run>,
    arguments: &LockArguments,
) -> Outcome {
    let (
        Some(lock),
        Some(Run {
            name: run,
            start,
            naming,
        }),
    ) = (&arguments.request.name, run)
    else {
        return Err(Failure::new(exit::UNAVAILABLE, problem));
    };
    let is_done = problem.code == ErrorCode::RunDone;
    if is_done && arguments.request.quiet && naming.is_none() {
        return Ok(ExitCode::SUCCESS);
    }
    let history = read_history(client, arguments).await;
    if let Some((naming, history)) = naming.as_ref().zip(history.as_ref()) {
        naming::accept(client, naming, history).await?;
    }
    if is_done && arguments.request.quiet && start.is_none() {
        return Ok(ExitCode::SUCCESS);
    }
    let doubt = start.and_then(|start| why_no_twin(&start, history.as_ref()));
    if is_done && doubt.is_none() && may_twin_be_silent(arguments) {
        return Ok(ExitCode::SUCCESS);
    }
    let mut holds = history.into_iter().flat_map(|history| history.holds);
    let last = holds.find(|hold| Some(hold.token) == problem.token);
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
        let doubt = doubt.map(|doubt| format!(". {doubt}")).unwrap_or_default();
        say(format_args!(
            "\"{lock}\": the run \"{run}\" has already succeeded{details}; nothing was run{doubt}"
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
    let message =
        format!("\"{lock}\": the run \"{run}\" is not retried, because {why}{details};{advice}");
    Err(Failure::new(exit::RUN_FAILED, message))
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
        "the command has exited, but its result {what}{then}: {error}. See `palisade history {}`",
        shell_operand(&name)
    ));
    (has_run && result == JobResult::Succeeded).then_some(status)
}
