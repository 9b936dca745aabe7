//! `palisade locks`, `lock-info`, `leases` and `fence-check`: show locks and leases.

use std::process::ExitCode;

use itertools::Itertools;
use lock_api::{ErrorCode, FenceVerdict, LeasesQuery, LockMode, LockResponse, LockView, NEVER_MS};
use lock_client::{Client, FencingToken, LockName};

use crate::exit::{Failure, Outcome};
use crate::output::{Output, or_dash, time};

/// The exit status for a fencing token that a newer one has replaced.
const SUPERSEDED: u8 = 1;
/// The exit status for a fencing token that was never issued.
const UNKNOWN: u8 = 3;

pub(crate) async fn show_locks(client: &Client, prefix: &str, output: Output) -> Outcome {
    let mut all = Vec::new();
    let mut cursor = None;
    loop {
        let page =
            client
                .locks(prefix, cursor, None)
                .await
                .map_err(|error| match error.code() {
                    Some(ErrorCode::Forbidden) if prefix.is_empty() => {
                        let advice = " List the locks that it may read: `palisade locks PREFIX`.";
                        Failure::with_advice(&error, advice)
                    }
                    _ => error.into(),
                })?;
        all.extend(page.locks);
        cursor = page.next_cursor;
        if cursor.is_none() {
            break;
        }
    }
    output.show(&all, |all| match all.as_slice() {
        [] => "no locks are held or waited for\n".to_owned(),
        all => {
            let header = "LOCK  MODE  HOLDERS  OWNER  TOKEN  AGE  QUEUE";
            output.table(header, all.iter().map(lock_row))
        }
    })
}

fn lock_row(view: &LockView) -> [String; 7] {
    let first = view.holders.first();
    let more = match view.holder_count {
        0 | 1 => String::new(),
        count => format!(" +{}", count - 1),
    };
    let owner = first.map(|holder| or_dash(holder.owner.as_ref()) + &more);
    [
        view.lock.to_string(),
        match first {
            Some(holder) if holder.remaining_ms >= NEVER_MS => mode_of(view) + ", never expires",
            None if view
                .delay
                .as_ref()
                .is_some_and(|it| it.remaining_ms >= NEVER_MS) =>
            {
                "blocked".to_owned()
            }
            _ => mode_of(view),
        },
        view.holder_count.to_string(),
        or_dash(owner),
        or_dash(first.map(|holder| holder.token)),
        or_dash(first.map(|holder| time(holder.age_ms))),
        view.queue_length.to_string(),
    ]
}

fn mode_of(view: &LockView) -> String {
    match (view.holders.first().map(|holder| &holder.mode), view.limit) {
        (Some(LockMode::Permits), Some(limit)) => {
            let taken: u32 = view
                .holders
                .iter()
                .filter_map(|holder| holder.permits)
                .sum();
            let is_all = view.holders.len() as u64 >= view.holder_count;
            format!("permits {taken}{}/{limit}", if is_all { "" } else { "+" })
        }
        (Some(mode), _) => mode.to_string(),
        (None, _) => match (&view.first_waits_for, &view.blocked_by) {
            (Some(other), _) if other.lock != view.lock => format!("waits for {}", other.lock),
            (_, Some(reason)) => reason.to_string(),
            (_, None) => "free".to_owned(),
        },
    }
}

pub(crate) async fn show_lock(client: &Client, name: &LockName, output: Output) -> Outcome {
    let view = client.lock_view(name).await?;
    output.show(&view, |view| describe(view, output))
}

