//! `palisade watch`: prints the events of locks, one per line, until it is interrupted.

use std::pin::pin;
use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use futures::StreamExt;
use lock_api::{DatedEvent, EndReason, ErrorCode, RecordQuery};
use lock_client::{Client, Error, LockName, WatchRequest};

use super::holds::read_pages;
use super::moment;
use super::past::{self, TIMES_HELP};
use super::past_events::events_of;
use crate::exit::{self, Failure, Outcome};
use crate::output::Output;
use crate::text::date;

/// The pause between attempts to start the stream.
const PAUSE: Duration = Duration::from_secs(1);
/// The record is read from its end, so its spans are in memory before the first is printed.
const MAX_PAST_SPANS: u64 = 100_000;

/// Print the events of locks as they happen
#[derive(Debug, Args)]
#[command(after_help = TIMES_HELP)]
pub(crate) struct WatchArguments {
    /// Lock to watch [default: all]
    #[arg(conflicts_with = "prefix")]
    name: Option<LockName>,

    /// Watch all locks whose names begin with this
    #[arg(long)]
    prefix: Option<String>,

    /// Start after this position (index.ordinal) instead of now
    #[arg(long, value_name = "POSITION")]
    after: Option<String>,

    /// Start at this time instead of now. Past events come from the record, which has no updates, and no waits that
    /// were granted within a second
    #[arg(long, value_name = "TIME", value_parser = moment::parse, conflicts_with = "after")]
    since: Option<u64>,
}

/// Prints events until the reader goes away or the stream fails.
pub(crate) async fn run(client: &Client, arguments: WatchArguments, output: Output) -> Outcome {
    let prefix = arguments.prefix.unwrap_or_default();
    let request = match arguments.name.clone() {
        Some(name) => client.watch_lock(name),
        None => client.watch_prefix(prefix.clone()),
    };
    let request = match (arguments.after.as_deref().map(str::parse), arguments.since) {
        (Some(Ok(position)), _) => request.after(position),
        (Some(Err(error)), _) => return Err(Failure::usage(format_args!("--after: {error}"))),
        (None, None) => from_now(request).await?,
        (None, Some(since)) => {
            let query = RecordQuery {
                prefix: arguments.name.is_none().then_some(prefix),
                lock: arguments.name,
                since_unix_ms: Some(since),
                ..RecordQuery::default()
            };
            let page = read_pages(client, query, MAX_PAST_SPANS).await?;
            if page.next_cursor.is_some() {
                return Err(Failure::usage(format_args!(
                    "more than {MAX_PAST_SPANS} holds and waits have ended since then; choose a later time, or fewer locks"
                )));
            }
            past::caveats(&page.coverage).lines().for_each(exit::say);
            if page.has_more_current {
                exit::say(
                    "too many locks are held or waited for now, so some of their past events are missing",
                );
            }
            for event in events_of(&page, since) {
                if !output.write_line(&event, line)? {
                    return Ok(ExitCode::SUCCESS);
                }
            }
            request.after(page.position)
        }
    };
    let mut events = pin!(request.dated_stream());
    while let Some(event) = events.next().await {
        let event = event.map_err(|error| match error.code() {
            Some(ErrorCode::PositionGone) => {
                Failure::with_advice(&error, " For older events, use --since TIME.")
            }
            _ => error.into(),
        })?;
        if !output.write_line(&event, line)? {
            break;
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Fixes the start of the stream at the current position, and prints this position. Retries while no node answers.
async fn from_now(request: WatchRequest) -> Result<WatchRequest, Error> {
    loop {
        match request.clone().from_now().await {
            Ok((position, request)) => {
                exit::say(format_args!("watching from {position} on"));
                return Ok(request);
            }
            Err(error @ Error::Unavailable { .. }) if !error.is_rejected_certificate() => {
                exit::say(format_args!("{error}. Retrying."));
                tokio::time::sleep(PAUSE).await;
            }
            Err(error) => return Err(error),
        }
    }
}

fn line(DatedEvent { event, unix_ms }: &DatedEvent) -> String {
    let kind = event.event_type.as_str();
    let mut line = format!("{}  {kind:10}  {}", event.position, event.lock);
    if let Some(token) = event.token {
        line.push_str(&format!("  token {token}"));
    }
    if let Some(owner) = &event.owner {
        line.push_str(&format!("  {owner}"));
    }
    // Both are a normal release, and differ only in the request that the client library has chosen.
    let is_notable =
        |reason: &&EndReason| !matches!(reason, EndReason::Release | EndReason::Revoke);
    if let Some(reason) = event.reason.as_ref().filter(is_notable) {
        line.push_str(&format!("  ({reason})"));
    }
    if let Some(unix_ms) = unix_ms {
        line.push_str(&format!("  at {}", date(*unix_ms)));
    }
    line + "\n"
}
