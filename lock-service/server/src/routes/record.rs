//! The routes that read the record of past holds and waits. They use the record of the node with the shortest gaps.

use std::time::Instant;

use lock_api::{
    Coverage, ErrorCode, EventPosition, Gap, LockName, RecordPage, RecordQuery, Stall, TopQuery,
    TopResponse,
};

use super::Reply;
use super::extract::Call;
use super::leases::page_size;
use crate::auth::{Caller, Role};
use crate::cluster_clock::{unix_ms, whole_ms};
use crate::http::json::Json;
use crate::http::problem::{Failure, invalid_field};
use crate::record::{Locks, Search, Searched, Selection, SpanSearch, TopSearch};
use crate::status::questions::Question;
use crate::throttle::MAX_WORK_AT_ONCE;

const DEFAULT_RANGE_MS: u64 = 3_600_000;
/// More requests at once would crowd out the members' questions about each other's health.
const AT_ONCE: u64 = 4;

/// `GET /v1/record`
pub async fn record(call: Call<RecordQuery>) -> Reply<RecordPage> {
    let query = call.request.clone();
    let locks = readable(&call.caller, query.lock, query.prefix)?;
    let spans = SpanSearch {
        selection: select(locks, query.owner, query.since_unix_ms, query.until_unix_ms)?,
        only_failed: query.failed.unwrap_or(false),
        cursor: query.cursor,
        page_size: page_size(query.page_size)?,
    };
    let ask = |search, timeout_ms| Question::Spans { search, timeout_ms };
    let (page, mut coverage) = search(&call, spans, ask).await?;
    // The stall that ended a hold is between its last renewal and its end, which can be outside of the range.
    let last_ttls = page
        .spans
        .iter()
        .filter_map(|it| it.renewed_unix_ms.zip(it.ended_unix_ms));
    let ranges = Vec::from_iter(
        [(coverage.since_unix_ms, coverage.until_unix_ms)]
            .into_iter()
            .chain(last_ttls),
    );
    coverage
        .stalls
        .retain(|stall| ranges.iter().any(|range| overlaps(stall, *range)));
    let body = RecordPage {
        current: page.current,
        has_more_current: page.has_more_current,
        spans: page.spans,
        next_cursor: page.next_cursor,
        coverage,
        position: EventPosition {
            position: page.position,
            cluster_id: Some(call.service()?.node().cluster_id().to_string()),
        },
    };
    Ok(Json::at(page.position, &body))
}

/// `GET /v1/record/top`
pub async fn top(call: Call<TopQuery>) -> Reply<TopResponse> {
    let query = call.request.clone();
    let locks = readable(&call.caller, None, query.prefix)?;
    let top = TopSearch {
        selection: select(locks, query.owner, query.since_unix_ms, query.until_unix_ms)?,
        by: query.by.unwrap_or_default(),
        sort: query.sort.unwrap_or_default(),
        page_size: page_size(query.page_size)?,
    };
    let ask = |search, timeout_ms| Question::Top { search, timeout_ms };
    let (top, mut coverage) = search(&call, top, ask).await?;
    let range = (coverage.since_unix_ms, coverage.until_unix_ms);
    coverage.stalls.retain(|stall| overlaps(stall, range));
    Ok(Json::new(&TopResponse {
        rows: top.rows,
        is_approximate: top.is_approximate,
        coverage,
    }))
}

/// Each gap counts as at least a second, because a range of time can have no length.
fn missing_seconds(gaps: &[Gap], until_ms: u64) -> u64 {
    let length_ms = |gap: &Gap| {
        gap.ended_unix_ms
            .min(until_ms)
            .checked_sub(gap.began_unix_ms)
    };
    gaps.iter()
        .filter_map(length_ms)
        .map(|ms| ms / 1_000 + 1)
        .sum()
}

fn overlaps(stall: &Stall, (since_ms, until_ms): (u64, u64)) -> bool {
    stall.began_unix_ms <= until_ms && since_ms <= stall.ended_unix_ms
}

