//! `palisade acquire`, `renew` and `release`: a hold that outlasts the process. The secret of its lease carries it from
//! one command to the next.

use std::io::{ErrorKind, IsTerminal};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context;
use clap::{Args, ValueEnum};
use itertools::Itertools;
use lock_api::{EndReason, ErrorCode, FinishRequest, LeaseId, RenewResponse};
use lock_client::{Client, Error, JobResult, LeaseSecret, LockGuard, LockValue};
use serde_json::json;
use user_input::{NewMode, Replacement, decode_text, follow_links, read_file, unquote};

use super::acquisition::{self, CANCEL_TIMEOUT, HOLDER_TIMEOUT, NotAcquired};
use super::arguments::RequestArguments;
use crate::exit::{self, Failure, Outcome, say};
use crate::output::Output;
use crate::process::signals::{self, END, Signals};
use crate::{duration, private_file};

const VARIABLE: &str = "PALISADE_HOLD";

/// Acquire a lock and leave it held, for the later steps of a pipeline or for manual work
///
/// Prints the handle, a secret that `renew` and `release` need. The lock expires after --ttl, unless you renew it.
/// NOTHING STOPS YOUR WORK THEN: it can overlap with the next holder. If the work is one command, use `palisade lock`.
#[derive(Debug, Args)]
#[command(after_help = "\
Example: palisade acquire deploy/prod --ttl 30m --reason 'release 7' --file deploy.hold

Exit status: 0 acquired, 2 invalid usage, 69 cluster unreachable, 75 lock not acquired in time.")]
#[command(mut_arg("ttl", |ttl| ttl.default_value("15m").long_help(None).help("How long the lock stays held, from now and from each `palisade renew`")))]
pub(crate) struct AcquireArguments {
    #[command(flatten)]
    pub(crate) request: RequestArguments,

    /// Why you hold the lock. Others see it as the lock's value, and with --record in the history
    #[arg(long, value_name = "TEXT")]
    pub(crate) reason: Option<LockValue>,

    #[command(flatten)]
    pub(crate) hold: HoldArguments,
}

