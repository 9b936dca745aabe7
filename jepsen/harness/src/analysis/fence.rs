//! Verifies the checks of fencing tokens by what other clients had been told, without the log.

use itertools::Itertools;
use jepsen_checker::lock_checks::GrantHistory;
use jepsen_checker::lock_operation::Mode;
use jepsen_checker::{CheckReport, Value};

pub(super) fn check(record: &GrantHistory<'_>) -> CheckReport {
    let promise = "no node calls a fencing token current after a client was granted a later one";
    let mut report = CheckReport::new("fence checks", promise);
    let grants = record
        .grants
        .iter()
        .filter(|grant| grant.mode == Mode::Exclusive)
        .into_group_map_by(|grant| &grant.lock);
    for check in record.history.operations() {
        let verdict = check.answer().and_then(Value::as_str);
        let token = check.input.field("token").and_then(Value::as_count);
        let ("fence", Some(lock), Some(token), Some(verdict)) =
            (&*check.function, &check.key, token, verdict)
        else {
            continue;
        };
        let mut of_lock = grants.get(lock).into_iter().flatten();
        let later = of_lock.find(|it| it.token > Some(token) && it.completed < check.invocation);
        report.examined += usize::from(later.is_some());
        if let ("current", Some(later)) = (verdict, later) {
            let node = record.history.node(check);
            let (node, holder) = (node.unwrap_or("a node"), &later.holder);
            let words = format!(
                "{node} called the fencing token {token} of {lock} current, although {holder} had got a later one"
            );
            report.find([later.operation, check.id], words);
        }
    }
    report.conclude("no check of a superseded fencing token got a response")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::test_histories::history;
    use super::*;

    #[test]
    fn check_finds_a_superseded_token_called_current() {
        // The fencing token 7 is granted between the seconds 2 and 4.
        for (asked, token, verdict, expected) in [
            (5, 6, "current", (1, 1)),
            (3, 6, "current", (0, 0)),
            (5, 7, "current", (0, 0)),
            (5, 6, "superseded", (1, 0)),
        ] {
            let history = history(&[
                (2, 4, json!({}), json!({"value": {"token": 7}})),
                (
                    asked,
                    6,
                    json!({"f": "fence", "value": {"token": token}}),
                    json!({"value": verdict}),
                ),
            ]);
            let report = check(&GrantHistory::read(&history).unwrap());
            assert_eq!(
                (report.examined, report.findings_in_all),
                expected,
                "{report:?}"
            );
        }
    }
}
