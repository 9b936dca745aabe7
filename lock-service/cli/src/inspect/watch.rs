//! `palisade watch`: prints the events of locks, one per line, until it is interrupted.

use std::pin::pin;
use std::process::ExitCode;
use std::time::Duration;

use futures::StreamExt;
use lock_api::DatedEvent;
use lock_client::{Client, Error, LockName, WatchRequest};

use crate::exit::{self, Failure, Outcome};
use crate::output::Output;
use crate::text::date;

/// The pause between attempts to start the stream.
const PAUSE: Duration = Duration::from_secs(1);

/// Prints events until the reader goes away or the stream fails.
pub(crate) async fn run(
    client: &Client,
    lock: Option<LockName>,
    prefix: Option<String>,
    after: Option<String>,
    output: Output,
) -> Outcome {
    let request = match lock {
        Some(name) => client.watch_lock(name),
        None => client.watch_prefix(prefix.unwrap_or_default()),
    };
    let request = match after.as_deref().map(str::parse) {
        Some(Ok(position)) => request.after(position),
        Some(Err(error)) => return Err(Failure::usage(format_args!("--after: {error}"))),
        None => from_now(request).await?,
    };
    let mut events = pin!(request.dated_stream());
    while let Some(event) = events.next().await {
        let event = event?;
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
    if let Some(reason) = &event.reason {
        line.push_str(&format!("  ({reason})"));
    }
    if let Some(unix_ms) = unix_ms {
        line.push_str(&format!("  at {}", date(*unix_ms)));
    }
    line + "\n"
}