#[derive(Debug, Args)]
#[command(about = None, long_about = None)]
pub(crate) struct HoldArguments {
    /// File that stores the lock's secret handle, which only you can read [default: the variable PALISADE_HOLD]
    #[arg(long, env = "PALISADE_HOLD_FILE", value_name = "FILE")]
    pub(crate) file: Option<PathBuf>,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
pub(crate) enum ResultWord {
    #[value(aliases = ["success", "successful", "passed", "SucceededWithIssues"])]
    Succeeded,
    #[value(aliases = ["failure", "unstable", "timed_out", "timedout"])]
    Failed,
    /// No result is recorded
    #[value(aliases = ["canceled", "aborted", "skipped", "not_built"])]
    Cancelled,
}

pub(crate) async fn acquire(
    client: &Client,
    arguments: &AcquireArguments,
    output: Output,
) -> Outcome {
    if arguments.request.conflict_exit_code == 0 {
        return Err(Failure::usage(
            "--conflict-exit-code cannot be 0, because the next steps would run without the lock",
        ));
    }
    let file = match &arguments.hold.file {
        Some(path) => {
            let target = follow_links(path).map_err(Failure::cannot_write(path))?;
            Some(HoldFile::prepare(client, target).await?)
        }
        None => {
            private_file::protect_stdout().map_err(Failure::cannot("write to standard output"))?;
            None
        }
    };
    let request = acquisition::request(client, &arguments.request, arguments.reason.clone())
        .stop_time(Duration::ZERO);
    let mut signals = Signals::catch(&END)?;
    // Nothing is reloaded here, so SIGHUP ends the wait as on a terminal.
    let held =
        match acquisition::acquire(client, request, &arguments.request, &mut signals, true).await {
            Ok(held) => held,
            Err(NotAcquired::Reported(status)) => return Ok(status),
            Err(NotAcquired::Taken(taken)) => return Ok(taken.status()),
            Err(NotAcquired::RunOver(problem)) => return Err(Error::Refused { problem }.into()),
        };
    if let Some(reason) = arguments
        .reason
        .as_ref()
        .filter(|_| arguments.request.record)
    {
        let signal = tokio::select! {
            () = record_reason(&held, reason) => None,
            signal = signals.next() => Some(signal),
        };
        let lost = held
            .check()
            .err()
            .map(|loss| Err(Error::LostBeforeUse(loss)));
        if let Some(end) = signal.map(Ok).or(lost) {
            drop(held);
            client.settle(CANCEL_TIMEOUT).await;
            return Ok(signals::die_of(end?));
        }
    }
    let (locks, ttl) = (held.holds().to_vec(), held.ttl());
    let secret = LockGuard::into_secret(held);
    let mut result = json!({"locks": locks, "token": locks.first().map(|it| it.token), "ttl_ms": ttl.as_millis()});
    let handed_over = match file {
        Some(file) => file
            .store(&secret)
            .and_then(|()| output.write_line(&result, |_| String::new())),
        None => {
            result["hold"] = json!(secret);
            output.write_line(&result, |_| format!("{}\n", secret.reveal()))
        }
    };
    if !matches!(handed_over, Ok(true)) {
        // Nobody else could release the lock.
        client.revoke_lease(&secret).await?;
        handed_over?;
        return Err(Failure::usage(
            "standard output is closed, so the lock was released",
        ));
    }
    if !arguments.request.quiet {
        let locks = locks
            .iter()
            .map(|it| format!("\"{}\" (fencing token {})", it.lock, it.token))
            .join(", ");
        let is_lost_to_terminal = arguments.hold.file.is_none() && std::io::stdout().is_terminal();
        let advice = if is_lost_to_terminal {
            ". To renew or release it, export the line above as PALISADE_HOLD"
        } else {
            ""
        };
        say(format_args!(
            "holding {locks} for {}{advice}",
            duration::show(ttl)
        ));
    }
    Ok(std::process::ExitCode::SUCCESS)
}

async fn record_reason(held: &LockGuard, reason: &LockValue) {
    let noted = tokio::time::timeout(HOLDER_TIMEOUT, held.note(reason.as_str())).await;
    if !matches!(noted, Ok(Ok(_))) {
        say("warning: the history may lack the reason, because the cluster is slow");
    }
}

/// The file that will get the handle. It may only replace an empty file, or a hold that was over before the wait began.
struct HoldFile {
    path: PathBuf,
    ended: Option<LeaseId>,
}

impl HoldFile {
    async fn prepare(client: &Client, path: PathBuf) -> Result<Self, Failure> {
        let ended = lease_in(&path)?;
        if let Some(lease) = ended {
            match client.lease(lease).await {
                Err(error) if error.code() == Some(&ErrorCode::LeaseNotFound) => {}
                found => {
                    let locks = found?.lease.holds.into_iter().map(|it| it.lock).join(", ");
                    let path = path.display();
                    let message = format!(
                        "{path} already contains a handle for {locks}. Release it first, or use another file"
                    );
                    return Err(Failure::new(exit::NOT_ACQUIRED, message));
                }
            }
        }
        // Fail before the wait if the file cannot be written.
        Replacement::write(&path, NewMode::Exactly(private_file::MODE), "")
            .map_err(Failure::cannot_write(&path))?;
        Ok(Self { path, ended })
    }

