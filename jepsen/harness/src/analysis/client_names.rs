//! Rewrites what the checks on locks have found, so that it names clients. The checks know only leases and processes.
//! The process `p` of the history belongs to the client `p % clients`.

use std::collections::HashMap;

use jepsen_checker::History;
use jepsen_checker::lock_checks::{GrantHistory, Overlaps};

use crate::run_directory::CheckResult;
use crate::system::RENEW_HAS_NO_KEY;

const ID_DIGITS: usize = 32;
/// Enough of a lease's id to find it in the history.
const SHOWN_DIGITS: usize = 6;

/// Names the client of each lease in the checks that have failed.
pub(super) fn name_clients(history: &History, clients: u64, checks: &mut [CheckResult]) {
    if !checks.iter().any(CheckResult::has_failed) {
        return;
    }
    let mut owners: HashMap<&str, u64> = HashMap::new();
    for operation in history.operations() {
        let lease = operation.input.field("lease").and_then(|id| id.as_str());
        owners.extend(lease.map(|lease| (lease, operation.client % clients)));
    }
    for check in checks.iter_mut().filter(|check| check.has_failed()) {
        check.explanation = shorten_leases(&check.explanation, &owners);
        for finding in &mut check.findings {
            finding.words = shorten_leases(&finding.words, &owners);
        }
    }
}

/// Lets each finding of a check of overlaps begin with the lock and the clients that held it.
pub(super) fn name_holders(
    check: &mut CheckResult,
    record: &GrantHistory<'_>,
    overlaps: &Overlaps<'_>,
    clients: u64,
    is_adapter: bool,
) {
    check.violation = None;
    for (finding, grants @ [first, _]) in check.findings.iter_mut().zip(&overlaps.grants) {
        let [one, other] = grants.map(|it| record.history.operation(it.operation).client % clients);
        let lock = &first.lock;
        let holders = if one == other {
            format!("two leases of client {one} held the lock {lock} at once")
        } else {
            format!("two clients held the lock {lock} at once: client {one} and client {other}")
        };
        finding.words = format!("{holders}; {}", finding.words);
        check.violation.get_or_insert(holders);
        if is_adapter && record.renewals.iter().any(|it| it.holder == first.holder) {
            finding.words +=
                &format!(". The first lease was renewed. Note that {RENEW_HAS_NO_KEY}");
        }
    }
}

/// Replaces each id of a lease by its first digits and its client.
fn shorten_leases(text: &str, owners: &HashMap<&str, u64>) -> String {
    let words = text.split_inclusive(|letter: char| !letter.is_ascii_alphanumeric());
    let shorten = |word: &str| {
        let (id, rest) = word.split_at_checked(ID_DIGITS)?;
        let (client, digits) = (owners.get(id)?, id.get(..SHOWN_DIGITS)?);
        Some(format!("{digits}… of client {client}{rest}"))
    };
    let words = words.map(|word| shorten(word).unwrap_or_else(|| word.to_owned()));
    words.collect()
}

#[cfg(test)]
mod tests {
    use super::super::catalog::Check;
    use super::super::test_histories::story;
    use super::*;

    #[test]
    fn name_clients_says_who_held_the_lock() {
        let (one, other) = ("a1".repeat(16), "b2".repeat(16));
        // Process 12 is client 2, after a request with an unknown outcome.
        let lines = format!(
            r#"12 n1 acquire {{"lease":"{one}"}} -> null
               7 n1 acquire {{"lease":"{other}"}} -> null"#
        );
        let history = story("lock/3", &lines);
        let record = GrantHistory::read(&history).unwrap();
        let overlaps = Overlaps::of_beliefs(&record);
        let mut checks = [Check::HolderOverlap.record(&history, &overlaps.report, &[])];
        name_holders(&mut checks[0], &record, &overlaps, 10, true);
        name_clients(&history, 10, &mut checks);
        let expected = r#"two clients held the lock "lock/3" at once: client 2 and client 7"#;
        assert_eq!(checks[0].violation.as_deref(), Some(expected));
        let words = checks[0].first_finding();
        assert!(
            words.contains("went to lease b2b2b2… of client 7 by"),
            "{words}"
        );
        assert!(!checks[0].explanation.contains(&one));
    }
}
