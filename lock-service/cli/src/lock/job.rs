//! `--once`, `--once-per` and `--record`: names the run, says why it is over, and reports the command's result.

use std::process::ExitCode;
use std::time::{Duration, UNIX_EPOCH};

use lock_api::{ErrorCode, Problem};
use lock_client::{Client, Error, JobResult, LockGuard, LockRequest, RunName, RunState};

use crate::acquisition::{CANCEL_TIMEOUT, HOLDER_TIMEOUT};
use crate::arguments::{LockArguments, OnceArguments};
use crate::exit::{self, Failure, Outcome, say};
use crate::period::Period;
use crate::text::{date, unix_time};

/// The longest wait that a cluster allows by default.
const LONGEST_DEFAULT_WAIT: Duration = Duration::from_secs(24 * 60 * 60);

/// Returns the name of the run, if there is one. Sets the options that it implies.
pub(super) fn choose_run(arguments: &mut LockArguments) -> Option<RunName> {
    let OnceArguments {
        once,
        once_per,
        time_zone,
        ..
    } = &arguments.once;
    let now = (UNIX_EPOCH + unix_time()).into();
    if time_zone.is_none() && once_per.is_some_and(|period| period.is_moved_by_summer_time(now)) {
        say(
            "warning: periods are counted in UTC, and summer time moves this time of day into another one. If the job \
             starts by local time, it can be skipped when the clocks change. Give --time-zone on all machines",
        );
    }
    let is_period = |run: &&RunName| {
        run.as_str().ends_with(['m', 'h', 'd']) && Period::parse(run.as_str()).is_ok()
    };
    if let Some(run) = once.as_ref().filter(is_period) {
        say(format_args!(
            "warning: --once {run} names one run, which never comes again. For a period, use --once-per {run}"
        ));
    }
    let of_period = || RunName::new((*once_per)?.run_at(now, *time_zone)).ok();
    let run = once.clone().or_else(of_period)?;
    let request = &mut arguments.request;
    request.record = true;
    if !request.try_once {
        // Only a machine that still waits can take over.
        let period = once_per.map_or(Duration::MAX, Period::length);
        request.wait.get_or_insert(period.min(LONGEST_DEFAULT_WAIT));
    }
    Some(run)
}

pub(super) fn ask_once(
    mut request: LockRequest,
    run: Option<&RunName>,
    once: &OnceArguments,
) -> LockRequest {
    if let Some(run) = run {
        request = request.once(run);
    }
    if let Some(attempts) = once.max_attempts {
        request = request.max_attempts(attempts);
    }
    if once.retry_failed {
        request.retry_failed()
    } else {
        request
    }
}

/// Tells the user why the command is not run.
pub(super) async fn explain(
    client: &Client,
    problem: &Problem,
    run: Option<RunName>,
    arguments: &LockArguments,
) -> Outcome {
    let is_done = problem.code == ErrorCode::RunDone;
    if is_done && arguments.request.quiet {
        return Ok(ExitCode::SUCCESS);
    }
    let (Some(lock), Some(run)) = (&arguments.request.name, run) else {
        return Err(Failure::new(exit::UNAVAILABLE, problem));
    };
    // The details only help people, so the cluster need not answer.
    let history = tokio::time::timeout(HOLDER_TIMEOUT, client.history(lock, Some(&run))).await;
    let mut holds = history
        .into_iter()
        .flatten()
        .flat_map(|history| history.holds);
    let last = holds.find(|hold| Some(hold.token) == problem.token);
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

/// Records the result, and releases the lock. If a run's success may be unrecorded, returns the exit status for that.
pub(super) async fn report(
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
