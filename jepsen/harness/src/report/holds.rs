//! Computes who held which lock at what time, as the clients saw it. A hold begins with the answer to the acquire, and
//! ends with the release or when the lease expires.

use std::collections::HashMap;

use jepsen_checker::lock_checks::GrantHistory;
use jepsen_checker::lock_operation::{DEFAULT_TTL_MS, Holder, Mode};
use jepsen_checker::{OperationId, Value};

pub(super) struct Hold {
    pub(super) operation: OperationId,
    /// The line of the history that contains the grant.
    pub(super) line: u64,
    pub(super) lock: Value,
    pub(super) from_ns: u64,
    pub(super) until_ns: u64,
    /// `released` or `expired`; `open` if the lock was still held at the end of the run.
    pub(super) end: &'static str,
    pub(super) title: String,
}

/// Returns all holds, sorted by their start.
pub(super) fn holds(record: &GrantHistory<'_>, end_ns: u64) -> Vec<Hold> {
    let mut renewals: HashMap<&Holder, Vec<u64>> = HashMap::new();
    for renewal in &record.renewals {
        let times = renewals.entry(&renewal.holder).or_default();
        times.extend(record.history.time_ns(renewal.invoked));
    }
    let mut holds = Vec::new();
    for grant in &record.grants {
        let Some(from_ns) = record.history.time_ns(grant.completed) else {
            continue;
        };
        // A release with an unknown outcome counts too: its client no longer uses the lock.
        let released_ns = record
            .releases_of(grant)
            .filter_map(|release| record.history.operation(release.id).events().last())
            .filter_map(|event| record.history.time_ns(event))
            .filter(|time_ns| *time_ns >= from_ns)
            .min();
        let renewed_ns = renewals
            .get(&grant.holder)
            .into_iter()
            .flatten()
            .copied()
            .filter(|time_ns| released_ns.is_none_or(|released_ns| *time_ns < released_ns));
        let begin_ns = record.history.time_ns(grant.invoked).unwrap_or(from_ns);
        let lease_begin_ns = renewed_ns.max().unwrap_or(begin_ns).max(begin_ns);
        let ttl_ms = grant.ttl_ms.unwrap_or(DEFAULT_TTL_MS);
        let deadline_ns = lease_begin_ns + ttl_ms * 1_000_000;
        let (until_ns, end) = match released_ns {
            Some(released_ns) if released_ns <= deadline_ns => (released_ns, "released"),
            _ if deadline_ns <= end_ns => (deadline_ns, "expired"),
            _ => (end_ns, "open"),
        };
        let line = record.history.event(grant.completed).line;
        let mode = match grant.mode {
            Mode::Exclusive => String::new(),
            Mode::Shared => ", shared".to_owned(),
            Mode::Permits { permits, .. } => format!(", {permits} permits"),
        };
        let token = grant.token.map(|token| format!(", token {token}"));
        holds.push(Hold {
            operation: grant.operation,
            line,
            lock: grant.lock.clone(),
            from_ns,
            until_ns: until_ns.max(from_ns),
            end,
            title: format!(
                "{}{mode}{}, {}\n{}, line {line}",
                grant.lock.to_plain_text(),
                token.unwrap_or_default(),
                end,
                grant.holder
            ),
        });
    }
    holds.sort_by_key(|hold| hold.from_ns);
    holds
}

#[cfg(test)]
mod tests {
    use jepsen_checker::FailMeaning;
    use jepsen_checker::format::Format;

    use super::*;

    #[test]
    fn holds_end_by_release_or_expiry() {
        let history = r#"{"process":0,"type":"invoke","f":"acquire","key":"lock/0","value":{"lease":"a","ttl_ms":2000},"time":1000}
{"process":0,"type":"ok","f":"acquire","key":"lock/0","value":{"token":1},"time":2000}
{"process":0,"type":"invoke","f":"release","key":"lock/0","value":{"lease":"a","token":1},"time":5000}
{"process":0,"type":"ok","f":"release","key":"lock/0","value":{"was_held":true},"time":6000}
{"process":0,"type":"invoke","f":"acquire","key":"lock/0","value":{"lease":"b","ttl_ms":1},"time":7000}
{"process":0,"type":"ok","f":"acquire","key":"lock/0","value":{"token":2},"time":8000}
{"process":0,"type":"invoke","f":"renew","value":{"lease":"b"},"time":9000}
{"process":0,"type":"ok","f":"renew","value":null,"time":9500}
{"process":1,"type":"invoke","f":"acquire","key":"lock/1","value":{"lease":"c","ttl_ms":2000},"time":10000}
{"process":1,"type":"ok","f":"acquire","key":"lock/1","value":{"token":3},"time":11000}
{"process":2,"type":"invoke","f":"acquire","key":"lock/2","value":{"lease":"d","ttl_ms":300000},"time":12000}
{"process":2,"type":"ok","f":"acquire","key":"lock/2","value":null,"time":13000}
{"process":2,"type":"invoke","f":"release","key":"lock/2","value":{"lease":"d"},"time":14000}
{"process":2,"type":"info","f":"release","key":"lock/2","value":null,"time":15000}
"#;
        let history = Format::JsonLines
            .read(history.as_bytes(), FailMeaning::Observation)
            .unwrap();
        let record = GrantHistory::read(&history).unwrap();
        let periods = holds(&record, 5_000_000)
            .into_iter()
            .map(|hold| (hold.from_ns, hold.until_ns, hold.end));
        let expected = [
            (2_000, 6_000, "released"),
            (8_000, 1_009_000, "expired"),
            (11_000, 5_000_000, "open"),
            (13_000, 15_000, "released"),
        ];
        assert_eq!(periods.collect::<Vec<_>>(), expected);
    }
}
