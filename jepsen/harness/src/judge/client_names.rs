//! Rewrites what the checks on locks have found, so that it names clients. The checks know only leases and processes.

use std::collections::HashMap;

use jepsen_checker::lock_checks::GrantHistory;
use jepsen_checker::{History, Malformed, Operation};

use crate::run_directory::{CheckResult, FindingRecord, TWO_HOLDERS};
use crate::system::RENEW_HAS_NO_KEY;

/// The checks whose findings consist of two grants of one lock.
const OF_OVERLAPS: [&str; 2] = ["early expiry", "holder overlap"];
const ID_DIGITS: usize = 32;
/// Enough of a lease's id to find it in the history.
const SHOWN_DIGITS: usize = 6;

/// The process `p` of the history belongs to the client `p % clients`.
pub(super) fn name_clients(
    history: &History,
    clients: u64,
    is_adapter: bool,
    checks: &mut [CheckResult],
) -> Result<(), Malformed> {
    let client_of = |operation: &Operation| operation.client % clients;
    let mut owners: HashMap<&str, u64> = HashMap::new();
    for operation in history.operations() {
        let lease = operation.input.field("lease").and_then(|id| id.as_str());
        owners.extend(lease.map(|lease| (lease, client_of(operation))));
    }
    for check in checks.iter_mut().filter(|check| check.invalidates_run()) {
        check.explanation = shorten_leases(&check.explanation, &owners);
        for finding in &mut check.findings {
            finding.words = shorten_leases(&finding.words, &owners);
        }
        if OF_OVERLAPS.contains(&&*check.check) {
            let record = GrantHistory::read(history)?;
            for finding in &mut check.findings {
                name_two_holders(&record, finding, is_adapter, client_of);
            }
        }
    }
    Ok(())
}

fn name_two_holders(
    record: &GrantHistory<'_>,
    finding: &mut FindingRecord,
    is_adapter: bool,
    client_of: impl Fn(&Operation) -> u64,
) {
    let history = record.history;
    let grants = record.grants.iter().filter_map(|grant| {
        let acquire = history.operation(grant.operation);
        let is_evidence = finding
            .lines
            .contains(&history.event(acquire.invocation).line);
        let is_its_lock = finding.words.starts_with(&format!("{} ", grant.lock));
        (is_evidence && is_its_lock).then(|| (grant, client_of(acquire)))
    });
    let [(first, one), (_, other)] = grants.collect::<Vec<_>>()[..] else {
        return;
    };
    let lock = &first.lock;
    let holders = if one == other {
        format!("two leases of client {one} {TWO_HOLDERS} {lock} at once")
    } else {
        format!("two clients {TWO_HOLDERS} {lock} at once: client {one} and client {other}")
    };
    finding.words = format!("{holders}; {}", finding.words);
    if is_adapter && record.renewals.iter().any(|it| it.holder == first.holder) {
        finding.words += &format!(". The first lease was renewed. Note that {RENEW_HAS_NO_KEY}");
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
    use jepsen_checker::lock_checks::holder_overlap;

    use super::super::record_report;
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
        let report = holder_overlap(&GrantHistory::read(&history).unwrap());
        let mut checks = [record_report(&history, &report)];
        name_clients(&history, 10, true, &mut checks).unwrap();
        let expected = r#"two clients held the lock "lock/3" at once: client 2 and client 7"#;
        assert_eq!(checks[0].describe_two_holders(), Some(expected));
        let words = checks[0].first_finding();
        assert!(
            words.contains("went to lease b2b2b2… of client 7 by"),
            "{words}"
        );
        assert!(!checks[0].explanation.contains(&one));
    }
}
