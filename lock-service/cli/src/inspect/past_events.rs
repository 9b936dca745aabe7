//! Turns the record's spans into the events that `palisade watch --since` prints first.

use lock_api::{DatedEvent, EndReason, EventType, LockEvent, RecordPage, Span, SpanEnd, SpanKind};

/// The events from `since_unix_ms` on, oldest first. The record does not have the position of a grant, so the start of
/// each span has the position at which its request was queued.
pub(crate) fn events_of(page: &RecordPage, since_unix_ms: u64) -> Vec<DatedEvent> {
    let spans = page.spans.iter().rev().chain(&page.current);
    let mut events = Vec::from_iter(spans.flat_map(events_of_span).flatten());
    events.retain(|event| event.unix_ms >= Some(since_unix_ms));
    // Within one millisecond, the order of the spans' ends puts a release before the next grant.
    events.sort_by_key(|event| event.unix_ms);
    events
}

fn events_of_span(span: &Span) -> [Option<DatedEvent>; 2] {
    if span.end == Some(SpanEnd::Refused) {
        return [None, None];
    }
    let is_hold = span.kind == SpanKind::Hold;
    let start = LockEvent {
        event_type: if is_hold {
            EventType::Granted
        } else {
            EventType::Queued
        },
        position: span.queued_position,
        lock: span.lock.clone(),
        lease_id: span.lease_id,
        owner: span.owner.clone(),
        request_id: None,
        mode: Some(span.mode.clone()),
        permits: None,
        limit: None,
        token: span.token,
        queued_position: Some(span.queued_position),
        ttl_ms: span.ttl_ms,
        reason: None,
    };
    let end = span
        .end
        .as_ref()
        .and_then(|end| end_of(is_hold, end))
        .zip(span.position);
    let end = end.map(|((event_type, reason), position)| DatedEvent {
        event: LockEvent {
            event_type,
            position,
            reason,
            ..start.clone()
        },
        unix_ms: span.ended_unix_ms,
    });
    let (event, unix_ms) = (start, Some(span.began_unix_ms));
    [Some(DatedEvent { event, unix_ms }), end]
}

/// `None` for a wait that ended with a grant, which has a span of its own.
fn end_of(is_hold: bool, end: &SpanEnd) -> Option<(EventType, Option<EndReason>)> {
    Some(match (is_hold, end) {
        (_, SpanEnd::Granted) => return None,
        (true, SpanEnd::Expired) => (EventType::Expired, None),
        (true, SpanEnd::Forced) => (EventType::Forced, None),
        (true, SpanEnd::Cancelled) => (EventType::Released, Some(EndReason::Cancel)),
        (true, _) => (EventType::Released, None),
        (false, SpanEnd::Expired) => (EventType::WaitEnded, Some(EndReason::LeaseExpired)),
        (false, SpanEnd::TimedOut) => (EventType::WaitEnded, Some(EndReason::TimedOut)),
        (false, SpanEnd::Cancelled) => (EventType::WaitEnded, Some(EndReason::Cancelled)),
        (false, _) => (EventType::WaitEnded, None),
    })
}