fn readable(
    caller: &Caller,
    lock: Option<LockName>,
    prefix: Option<String>,
) -> Result<Locks, Failure> {
    Ok(match (lock, prefix, caller.owner()) {
        (Some(_), Some(_), _) => {
            return Err(invalid_field("lock", "cannot be combined with `prefix`"));
        }
        (Some(lock), None, _) => {
            caller.check(Role::Read, lock.as_str())?;
            Locks::One(lock)
        }
        (None, Some(prefix), _) => {
            caller.check(Role::Read, &prefix)?;
            Locks::WithPrefixes(vec![prefix])
        }
        (None, None, Some(owner)) => {
            caller.check_somewhere(Role::Read)?;
            Locks::WithPrefixes(owner.prefixes(Role::Read).map(str::to_owned).collect())
        }
        (None, None, None) => Locks::WithPrefixes(vec![String::new()]),
    })
}

fn select(
    locks: Locks,
    owner: Option<String>,
    since_ms: Option<u64>,
    until_ms: Option<u64>,
) -> Result<Selection, Failure> {
    let since_ms = since_ms.unwrap_or_else(|| {
        until_ms
            .unwrap_or_else(unix_ms)
            .saturating_sub(DEFAULT_RANGE_MS)
    });
    // Another node's clock may be ahead, so "now" is no limit.
    let until_ms = until_ms.unwrap_or(u64::MAX);
    if since_ms > until_ms {
        return Err(invalid_field(
            "since_unix_ms",
            "must not be after `until_unix_ms`",
        ));
    }
    Ok(Selection::new(
        locks,
        owner.unwrap_or_default(),
        since_ms,
        until_ms,
    ))
}

/// The result has the stalls of all nodes and of all times.
async fn search<Query, S: Search>(
    call: &Call<Query>,
    search: S,
    question: fn(S, u32) -> Question,
) -> Result<(S::Found, Coverage), Failure> {
    let (node, deadline) = (call.service()?.node(), call.options.deadline());
    let no_record = || Failure::new(ErrorCode::NotFound, "this node keeps no record");
    let record = call.app.record.get().ok_or_else(no_record)?;
    let (since_ms, until_ms) = (search.selection().since_ms, search.selection().until_ms);
    let (principal, inquiries) = (
        call.caller.principal(),
        &call.service()?.throttles.inquiries,
    );
    let _turn = inquiries
        .wait_for_turn(principal.as_ref(), MAX_WORK_AT_ONCE / AT_ONCE, deadline)
        .await?;
    let all = Question::RecordNotes
        .ask_all(node, record.notes(), deadline)
        .await;
    let best = all.answers.iter().min_by_key(|(member, notes)| {
        let gaps = notes.gaps_since(since_ms);
        (
            missing_seconds(&gaps, until_ms),
            missing_seconds(&gaps, u64::MAX),
            member.id != node.id(),
        )
    });
    let mut searched: Option<(String, Searched<S::Found>)> = None;
    if let Some((other, _)) = best.filter(|(member, _)| member.id != node.id()) {
        // The rest of the time is for this node's record, if the other node fails.
        let limit = deadline.saturating_duration_since(Instant::now()) / 2;
        let timeout_ms = u32::try_from(whole_ms(limit)).unwrap_or(u32::MAX);
        let answer = question(search.clone(), timeout_ms)
            .ask(node, other.id, limit)
            .await;
        searched = answer.map(|answer| (other.name.clone(), answer));
    }
    let (name, searched) = match searched {
        Some(searched) => searched,
        None => {
            let own = record.search(search, principal.as_ref(), deadline).await?;
            (record.node_name.clone(), own)
        }
    };
    let mut stalls = Vec::from_iter(all.answers.into_iter().flat_map(|(_, notes)| notes.stalls));
    stalls.sort_by_key(|stall| stall.began_unix_ms);
    let coverage = Coverage {
        node: name,
        since_unix_ms: since_ms,
        until_unix_ms: until_ms.min(unix_ms()).max(since_ms),
        gaps: searched.gaps,
        stalls,
        unreachable: all.unreachable,
    };
    Ok((searched.found, coverage))
}
