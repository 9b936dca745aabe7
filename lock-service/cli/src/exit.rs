//! Exit statuses and error messages. Scripts depend on the exit statuses, so these never change.

use std::fmt::Display;
use std::io::Write;
use std::os::fd::AsFd;
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use itertools::Itertools;
use lock_api::{BlockReason, ErrorCode, Problem};
use lock_client::Error;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use user_input::printable;

use crate::duration;
use crate::log;
use crate::text::time;

/// The arguments are wrong, or the cluster rejected the request as invalid.
pub(crate) const USAGE: u8 = 2;
/// The cluster could not serve the request in time (EX_UNAVAILABLE).
pub(crate) const UNAVAILABLE: u8 = 69;
/// The lock was lost while the command ran (EX_SOFTWARE).
pub(crate) const LOST: u8 = 70;
/// The lock was not acquired in time (EX_TEMPFAIL).
pub(crate) const NOT_ACQUIRED: u8 = 75;
/// The run has failed, and this request allows no further attempt.
pub(crate) const RUN_FAILED: u8 = 76;
pub(crate) const CANNOT_EXECUTE: u8 = 126;
pub(crate) const NOT_FOUND: u8 = 127;

pub(crate) type Outcome = Result<ExitCode, Failure>;

/// Why a command failed: its exit status and the message for the user.
#[derive(Debug)]
pub(crate) struct Failure {
    status: u8,
    message: String,
}

impl Failure {
    /// If `message` is an `anyhow::Error`, the user sees all its causes.
    pub(crate) fn new(status: u8, message: impl Display) -> Self {
        let message = format!("{message:#}");
        Self { status, message }
    }

    /// Returns a function for `map_err` that reports "cannot `what`: error", with the status [`UNAVAILABLE`].
    pub(crate) fn cannot<E: Display>(what: impl Display) -> impl FnOnce(E) -> Self {
        move |error| Self::new(UNAVAILABLE, format_args!("cannot {what}: {error:#}"))
    }

    /// Returns a function for `map_err` that reports, as a usage error, that the user's file cannot be written.
    pub(crate) fn cannot_write(path: &Path) -> impl FnOnce(std::io::Error) -> Self {
        move |error| Self::usage(format_args!("cannot write {}: {error}", path.display()))
    }

    pub(crate) fn usage(message: impl Display) -> Self {
        Self::new(USAGE, message)
    }

    pub(crate) fn with_advice(error: &Error, advice: &str) -> Self {
        let sentence = error.to_string();
        let text = sentence.trim_end_matches('.');
        Self::new(status_of(error), format_args!("{text}.{advice}"))
    }

    pub(crate) fn add_sentence(self, sentence: &str) -> Self {
        Self::new(self.status, format_args!("{} {sentence}", self.message))
    }

    pub(crate) fn status(&self) -> ExitCode {
        ExitCode::from(self.status)
    }

    pub(crate) fn report(self) -> ExitCode {
        say(self.message);
        ExitCode::from(self.status)
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        let advice = match &error {
            error if error.is_rejected_certificate() => " Check --ca.",
            Error::Unavailable { .. } => " Check --endpoints, and `palisade status`.",
            Error::Unknown { .. } => " It may have taken effect: check before you retry.",
            Error::Refused { problem } => match problem.code {
                _ if problem.is_expired_token() => " Get a new token.",
                ErrorCode::Unauthenticated => {
                    " Run `palisade login`, or set an access token with --token-file or PALISADE_TOKEN."
                }
                ErrorCode::Forbidden => " Use an access token whose role and prefixes allow this.",
                ErrorCode::NotFound => " Is the cluster older than this command?",
                ErrorCode::ChangeInterrupted => " Run `palisade members finish-change`.",
                ErrorCode::MemberNotFound | ErrorCode::MembershipChanged => {
                    " Check `palisade status`, then try again."
                }
                _ => "",
            },
            _ => "",
        };
        Self::with_advice(&error, advice)
    }
}

