//! A span with dates, as the record stores it.

use lock_api::{self as api, SpanKind};
use lock_model::{
    FencingToken, LeaseId, LockName, Mode, Owner, Position, Principal, Span, SpanEnd,
};
use serde::{Deserialize, Serialize};

use super::calendar::Calendar;

#[derive(Clone, Debug, PartialEq)]
pub struct Row {
    pub lock: LockName,
    pub owner: Owner,
    pub principal: Option<Principal>,
    pub measure: Measure,
    pub detail: Detail,
}

/// What searches and sums need of a span.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Measure {
    pub is_hold: bool,
    /// `None` while the span lasts.
    pub end: Option<SpanEnd>,
    pub began_ms: u64,
    /// The current date while the span lasts.
    pub ended_ms: u64,
}

/// What only a list shows of a span. The encoding is a disk format.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Detail {
    pub position: Position,
    pub queued_position: Position,
    pub lease: LeaseId,
    pub mode: Mode,
    pub token: Option<FencingToken>,
    /// The lease's TTL, and how long before the end of the span it last began.
    pub renewal_ms: Option<(u64, u64)>,
}

impl Measure {
    pub fn duration_ms(self) -> u64 {
        self.ended_ms - self.began_ms
    }

    pub fn is_loss(self) -> bool {
        self.is_hold && self.end.is_some_and(SpanEnd::is_loss)
    }

    pub fn is_failed_wait(self) -> bool {
        !self.is_hold && self.end.is_some_and(|end| end != SpanEnd::Granted)
    }
}

impl Row {
    /// `end` is `None` for a span that still lasts at `ended_ms`.
    pub fn new(
        span: Span,
        end: Option<(SpanEnd, Position)>,
        ended_ms: u64,
        calendar: &Calendar,
    ) -> Self {
        // The wall clock may have been set back.
        let date = |clock| calendar.date_in(&span, clock).min(ended_ms);
        let began_ms = date(span.began);
        let renewal = span.hold.and_then(|hold| hold.renewal);
        let renewal_ms = renewal.map(|(ttl_ms, at)| (ttl_ms, ended_ms - date(at)));
        let (end, position) = end.unzip();
        Self {
            lock: span.lock,
            owner: span.owner,
            principal: span.principal,
            measure: Measure {
                is_hold: span.hold.is_some(),
                end,
                began_ms,
                ended_ms,
            },
            detail: Detail {
                position: position.unwrap_or_default(),
                queued_position: span.queued_position,
                lease: span.lease,
                mode: span.mode,
                token: span.hold.map(|hold| hold.token),
                renewal_ms,
            },
        }
    }

    pub fn into_body(self) -> api::Span {
        let (measure, detail) = (self.measure, self.detail);
        let (ttl_ms, renewed_ago_ms) = detail.renewal_ms.unzip();
        api::Span {
            kind: if measure.is_hold {
                SpanKind::Hold
            } else {
                SpanKind::Wait
            },
            lock: self.lock,
            mode: detail.mode.name(),
            lease_id: detail.lease,
            owner: self.owner.named(),
            access_token: self.principal,
            token: detail.token,
            queued_position: detail.queued_position,
            began_unix_ms: measure.began_ms,
            ended_unix_ms: measure.end.map(|_| measure.ended_ms),
            end: measure.end.map(|end| match end {
                SpanEnd::Released => api::SpanEnd::Released,
                SpanEnd::Expired => api::SpanEnd::Expired,
                SpanEnd::Forced => api::SpanEnd::Forced,
                SpanEnd::Cancelled => api::SpanEnd::Cancelled,
                SpanEnd::Granted => api::SpanEnd::Granted,
                SpanEnd::TimedOut => api::SpanEnd::TimedOut,
                SpanEnd::Refused => api::SpanEnd::Refused,
                SpanEnd::RunOver => api::SpanEnd::RunOver,
            }),
            position: measure.end.map(|_| detail.position),
            renewed_unix_ms: renewed_ago_ms.map(|ago| measure.ended_ms.saturating_sub(ago)),
            ttl_ms,
        }
    }
}