    fn store(self, secret: &LeaseSecret) -> Result<(), Failure> {
        let path = &self.path;
        // The other run would go on to renew and release our lock.
        if lease_in(path)?.is_some_and(|lease| Some(lease) != self.ended) {
            let message = format!(
                "another run has written its handle to {} meanwhile, so the lock was released. Give each run its own file",
                path.display()
            );
            return Err(Failure::new(exit::NOT_ACQUIRED, message));
        }
        private_file::replacement(path, &secret.reveal())
            .and_then(Replacement::finish)
            .map_err(Failure::cannot_write(path))
    }
}

/// Returns the lease whose handle is in the file, or `None` if the file is missing or empty.
fn lease_in(path: &Path) -> Result<Option<LeaseId>, Failure> {
    match std::fs::metadata(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Ok(found) if found.is_file() && found.len() == 0 => Ok(None),
        _ => Ok(Some(read_secret(path).map_err(Failure::usage)?.id())),
    }
}

fn parse_secret(text: &str) -> anyhow::Result<LeaseSecret> {
    unquote(text)
        .parse()
        .ok()
        .context("this is not a handle from `palisade acquire`")
}

fn read_secret(path: &Path) -> anyhow::Result<LeaseSecret> {
    let read = || parse_secret(&decode_text(&read_file(path)?)?);
    read().with_context(|| format!("cannot use {}", path.display()))
}

fn find_secret(hold: &HoldArguments) -> Result<LeaseSecret, Failure> {
    let found = match (&hold.file, std::env::var(VARIABLE)) {
        (Some(path), _) => read_secret(path),
        (None, Ok(text)) => parse_secret(&text).context(VARIABLE),
        (None, Err(_)) => Err(anyhow::anyhow!(
            "specify the secret from `palisade acquire`, with --file or {VARIABLE}. To release another client's \
             lock, use `palisade force-release`"
        )),
    };
    found.map_err(Failure::usage)
}

/// Explains that a hold has ended. Other errors stay as they are.
fn lost_if_ended(error: Error) -> Failure {
    match &error {
        Error::Refused { problem } if has_ended(&error) => {
            let why: String = problem.detail.split(';').take(1).collect();
            Failure::new(
                exit::LOST,
                format_args!("LOCK LOST: {why}. Another client may have held the lock since"),
            )
        }
        _ => error.into(),
    }
}

fn has_ended(error: &Error) -> bool {
    matches!(
        error.code(),
        Some(ErrorCode::LeaseEnded | ErrorCode::LeaseNotFound)
    )
}

pub(crate) async fn renew(client: &Client, hold: &HoldArguments, output: Output) -> Outcome {
    let renewed = client
        .renew(&find_secret(hold)?)
        .await
        .map_err(lost_if_ended)?;
    output.show(&renewed.response, |it| {
        it.renewal
            .holds
            .iter()
            .map(|hold| format!("{}\n", hold.token))
            .join("")
    })
}

pub(crate) async fn release(
    client: &Client,
    hold: &HoldArguments,
    result: Option<ResultWord>,
    output: Output,
) -> Outcome {
    let secret = find_secret(hold)?;
    let result = match result {
        Some(ResultWord::Succeeded) => Some(JobResult::Succeeded),
        Some(ResultWord::Failed) => Some(JobResult::Failed),
        Some(ResultWord::Cancelled) | None => None,
    };
    // The answer to a repeated release cannot tell whether the lock was held to the end, but a renewal can.
    let was_held = match client.renew(&secret).await {
        Ok(renewed) => end_hold(client, secret, &renewed.response, result)
            .await
            .map(|()| true),
        Err(Error::Refused { problem })
            if matches!(
                problem.lease_end,
                Some(EndReason::LeaseRevoked | EndReason::LeaseUnused)
            ) =>
        {
            if result.is_some() {
                say(
                    "the lock was already released, so this result is not recorded. See `palisade history`",
                );
            }
            Ok(false)
        }
        Err(error) => Err(error),
    };
    if let Some(path) = &hold.file
        && was_held.as_ref().err().is_none_or(has_ended)
        && let Err(error) = follow_links(path).and_then(std::fs::remove_file)
    {
        say(format_args!("cannot remove {}: {error}", path.display()));
    }
    let was_held = was_held.map_err(lost_if_ended)?;
    output.show(&json!({"was_held": was_held}), |_| String::new())
}

async fn end_hold(
    client: &Client,
    lease: LeaseSecret,
    renewed: &RenewResponse,
    result: Option<JobResult>,
) -> Result<(), Error> {
    let (Some(result), Some(hold)) = (result, renewed.renewal.holds.first()) else {
        return client.revoke_lease(&lease).await.map(drop);
    };
    let request = FinishRequest {
        lock: hold.lock.clone(),
        lease,
        token: hold.token,
        result,
        message: None,
    };
    match client.finish(&request).await {
        Err(error) if error.code() == Some(&ErrorCode::HoldNotFound) => {
            say(
                "warning: the result is not recorded, because the history does not have this hold. Use `acquire --record`",
            );
            client.revoke_lease(&request.lease).await.map(drop)
        }
        finished => finished.map(drop),
    }
}