/// Explains that the cluster refused the value of an option because it is outside the cluster's limits. The message
/// names the option, the allowed values, and the setting that changes the limit, if the node has named it.
pub(crate) fn outside_limits(problem: &Problem, flag: &str, given: Duration) -> String {
    let detail = problem
        .detail
        .split_once("`: ")
        .map_or(problem.detail.as_str(), |(_, detail)| detail);
    let given = duration::show(given);
    let (detail, change) = match detail.split_once(" (the setting `") {
        Some((detail, rest)) => (
            detail,
            format!(" {}={given}", rest.trim_end_matches(['`', ')', '.'])),
        ),
        None => (detail, String::new()),
    };
    // The API gives durations in milliseconds. Show them with units.
    let detail = detail
        .split(' ')
        .map(|word| match word.parse() {
            Ok(ms) => time(ms),
            Err(_) => word.to_owned(),
        })
        .join(" ")
        .replace(" ms", "");
    format!(
        "{flag} {given} is outside the limits of this cluster: {}. An administrator can change them with \
         `palisade settings{change}`",
        detail.trim_end_matches('.')
    )
}

/// Prints a line to standard error.
pub(crate) fn say(message: impl Display) {
    let line = printable(&format!("palisade: {message}\n")).into_owned();
    if !log::queue(line.as_bytes()) {
        write_to_stderr(&line);
    }
}

/// How long to wait for a slow or stopped reader of standard error.
const STDERR_TIMEOUT: Duration = Duration::from_millis(100);

/// Writes to standard error. Drops the text if the reader is gone or has stopped, or if the disk is full: there is
/// nowhere else to report the problem, and the program must continue.
pub(crate) fn write_to_stderr(text: &str) {
    let stderr = std::io::stderr();
    let timeout = PollTimeout::try_from(STDERR_TIMEOUT).unwrap_or(PollTimeout::ZERO);
    let mut ready = [PollFd::new(stderr.as_fd(), PollFlags::POLLOUT)];
    if poll(&mut ready, timeout).is_ok_and(|count| count > 0) {
        let _ = stderr.lock().write_all(text.as_bytes());
    }
}

/// Returns the exit status that shells report for a process that this signal has ended.
pub(crate) fn status_by_signal(signal: i32) -> u8 {
    u8::try_from(128 + signal).unwrap_or(u8::MAX)
}

pub(crate) fn status_of(error: &Error) -> u8 {
    match error {
        Error::InvalidEndpoint { .. }
        | Error::NoEndpoints
        | Error::InvalidText(_)
        | Error::TtlTooShort { .. } => USAGE,
        // After a restore, the cluster grants no locks for a while, although nobody holds them.
        Error::Refused { problem } if problem.reason == Some(BlockReason::Restored) => UNAVAILABLE,
        Error::Refused { problem } => match problem.code {
            ErrorCode::InvalidRequest
            | ErrorCode::TooLarge
            | ErrorCode::Unauthenticated
            | ErrorCode::HoldNotFound
            | ErrorCode::Forbidden => USAGE,
            ErrorCode::RunFailed => RUN_FAILED,
            ErrorCode::NotFound
            | ErrorCode::MethodNotAllowed
            | ErrorCode::UnsupportedMediaType
            | ErrorCode::Internal
            | ErrorCode::QuotaExceeded
            | ErrorCode::LimitReached
            | ErrorCode::HeldBack
            | ErrorCode::DiskFull
            | ErrorCode::Other(_) => UNAVAILABLE,
            _ => NOT_ACQUIRED,
        },
        Error::LostBeforeUse(_) | Error::Lost(_) => NOT_ACQUIRED,
        _ => UNAVAILABLE,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn status_of_unknown_error_codes_is_unavailable() {
        let problem = Box::new(Problem::new(ErrorCode::Other("new".into()), ""));
        assert_eq!(status_of(&Error::Refused { problem }), UNAVAILABLE);
    }
}
