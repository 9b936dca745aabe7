//! What the commands that read the record share: their options, and the notes on what the record lacks.

use clap::Args;
use lock_api::{Coverage, ErrorCode, GapReason, Stall, StallKind};
use lock_client::Error;

use super::moment;
use crate::exit::Failure;
use crate::output::time;

const MINUTE_MS: u64 = 60_000;

pub(crate) const TIMES_HELP: &str = "\
TIME is how long ago (90m, 2d), or a time in this machine's zone (03:12, 'yesterday 03:12', '2027-01-09 03:12'), or \
one with an offset (2027-01-09T03:12:00Z).";

#[derive(Debug, Args)]
pub(crate) struct Range {
    /// Start of the range of time [default: an hour before its end]
    #[arg(long, value_name = "TIME", value_parser = moment::parse)]
    since: Option<u64>,

    /// End of the range of time [default: now]
    #[arg(long, value_name = "TIME", value_parser = moment::parse)]
    until: Option<u64>,

    /// Only this minute, or this second if TIME has seconds
    #[arg(long, value_name = "TIME", value_parser = moment::parse, conflicts_with_all = ["since", "until"])]
    at: Option<u64>,
}

impl Range {
    /// The start and the end, in milliseconds since 1970.
    pub(crate) fn bounds(&self) -> Result<(Option<u64>, Option<u64>), Failure> {
        match (self.at, self.since, self.until) {
            (Some(at), ..) => {
                let length = if at.is_multiple_of(MINUTE_MS) {
                    MINUTE_MS
                } else {
                    1_000
                };
                Ok((Some(at), Some(at + length - 1)))
            }
            (None, Some(since), Some(until)) if since > until => Err(Failure::usage(format_args!(
                "--since is {}, which is after --until, {}",
                moment::show(since),
                moment::show(until)
            ))),
            (None, since, until) => Ok((since, until)),
        }
    }
}

/// Explains the error of a node that does not know the route.
pub(crate) fn explain(error: Error) -> Failure {
    match error.code() {
        Some(ErrorCode::NotFound) => Failure::with_advice(
            &error,
            " This command needs nodes of version 0.9.0 or later.",
        ),
        _ => error.into(),
    }
}

/// One line: the range of time, and whose record was read.
pub(crate) fn heading(coverage: &Coverage) -> String {
    format!(
        "{} to {} (UTC{}), from the record of {}\n",
        moment::show(coverage.since_unix_ms),
        moment::show(coverage.until_unix_ms),
        moment::offset(coverage.until_unix_ms),
        coverage.node
    )
}

/// A line for each gap, and one for the members that did not respond.
pub(crate) fn caveats(coverage: &Coverage) -> String {
    let mut text = String::new();
    for gap in &coverage.gaps {
        let (began, ended) = (
            moment::show(gap.began_unix_ms),
            moment::show(gap.ended_unix_ms),
        );
        let evicted =
            |what| format!("until {ended}, {what} may be missing: the record is at its size limit");
        let line = match &gap.reason {
            GapReason::NotBegun => format!("nothing was recorded before {ended}"),
            GapReason::Snapshot => {
                format!("{began} to {ended} is missing: the node caught up from a snapshot")
            }
            GapReason::Disk => format!(
                "{began} to {ended} is missing: the node's disk was full, too slow or failing"
            ),
            GapReason::EvictedBusy => evicted("holds and waits of busy locks"),
            GapReason::EvictedQuiet => evicted("holds that were released, and waits,"),
            GapReason::EvictedLosses => evicted("losses"),
            other => format!("{began} to {ended} is missing: {other}"),
        };
        text += &format!("gap: {line}\n");
    }
    text + &unreachable(&coverage.unreachable, "stalls")
}

/// `what` is missing of the members that did not respond.
pub(crate) fn unreachable(members: &[String], what: &str) -> String {
    match members {
        [] => String::new(),
        members => format!(
            "the {what} of {} are missing: unreachable, or older than 0.9.0\n",
            members.join(", ")
        ),
    }
}

pub(crate) fn describe_stall(stall: &Stall) -> String {
    let what = match &stall.kind {
        StallKind::Paused => "was paused",
        StallKind::NoCommits => "saw no commit",
        StallKind::Down => "was down",
        other => other.as_str(),
    };
    let length = time(stall.ended_unix_ms.saturating_sub(stall.began_unix_ms));
    format!("node {} {what} for {length}", stall.node)
}