fn describe(response: &LockResponse, output: Output) -> String {
    let view = &response.lock;
    let mut text = format!("lock      {}\nmode      {}\n", view.lock, mode_of(view));
    if let Some(obstacle) = &view.first_waits_for {
        text.push_str(&format!("waiting   {}\n", obstacle.detail));
    }
    if let Some(delay) = &view.delay {
        let until = match delay.remaining_ms {
            NEVER_MS => "until an administrator frees it".to_owned(),
            ms => format!("for another {}", time(ms)),
        };
        text.push_str(&format!("delay     {} {until}\n", delay.reason));
    }
    if !view.holders.is_empty() {
        let rows = view.holders.iter().map(|holder| {
            let value = holder.value.as_ref();
            [
                or_dash(holder.owner.as_ref()),
                holder.mode.to_string(),
                holder.token.to_string(),
                time(holder.age_ms),
                time(holder.remaining_ms),
                holder.lease_id.to_string(),
                // The value may contain any characters, so escape it.
                or_dash(value.map(|value| value.as_str().escape_debug())),
            ]
        });
        let header = "HOLDER  MODE  TOKEN  AGE  REMAINING  LEASE  VALUE";
        text.push_str(&format!("\n{}", output.table(header, rows)));
        text.push_str(&count_more(view.holders.len(), view.holder_count));
    }
    if !view.queue.is_empty() {
        let rows = view.queue.iter().map(|waiter| {
            [
                waiter.place.to_string(),
                or_dash(waiter.owner.as_ref()),
                waiter.mode.to_string(),
                time(waiter.wait_remaining_ms),
                waiter.lease_id.to_string(),
            ]
        });
        let header = "PLACE  WAITER  MODE  TIME LEFT  LEASE";
        text.push_str(&format!("\n{}", output.table(header, rows)));
        text.push_str(&count_more(view.queue.len(), view.queue_length));
    }
    text
}

/// Returns a line that says how many rows the table leaves out, or nothing if the table is complete.
fn count_more(shown: usize, all: u64) -> String {
    match all.saturating_sub(shown as u64) {
        0 => String::new(),
        more => format!("... and {more} more\n"),
    }
}

pub(crate) async fn show_leases(client: &Client, output: Output) -> Outcome {
    let mut all = Vec::new();
    let mut query = LeasesQuery::default();
    loop {
        let page = client.leases(&query).await?;
        all.extend(page.leases);
        query.cursor = page.next_cursor;
        if query.cursor.is_none() {
            break;
        }
    }
    output.show(&all, |all| {
        if all.is_empty() {
            return "no leases are live\n".to_owned();
        }
        let names =
            |locks: Vec<&LockName>| or_dash((!locks.is_empty()).then(|| locks.iter().join(" ")));
        let rows = all.iter().map(|lease| {
            [
                lease.lease_id.to_string(),
                or_dash(lease.owner.as_ref()),
                time(lease.ttl_ms),
                time(lease.remaining_ms),
                names(lease.holds.iter().map(|hold| &hold.lock).collect()),
                names(lease.waits.iter().map(|wait| &wait.lock).collect()),
            ]
        });
        output.table("LEASE  OWNER  TTL  REMAINING  HOLDS  WAITS FOR", rows)
    })
}

pub(crate) async fn check_fencing_token(
    client: &Client,
    lock: &LockName,
    token: FencingToken,
    output: Output,
) -> Outcome {
    let answer = client.fence(lock, token).await?;
    let shown = output.show(&answer, |answer| {
        let meaning = match answer.verdict {
            FenceVerdict::Current => "advisory: it was the newest at the time of the check",
            FenceVerdict::Superseded => "final: it will never be current again",
            _ => "larger than any issued fencing token",
        };
        format!("{} ({meaning})\n", answer.verdict)
    });
    // The exit status tells the result, even if the text could not be written.
    let _ = shown.map_err(Failure::report);
    Ok(ExitCode::from(match answer.verdict {
        FenceVerdict::Current => 0,
        FenceVerdict::Superseded => SUPERSEDED,
        _ => UNKNOWN,
    }))
}

pub(crate) fn parse_token(text: &str) -> Result<FencingToken, &'static str> {
    text.parse()
        .map(FencingToken)
        .map_err(|_| "expected a fencing token, a number as `palisade locks` shows it")
}
