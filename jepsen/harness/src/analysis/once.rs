//! Checks runs by what their candidates were told.

use std::collections::{BTreeMap, HashMap};

use jepsen_checker::lock_operation::{LockAnswer, LockFunction, LockReader};
use jepsen_checker::{CheckReport, History, Malformed, OperationId, Value};

#[derive(Default)]
struct Run {
    /// The acquire of each attempt, by its fencing token.
    attempts: BTreeMap<u64, OperationId>,
    /// Each success that was sent: the fencing token, the operation, and whether the cluster has confirmed it.
    successes: Vec<(u64, OperationId, bool)>,
    /// An acquire that was answered with `run_done`.
    done: Option<OperationId>,
}

pub(super) fn check(history: &History) -> Result<CheckReport, Malformed> {
    let promise = "a run has no attempt after its success, and is over only after a success";
    let mut report = CheckReport::new("once", promise);
    let mut reader = LockReader::new(history);
    let mut runs: BTreeMap<String, Run> = BTreeMap::new();
    let mut run_of_holder = HashMap::new();
    for operation in history.operations() {
        let Some(read) = reader.read(operation)? else {
            continue;
        };
        if let (Some(lock), Some(run)) = (&operation.key, operation.input.field("once")) {
            run_of_holder.insert(read.holder.clone(), format!("the run {run} of {lock}"));
        }
        let (Some(name), Some(lock)) = (run_of_holder.get(&read.holder), read.locks.first()) else {
            continue;
        };
        let run = runs.entry(name.clone()).or_default();
        let is_success = operation.input.field("result") == Some(&Value::text("succeeded"));
        match (read.function, &read.answer, lock.token) {
            (LockFunction::Acquire, LockAnswer::Ok { .. }, Some(token)) => {
                run.attempts.insert(token, read.id);
            }
            (_, LockAnswer::Failed { code, .. }, _) if code == "run_done" => {
                run.done = Some(read.id)
            }
            // The candidates allow any number of attempts.
            (_, LockAnswer::Failed { code, .. }, _) if code == "run_failed" => {
                report.find([read.id], format!("{name} was given up"));
            }
            (_, LockAnswer::Ok { .. } | LockAnswer::Unknown, Some(token)) if is_success => {
                let is_confirmed = read.answer != LockAnswer::Unknown;
                run.successes.push((token, read.id, is_confirmed));
            }
            _ => {}
        }
    }
    for (name, run) in &runs {
        check_run(name, run, &mut report);
    }
    Ok(report.conclude("no run has succeeded"))
}

fn check_run(name: &str, run: &Run, report: &mut CheckReport) {
    let last = run.attempts.last_key_value();
    if let Some((token, success, _)) = run
        .successes
        .iter()
        .find(|(.., is_confirmed)| *is_confirmed)
    {
        report.examined += 1;
        if let Some((_, later)) = last.filter(|(last, _)| *last > token) {
            let words = format!("{name} had another attempt after its success");
            report.find([*success, *later], words);
        }
    }
    let is_of_last_attempt = |token| last.is_some_and(|(last, _)| last == token);
    if let Some(done) = run.done
        && !run.successes.iter().any(|it| is_of_last_attempt(&it.0))
    {
        let words = format!("{name} is done, but its last attempt has recorded no success");
        report.find([done], words);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::test_histories::history;
    use super::*;

    #[test]
    fn check_finds_runs_that_are_repeated_or_skipped() {
        let start = |at, answer| {
            let request = json!({"value": {"lease": format!("l{at}"), "once": "v1"}});
            (at, at + 1, request, answer)
        };
        let attempt = |at| start(at, json!({"value": {"token": at}}));
        let done = || start(9, json!({"type": "fail", "error": {"code": "run_done"}}));
        let finish = |token: u64, result: &str, outcome: &str| {
            let value = json!({"lease": format!("l{token}"), "token": token, "result": result});
            let request = json!({"f": "release", "value": value});
            (token + 2, token + 3, request, json!({"type": outcome}))
        };
        for (first, rest, findings) in [
            (("succeeded", "ok"), vec![done()], 0),
            (("succeeded", "info"), vec![done()], 0),
            (("succeeded", "info"), vec![attempt(5)], 0),
            (("succeeded", "ok"), vec![attempt(5)], 1),
            (("succeeded", "info"), vec![attempt(5), done()], 1),
            (("succeeded", "fail"), vec![done()], 1),
            (("failed", "ok"), vec![done()], 1),
        ] {
            let lines = [vec![attempt(1), finish(1, first.0, first.1)], rest].concat();
            let report = check(&history(&lines)).unwrap();
            assert_eq!(report.findings_in_all, findings, "{lines:?}");
        }
    }
}
