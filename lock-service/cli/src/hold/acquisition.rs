//! Acquires the locks of `palisade lock` and `palisade acquire`, and explains why that takes long or has failed.

use std::process::ExitCode;
use std::time::Duration;

use itertools::Itertools;
use lock_api::{BlockReason, END_EARLIER, ErrorCode, Problem};
use lock_client::{Client, Error, LeaseId, LockGuard, LockName, LockRequest, LockValue, Owner};
use tokio::time::Instant;

use super::arguments::RequestArguments;
use crate::exit::{Failure, outside_limits};
use crate::process::signals::{self, Signals};
use crate::{duration, exit, output};

/// How long to wait until the cluster confirms that an abandoned request is cancelled.
pub(crate) const CANCEL_TIMEOUT: Duration = Duration::from_secs(2);
const DEFAULT_WAIT: Duration = Duration::from_secs(30);
/// How long to wait before asking again for a lock that is in use in another mode, or during an outage.
const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// The timeout for looking up who holds a lock. The result is only used in messages.
pub(crate) const HOLDER_TIMEOUT: Duration = Duration::from_secs(2);
/// How much of a holder's value a message shows.
const NOTE_CHARACTERS: usize = 200;

pub(crate) enum NotAcquired {
    /// The request has named a run, which has succeeded or failed.
    RunOver(Box<Problem>),
    /// `--try --quiet` has found the lock taken. The user has not been told.
    Taken(Failure),
    /// The user has been told why.
    Reported(ExitCode),
}

pub(crate) fn request(
    client: &Client,
    arguments: &RequestArguments,
    value: Option<LockValue>,
) -> LockRequest {
    let with_mode =
        |request: LockRequest| match (arguments.shared, arguments.permits, arguments.limit) {
            (true, ..) => request.shared(),
            (false, Some(permits), Some(limit)) => request.permits(permits, limit),
            _ => request,
        };
    let mut request = match &arguments.name {
        Some(name) => with_mode(client.lock(name.as_str())),
        None => client.lock_one_of(arguments.one_of().into_iter().map(LockName::as_str)),
    };
    for other in &arguments.others {
        request = with_mode(request.and(other.as_str()));
    }
    request = request.ttl(arguments.ttl).minimum_hold(arguments.at_least);
    if arguments.record {
        request = request.record();
    }
    if let Some(owner) = arguments.owner.clone().or_else(default_owner) {
        request = request.owner(owner);
    }
    match value {
        Some(value) => request.value(value),
        None => request,
    }
}

/// Acquires the lock. A signal ends the wait, and this process.
pub(crate) async fn acquire(
    client: &Client,
    request: LockRequest,
    arguments: &RequestArguments,
    signals: &mut Signals,
    has_terminal: bool,
) -> Result<LockGuard, NotAcquired> {
    if let Err(error) = arguments.check_one_of() {
        return Err(NotAcquired::Reported(Failure::usage(error).report()));
    }
    let name = quote_names(arguments);
    let wait = if arguments.try_once {
        Duration::ZERO
    } else {
        arguments.wait.unwrap_or(DEFAULT_WAIT)
    };
    // A wait that the user has asked for lasts, through outages and through signals that are meant to reload the app.
    let is_standby = arguments.wait.is_some();
    let lock = acquire_with_retries(request, wait, is_standby);
    let waiting = output::explain_wait(async {
        let why = match why_waiting(client, arguments).await {
            Some(why) => format!(": {why}"),
            None => String::new(),
        };
        let longest = duration::show(wait);
        format!("waiting for {name}, for at most {longest}{why}. Ctrl-C leaves the queue")
    });
    let interrupted = async {
        loop {
            let signal = signals.next().await;
            match signal {
                libc::SIGCHLD | libc::SIGWINCH => {}
                libc::SIGUSR1 | libc::SIGUSR2 if is_standby => {}
                libc::SIGHUP if is_standby && !has_terminal => {}
                signal => return signal,
            }
        }
    };
    let result = tokio::select! {
        result = lock => result,
        never = waiting, if !wait.is_zero() => match never {},
        signal = interrupted => {
            // The request was dropped and is being cancelled in the background.
            if !client.settle(CANCEL_TIMEOUT).await {
                exit::say(format_args!(
                    "the cluster did not confirm that this request left the queue of {name}; the request expires \
                     within {}",
                    duration::show(wait + arguments.ttl)
                ));
            }
            return Err(NotAcquired::Reported(signals::die_of(signal)));
        }
    };
    let error = match result {
        Ok(held) => return Ok(held),
        Err(Error::Refused { problem })
            if matches!(problem.code, ErrorCode::RunDone | ErrorCode::RunFailed) =>
        {
            client.settle(CANCEL_TIMEOUT).await;
            return Err(NotAcquired::RunOver(problem));
        }
        Err(error) => error,
    };
    client.settle(CANCEL_TIMEOUT).await;
    let status = match exit::status_of(&error) {
        exit::NOT_ACQUIRED => arguments.conflict_exit_code,
        status => status,
    };
    if arguments.quiet && wait.is_zero() && is_held_by_others(&error) {
        let message = describe_error(&error, arguments, wait, "");
        return Err(NotAcquired::Taken(Failure::new(status, message)));
    }
    let message = match error.code() {
        Some(ErrorCode::ModeMismatch) => describe_mismatch(client, arguments, &error).await,
        _ => describe_error(&error, arguments, wait, &holders_note(client, &error).await),
    };
    Err(NotAcquired::Reported(
        Failure::new(status, message).report(),
    ))
}

