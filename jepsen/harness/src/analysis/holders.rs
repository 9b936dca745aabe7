//! Checks the reads of a lock's holders, for systems without a log.

use itertools::Itertools;
use jepsen_checker::lock_checks::GrantHistory;
use jepsen_checker::lock_operation::{Holder, shortest_life_ns};
use jepsen_checker::{CheckReport, Operation};

const NO_CASE: &str = "no lock was read while it was certainly held";

/// Checks that a read names each lease that held the lock during the whole read. The lock models check only the holders
/// that a read names, so they accept a stale read that names nobody.
pub(super) fn check(record: &GrantHistory<'_>) -> CheckReport {
    let promise = "a read of a lock names every lease that holds the lock during the whole read";
    let mut report = CheckReport::new("reads of holders", promise);
    let history = record.history;
    let is_read = |operation: &&Operation| &*operation.function == "read";
    let grants = record.grants.iter().into_group_map_by(|grant| &grant.lock);
    for read in history.operations().iter().filter(is_read) {
        let (Some(lock), Some(answer), Some(end)) = (&read.key, read.answer(), read.completion)
        else {
            continue;
        };
        let mut is_held = false;
        let holders = answer.as_list().unwrap_or_default();
        for grant in grants.get(lock).into_iter().flatten() {
            let Holder::Lease(lease) = &grant.holder else {
                continue;
            };
            let lives = history
                .time_ns(grant.invoked)
                .zip(history.time_ns(end))
                .is_some_and(|(asked_ns, end_ns)| {
                    end_ns - asked_ns.min(end_ns) < shortest_life_ns(grant.ttl_ms)
                });
            let holds = grant.completed < read.invocation
                && lives
                && record
                    .releases_of(grant)
                    .all(|release| release.invoked > end);
            is_held |= holds;
            if holds && !holders.iter().any(|it| it.field("lease") == Some(lease)) {
                let words = format!(
                    "read {lock} -> {answer} misses {}, which had been granted the lock and still held it",
                    grant.holder
                );
                report.find([grant.operation, read.id], words);
            }
        }
        report.examined += usize::from(is_held);
    }
    report.conclude(NO_CASE)
}

#[cfg(test)]
mod tests {
    use jepsen_checker::format::Format;
    use jepsen_checker::{Conclusion, FailMeaning};

    use super::*;

    #[test]
    fn check_finds_a_missing_holder() {
        for (holders, end_ns, conclusion) in [
            (r#"[{"lease":"x"}]"#, "4", Conclusion::Pass),
            ("[]", "4", Conclusion::Fail),
            // The lease may have expired.
            ("[]", "2000000000", Conclusion::Unknown(NO_CASE.to_owned())),
        ] {
            let text = r#"{"process":0,"type":"invoke","f":"acquire","key":"a","value":{"lease":"x","ttl_ms":2000},"time":1}
{"process":0,"type":"ok","f":"acquire","key":"a","value":{"token":7},"time":2}
{"process":1,"type":"invoke","f":"read","key":"a","value":null,"time":3}
{"process":1,"type":"ok","f":"read","key":"a","value":HOLDERS,"time":END}
"#.replace("HOLDERS", holders).replace("END", end_ns);
            let history = Format::JsonLines.read(text.as_bytes(), FailMeaning::Observation);
            let report = check(&GrantHistory::read(&history.unwrap()).unwrap());
            assert_eq!(report.conclusion, conclusion, "{holders} at {end_ns}");
        }
    }
}
