//! The check `coverage`: a run is valid only if it could have failed. Its faults must have happened and met requests, and
//! enough operations must have succeeded. [`super::reach`] adds where they must have succeeded.

use std::collections::BTreeSet;

use jepsen_checker::{EventIndex, History, Malformed, Operation};

use super::{RunRecord, new_result};
use crate::history::{count_operations, workload_of};
use crate::nemesis::HEALED;
use crate::run_directory::{CheckResult, FaultOutcome, FaultRecord, RunVerdict};

/// How many grants each workload on locks needs.
const MIN_GRANTS: u64 = 5;
/// How many operations of each workload on data must succeed before everything is healed. With fewer, the system was
/// simply down during the faults, and the run proves nothing.
const MIN_SUCCESSES_UNDER_FAULTS: usize = 5;

/// Names each kind of gap once.
pub(super) fn check(run: &RunRecord<'_>, cut_short: Vec<String>) -> Result<CheckResult, Malformed> {
    // These reasons come first, because they explain the other gaps.
    let mut missing = cut_short;
    let (mut absent, mut details, mut idle) = (Vec::new(), Vec::new(), Vec::new());
    for name in run.expected_faults {
        // Any fault of a group is enough.
        let mut expected = run
            .recorded
            .faults
            .iter()
            .filter(|fault| fault.group == *name || fault.fault == *name);
        let is_installed = |fault: &&FaultRecord| fault.outcome == FaultOutcome::Installed;
        let mut installed = expected.clone().filter(is_installed).peekable();
        if installed.peek().is_none() {
            absent.push(format!("`{name}`"));
            let why = expected.find_map(|fault| fault.reason.as_deref());
            details.extend(why.map(|why| (name, why)));
        } else if !installed.any(|fault| has_met_requests(fault, run.history)) {
            idle.push(format!("`{name}`"));
        }
    }
    match (&absent[..], &details[..]) {
        ([], _) => {}
        ([only], []) => missing.push(format!("the planned fault {only} did not happen")),
        ([only], [(_, why)]) => {
            missing.push(format!("the planned fault {only} did not happen: {why}"))
        }
        _ => missing.push(format!(
            "the planned faults {} did not happen",
            absent.join(", ")
        )),
    }
    if !idle.is_empty() {
        let idle = idle.join(", ");
        missing.push(format!(
            "no request to a working system met the fault {idle}"
        ));
    }
    let least = (run.time.as_secs() / 2).clamp(5, 50);
    let counts = count_operations(run.history);
    let functions: BTreeSet<&str> = run
        .workloads
        .iter()
        .flat_map(|workload| workload.required_functions())
        .copied()
        .collect();
    let (mut rare_functions, mut few_grants, mut few_successes) =
        (Vec::new(), Vec::new(), Vec::new());
    for function in &functions {
        let succeeded: u64 = counts
            .iter()
            .filter(|count| count.function == **function)
            .map(|count| count.ok)
            .sum();
        if succeeded < least {
            rare_functions.push(format!("{succeeded} of `{function}`"));
        }
    }
    let healed = run.history.last_remark(HEALED);
    for workload in run.workloads {
        let name = workload.into_str();
        if workload.data_check().is_none() {
            let acquires = counts
                .iter()
                .filter(|count| count.workload == name)
                .find(|count| count.function == "acquire");
            let grants = acquires.map_or(0, |count| count.ok);
            if grants < MIN_GRANTS {
                few_grants.push(format!("{grants} in `{name}`"));
            }
            continue;
        }
        let before = |end: EventIndex| healed.is_none_or(|healed| end < healed);
        let count = run
            .history
            .operations()
            .iter()
            .filter(|operation| {
                operation.answer().is_some()
                    && workload_of(operation) == Some(name)
                    && operation.completion.is_some_and(before)
            })
            .count();
        if count < MIN_SUCCESSES_UNDER_FAULTS {
            few_successes.push(format!("{count} in `{name}`"));
        }
    }
    for (what, gaps) in [
        (format!("{least} requests succeeded"), rare_functions),
        (format!("{MIN_GRANTS} locks were granted"), few_grants),
        (
            format!(
                "{MIN_SUCCESSES_UNDER_FAULTS} operations succeeded before everything was healed"
            ),
            few_successes,
        ),
    ] {
        if !gaps.is_empty() {
            missing.push(format!("fewer than {what}: {}", gaps.join(", ")));
        }
    }
    missing.extend(run.recorded.reach.find_gaps(run.history)?);
    let examined = run.expected_faults.len() + functions.len();
    if examined == 0 {
        missing.push("nothing was planned".to_owned());
    }
    let promise = "the run could have failed: the planned faults met requests, every node served, and clients met each other";
    let (verdict, mut explanation) = if missing.is_empty() {
        (RunVerdict::Valid, format!("{examined} examined"))
    } else {
        (RunVerdict::Unknown, missing.join("; "))
    };
    if absent.len() > 1 {
        explanation.extend(details.iter().map(|(name, why)| format!("\n{name}: {why}")));
    }
    let mut result = new_result("coverage", promise, verdict, explanation);
    result.examined = examined as u64;
    Ok(result)
}

/// Whether a request was under way during the fault, after the system had begun to work.
fn has_met_requests(fault: &FaultRecord, history: &History) -> bool {
    let is_request = |it: &&Operation| history.event(it.invocation).node.is_some();
    let mut requests = history.operations().iter().filter(is_request);
    let end_ns = |it: &Operation| history.completion(it).and_then(|event| event.time_ns);
    let is_early_success =
        |it: &Operation| it.answer().is_some() && end_ns(it) <= Some(fault.end_ns);
    requests.clone().any(is_early_success)
        && requests.any(|it| {
            history.time_ns(it.invocation) < Some(fault.end_ns)
                && end_ns(it).is_none_or(|end_ns| end_ns > fault.begin_ns)
        })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::test_histories::{fault, history};
    use super::*;

    #[test]
    fn has_met_requests_needs_a_request_and_an_earlier_success() {
        let history = history(&[
            (1, 3, json!({}), json!({"type": "fail"})),
            (4, 5, json!({}), json!({})),
            (8, 11, json!({}), json!({"type": "info"})),
        ]);
        for (began, ended, has_met) in [
            (1, 2, false),
            (4, 6, true),
            (6, 7, false),
            (9, 10, true),
            (12, 13, false),
        ] {
            let fault = fault("kill", "n1", began, ended);
            assert_eq!(has_met_requests(&fault, &history), has_met, "{began}");
        }
    }
}
