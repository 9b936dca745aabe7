//! `palisade holds`: who held a lock or waited for it in a range of time, and why that ended.

use clap::Args;
use lock_api::{MAX_PAGE_SIZE, RecordPage, RecordQuery, Span, SpanEnd, SpanKind};
use lock_client::{Client, LockName};

use super::moment;
use super::past::{self, Range, TIMES_HELP};
use crate::duration;
use crate::exit::{Failure, Outcome};
use crate::output::{Output, or_dash, time};

/// Show who held a lock or waited for it in the past, and why that ended
///
/// Lists each hold, each wait that failed or took a second or more, and each stall of a node.
#[derive(Debug, Args)]
#[command(after_help = TIMES_HELP)]
pub(crate) struct HoldsArguments {
    /// Name of the lock [default: all that you may read]
    #[arg(conflicts_with = "prefix")]
    name: Option<LockName>,

    /// Only locks whose names begin with this
    #[arg(long)]
    prefix: Option<String>,

    /// Only owners whose names begin with this
    #[arg(long)]
    owner: Option<String>,

    #[command(flatten)]
    range: Range,

    /// Only holds that were lost, and waits that failed
    #[arg(long)]
    failed: bool,

    /// Show the last N that have ended
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = clap::value_parser!(u64).range(1..=1_000_000))]
    limit: u64,
}

pub(crate) async fn run(client: &Client, arguments: HoldsArguments, output: Output) -> Outcome {
    let (since_unix_ms, until_unix_ms) = arguments.range.bounds()?;
    let query = RecordQuery {
        lock: arguments.name,
        prefix: arguments.prefix,
        owner: arguments.owner,
        since_unix_ms,
        until_unix_ms,
        failed: Some(arguments.failed),
        ..RecordQuery::default()
    };
    let page = read_pages(client, query, arguments.limit).await?;
    output.show(&page, |page| describe(page, output))
}

/// Joins pages until they have `limit` spans that have ended.
pub(crate) async fn read_pages(
    client: &Client,
    mut query: RecordQuery,
    limit: u64,
) -> Result<RecordPage, Failure> {
    query.page_size = Some(limit.min(MAX_PAGE_SIZE));
    let mut all = client.record(&query).await.map_err(past::explain)?;
    query.since_unix_ms = Some(all.coverage.since_unix_ms);
    while let (Some(cursor), left @ 1..) = (
        all.next_cursor,
        limit.saturating_sub(all.spans.len() as u64),
    ) {
        (query.cursor, query.page_size) = (Some(cursor), Some(left.min(MAX_PAGE_SIZE)));
        let page = client.record(&query).await.map_err(past::explain)?;
        all.spans.extend(page.spans);
        all.next_cursor = page.next_cursor;
        // Each page can come from another node.
        add_new(&mut all.coverage.gaps, page.coverage.gaps);
        add_new(&mut all.coverage.stalls, page.coverage.stalls);
    }
    Ok(all)
}

fn add_new<T: PartialEq>(all: &mut Vec<T>, mut more: Vec<T>) {
    more.retain(|item| !all.contains(item));
    all.append(&mut more);
}

fn describe(page: &RecordPage, output: Output) -> String {
    let coverage = &page.coverage;
    let spans = page.spans.iter().rev().chain(&page.current);
    let spans = spans.map(|span| (span.ended_unix_ms.unwrap_or(u64::MAX), row(span)));
    let stalls = coverage.stalls.iter().map(|stall| {
        let mut cells: [String; 8] = Default::default();
        cells[0] = moment::show(stall.began_unix_ms);
        cells[1] = moment::show(stall.ended_unix_ms);
        cells[7] = past::describe_stall(stall);
        (stall.ended_unix_ms, cells)
    });
    let mut rows = Vec::from_iter(stalls.chain(spans));
    rows.sort_by_key(|(ended, _)| *ended);
    let mut text = past::heading(coverage);
    if page.next_cursor.is_some() {
        text += &format!(
            "earlier ones than these {} are not shown: use --until or --limit\n",
            page.spans.len()
        );
    }
    if !rows.is_empty() {
        let header = "BEGAN  ENDED  TIME  LOCK  OWNER  ACCESS TOKEN  FENCING TOKEN  WHAT";
        text += &output.table(header, rows.into_iter().map(|(_, cells)| cells));
    }
    if page.spans.is_empty() && page.current.is_empty() {
        text += "no holds or waits were found\n";
    }
    if page.has_more_current {
        text += "more locks are held or waited for now: use --prefix or --owner\n";
    }
    text + &past::caveats(coverage)
}

fn row(span: &Span) -> [String; 8] {
    let length = span
        .ended_unix_ms
        .map(|ended| time(ended.saturating_sub(span.began_unix_ms)));
    [
        moment::show(span.began_unix_ms),
        or_dash(span.ended_unix_ms.map(moment::show)),
        or_dash(length),
        span.lock.to_string(),
        or_dash(span.owner.as_ref()),
        or_dash(span.access_token.as_ref()),
        or_dash(span.token),
        what(span),
    ]
}

fn what(span: &Span) -> String {
    let Some(end) = &span.end else {
        let now = if span.kind == SpanKind::Hold {
            "holds it now"
        } else {
            "waits now"
        };
        return now.to_owned();
    };
    let words = match (&span.kind, end) {
        (SpanKind::Wait, SpanEnd::Granted) => "waited, and got it",
        (SpanKind::Wait, SpanEnd::TimedOut) => "waited, and timed out",
        (SpanKind::Wait, SpanEnd::Cancelled) => "waited, and gave up",
        (SpanKind::Wait, SpanEnd::Expired) => "waited, until its lease expired",
        (SpanKind::Wait, SpanEnd::Forced) => "waited, until an administrator revoked its lease",
        (SpanKind::Wait, SpanEnd::RunOver) => "waited, until another holder finished the run",
        (_, SpanEnd::Refused) => "found it not free, and did not wait",
        (_, SpanEnd::Forced) => "released by force",
        (_, SpanEnd::Cancelled) => "cancelled before its client learned of the grant",
        (_, other) => other.as_str(),
    };
    match (span.renewed_unix_ms, span.ttl_ms, span.ended_unix_ms) {
        // A holder that releases so late has missed a renewal, and has probably given the lock up as lost.
        (Some(renewed), Some(ttl_ms), Some(ended))
            if *end != SpanEnd::Released || ended > renewed + ttl_ms / 2 =>
        {
            let ttl = duration::show(std::time::Duration::from_millis(ttl_ms));
            format!("{words}; last renewed {}, TTL {ttl}", moment::show(renewed))
        }
        _ => words.to_owned(),
    }
}