/// Acquires the lock, and retries after a mode mismatch until `wait` is over. The cluster does not queue a request
/// while other clients use the lock in another mode or with another limit, as during a rolling deployment. Retrying
/// instead of queueing is not unfair: clients with the new limit can only begin when the last holder with the old limit
/// has gone, and then they share the permits.
async fn acquire_with_retries(
    request: LockRequest,
    wait: Duration,
    through_outages: bool,
) -> Result<LockGuard, Error> {
    // This loop tells the user of an outage, and waits through it only on request.
    let request = request.give_up_in_outages();
    let end = Instant::now() + wait;
    let mut has_told = false;
    loop {
        let left = end.saturating_duration_since(Instant::now());
        let error = match request.clone().wait(left).acquire().await {
            Err(error) if Instant::now() + RETRY_PAUSE < end => error,
            result => return result,
        };
        if through_outages && error.is_outage() {
            if !std::mem::replace(&mut has_told, true) {
                exit::say(format_args!("{error}. Retrying until the wait times out"));
            }
        } else if error.code() != Some(&ErrorCode::ModeMismatch) {
            return Err(error);
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

fn quote_names(arguments: &RequestArguments) -> String {
    if let [first, .., last] = arguments.one_of().as_slice() {
        let between = if arguments.one_of().len() > 2 {
            "..., "
        } else {
            ""
        };
        return format!("one of \"{first}\", {between}\"{last}\"");
    }
    arguments
        .names()
        .map(|name| format!("\"{name}\""))
        .join(", ")
}

/// Whether the error means that somebody else holds the lock. During the wait after a restore, nobody holds it.
fn is_held_by_others(error: &Error) -> bool {
    error.code() == Some(&ErrorCode::LockHeld) && exit::status_of(error) == exit::NOT_ACQUIRED
}

async fn why_waiting(client: &Client, arguments: &RequestArguments) -> Option<String> {
    if arguments.one_of().len() > 1 {
        return None;
    }
    let lookup = async {
        for name in arguments.names() {
            let view = client.lock_view(name).await.ok()?.lock;
            if let Some(holder) = view.holders.first() {
                return Some(held_by(holder.owner.as_ref(), &holder.lease_id));
            }
            if let Some(obstacle) = view.first_waits_for {
                let delay = describe_delay(Some(&obstacle.reason), obstacle.remaining_ms);
                return Some(delay.unwrap_or(obstacle.detail));
            }
        }
        None
    };
    tokio::time::timeout(HOLDER_TIMEOUT, lookup).await.ok()?
}

fn held_by(owner: Option<&Owner>, lease: &LeaseId) -> String {
    match owner {
        Some(owner) => format!("held by {owner} (lease {lease})"),
        None => format!("held by lease {lease}"),
    }
}

/// What the holder who is in the way has published, such as its reason; empty if that is not known.
async fn holders_note(client: &Client, error: &Error) -> String {
    let lookup = async {
        let Error::Refused { problem } = error else {
            return None;
        };
        let lease = problem.holder_lease_id?;
        let holders = client
            .lock_view(problem.lock.as_ref()?)
            .await
            .ok()?
            .lock
            .holders;
        let value = holders.into_iter().find(|it| it.lease_id == lease)?.value?;
        let text: String = value.as_str().chars().take(NOTE_CHARACTERS).collect();
        Some(format!(", with the value {text:?}"))
    };
    let note = tokio::time::timeout(HOLDER_TIMEOUT, lookup).await;
    note.ok().flatten().unwrap_or_default()
}

fn describe_error(
    error: &Error,
    arguments: &RequestArguments,
    wait: Duration,
    note: &str,
) -> String {
    let name = quote_names(arguments);
    match error {
        Error::Refused { problem }
            if exit::status_of(error) == exit::NOT_ACQUIRED
                || problem.code == ErrorCode::WaitTimeout =>
        {
            if problem.code == ErrorCode::LeaseEnded {
                return format!("the wait for {name} has ended: {problem}");
            }
            let named = |lease| held_by(problem.holder_owner.as_ref(), lease);
            let reason = problem.holder_lease_id.as_ref().map(named);
            let delay = || describe_delay(problem.reason.as_ref(), problem.retry_after_ms);
            let reason = reason.or_else(delay);
            // After the first semicolon, the detail has advice for users of the HTTP API. Leave that out.
            let detail = || problem.detail.split(';').take(1).collect();
            let reason = reason.unwrap_or_else(detail) + note;
            if let (count @ 2.., Some(lock)) = (arguments.one_of().len(), &problem.lock) {
                let when = if wait.is_zero() {
                    "is free".to_owned()
                } else {
                    format!("was free within {}", duration::show(wait))
                };
                format!(
                    "none of the {count} locks {when}. \"{lock}\": {reason}. Try later, or wait longer."
                )
            } else if wait.is_zero() {
                format!("{name} is not free: {reason}. Try later, or --wait.")
            } else {
                format!(
                    "{name} was not free within {}: {reason}. Try later, or wait longer.",
                    duration::show(wait)
                )
            }
        }
        error if error.is_rejected_certificate() => format!("{error}. Check --ca."),
        Error::Unavailable { .. } => format!("{error}. Check --endpoints and `palisade status`."),
        Error::Unknown { .. } => format!(
            "{error}. If {name} was granted, it becomes free within {}.",
            duration::show(wait + arguments.ttl)
        ),
        Error::Refused { problem } => {
            let outside = |flag, value| outside_limits(problem, flag, value);
            match problem.field.as_deref() {
                Some("next_due_unix_ms" | "scheduled_unix_ms" | "next_scheduled_unix_ms") => {
                    format!("{error}. Check this machine's clock, and --overdue-after.")
                }
                Some("ttl_ms") => outside("--ttl", arguments.ttl),
                Some("one_of") => problem.detail.replacen("`one_of`", "--one-of", 1),
                Some("minimum_hold_ms") => outside("--at-least", arguments.at_least),
                _ => error.to_string(),
            }
        }
        _ => error.to_string(),
    }
}

/// Explains a mode mismatch: with which limit the lock is in use, and which limit this command asks for.
async fn describe_mismatch(client: &Client, arguments: &RequestArguments, error: &Error) -> String {
    let lookup = async {
        for name in arguments.names() {
            let view = client.lock_view(name).await.ok()?.lock;
            if view.limit != arguments.limit && !view.holders.is_empty() {
                return Some((name, view.limit));
            }
        }
        None
    };
    let in_words = |limit: Option<u32>| match limit {
        Some(limit) => format!("with --limit {limit}"),
        None => "without --permits".to_owned(),
    };
    match tokio::time::timeout(HOLDER_TIMEOUT, lookup).await {
        Ok(Some((name, limit))) => format!(
            "\"{name}\" is in use {}, and this command asks for it {}. Use the same limit as the others, until nobody \
             holds the lock or waits for it",
            in_words(limit),
            in_words(arguments.limit)
        ),
        _ => format!(
            "{} is in use in another mode: {error}",
            quote_names(arguments)
        ),
    }
}

/// Explains why, and for how long, nobody can acquire a lock that has no holder.
fn describe_delay(reason: Option<&BlockReason>, remaining_ms: Option<u64>) -> Option<String> {
    let left = output::time(remaining_ms?);
    Some(match reason? {
        BlockReason::Restored => format!(
            "the cluster was restored from a backup and grants no lock for another {left}. {END_EARLIER}"
        ),
        BlockReason::MinimumHold => {
            format!("its last holder keeps it for another {left} (--at-least)")
        }
        BlockReason::Delayed => {
            format!("its last holder lost it, and its lock delay lasts another {left}")
        }
        BlockReason::HeldBack => {
            format!("an administrator released it, and it stays blocked for another {left}")
        }
        _ => return None,
    })
}

/// Returns `user@host:pid`, if that is a valid owner.
fn default_owner() -> Option<Owner> {
    // cron sets only LOGNAME.
    let user = std::env::var("USER")
        .or_else(|_| std::env::var("LOGNAME"))
        .map(|user| user + "@")
        .unwrap_or_default();
    let host = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    Owner::new(format!("{user}{}:{}", host.trim(), std::process::id())).ok()
}
