//! Checks requests for one of several locks by what their clients were told.

use std::collections::HashMap;

use itertools::Itertools;
use jepsen_checker::lock_operation::{LockAnswer, LockReader, is_one_of};
use jepsen_checker::{CheckReport, History, Malformed};

use crate::history::locks_of;

/// A cluster that `is_restored` has forgotten requests, so a repeat may get another lock.
pub(super) fn check(history: &History, is_restored: bool) -> Result<CheckReport, Malformed> {
    let promise =
        "a request for one of several locks gets exactly one of them, and a retry gets the same";
    let mut report = CheckReport::new("one of several", promise);
    let mut reader = LockReader::new(history);
    let mut first_grants = HashMap::new();
    for operation in history.operations().iter().filter(|it| is_one_of(it)) {
        let read = reader.read(operation)?;
        let Some(acquire) = read.filter(|it| matches!(it.answer, LockAnswer::Ok { .. })) else {
            continue;
        };
        report.examined += 1;
        let asked = locks_of(None, &operation.input);
        let holder = &acquire.holder;
        let got = acquire.locks.iter().map(|lock| &lock.name).join(" and ");
        if !matches!(&acquire.locks[..], [one] if asked.contains(&&one.name)) {
            let asked = asked.iter().join(", ");
            report.find(
                [acquire.id],
                format!("{holder} asked for one of {asked}, and got {got}"),
            );
        }
        let (first, had) = first_grants
            .entry((holder.clone(), acquire.request.clone()))
            .or_insert_with(|| (acquire.id, got.clone()));
        if *had != got && !is_restored {
            let words = format!("{holder} got {had}, and {got} when it retried the request");
            report.find([*first, acquire.id], words);
        }
    }
    Ok(report.conclude("no request for one of several locks was granted"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::test_histories::history;
    use super::*;

    #[test]
    fn check_finds_other_and_further_locks() {
        let grant = |second, names: &[&str]| {
            let asked =
                json!({"lease": "x", "one_of": true, "locks": [{"name": "a"}, {"name": "b"}]});
            let locks: Vec<_> = names
                .iter()
                .map(|name| json!({"name": name, "token": 1}))
                .collect();
            let request = json!({"key": null, "value": asked, "request": "r"});
            (
                second,
                second + 1,
                request,
                json!({"key": null, "value": {"locks": locks}}),
            )
        };
        for (lines, findings) in [
            (vec![grant(1, &["b"]), grant(3, &["b"])], 0),
            (vec![grant(1, &["b"]), grant(3, &["a"])], 1),
            (vec![grant(1, &["a", "b"])], 1),
            (vec![grant(1, &["c"])], 1),
        ] {
            let report = check(&history(&lines), false).unwrap();
            assert_eq!(
                (report.examined, report.findings_in_all),
                (lines.len(), findings),
                "{lines:?}"
            );
        }
    }
}
