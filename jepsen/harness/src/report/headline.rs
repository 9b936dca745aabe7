//! The first lines of a report: the reason for the verdict in one sentence, and what to do next.

use super::shorten;
use crate::gap::GapKind;
use crate::run_directory::{
    ADAPTER_CHECK, COVERAGE_CHECK, CheckResult, NODES_CHECK, Results, RunDescription, RunVerdict,
};

const MAX_REASON_CHARS: usize = 240;

pub(super) struct Headline {
    pub(super) reason: String,
    pub(super) next: &'static str,
}

impl Headline {
    pub(super) fn new(run: &RunDescription, results: Option<&Results>) -> Self {
        let Some(results) = results else {
            return Headline {
                reason: "This run was not checked.".to_owned(),
                next: "It was killed or failed. Check its output, and run it again.",
            };
        };
        let deciding = results
            .checks
            .iter()
            .filter(|check| check.counts && check.verdict == results.verdict)
            // The coverage says why a run was cut short, which is why other checks have seen too little.
            .min_by_key(|check| check.check != COVERAGE_CHECK);
        match (results.verdict, deciding) {
            (RunVerdict::Invalid, Some(check)) => Headline {
                reason: sentence(&reason_if_invalid(check)),
                next: next_if_invalid(run, check),
            },
            (RunVerdict::Unknown, Some(check)) => Headline {
                reason: sentence(&format!(
                    "the verdict is unknown, because {}",
                    reason_if_unknown(check)
                )),
                next: next_if_unknown(check),
            },
            _ => Headline {
                reason: sentence(&results.why),
                next: if results.faults.is_empty() {
                    "This run had no faults. Rerun it with faults."
                } else {
                    "One run can miss a rare bug. Try other seeds, a longer --time, and the workloads and faults that this run left out."
                },
            },
        }
    }
}

fn first_clause(text: &str) -> &str {
    text.split("; ").next().unwrap_or(text)
}

fn reason_if_invalid(check: &CheckResult) -> String {
    let finding = first_clause(check.first_finding());
    match &check.violation {
        Some(violation) => violation.clone(),
        None => format!("the check “{}” failed: {finding}", check.check),
    }
}

fn reason_if_unknown(check: &CheckResult) -> String {
    let why = first_clause(check.summary());
    match &*check.check {
        COVERAGE_CHECK | ADAPTER_CHECK => why.to_owned(),
        name if check.gap == Some(GapKind::NothingToJudge) => {
            format!("the check “{name}” had {why}")
        }
        name => format!("the check “{name}” was inconclusive: {why}"),
    }
}

fn next_if_invalid(run: &RunDescription, check: &CheckResult) -> &'static str {
    if check.check == NODES_CHECK {
        "Read the end of the node's log, under “Details”."
    } else if run.system == crate::system::PALISADE {
        "Read the evidence, and keep this directory: another run may not reproduce the violation."
    } else {
        "Read the evidence, and verify that the adapter reported these responses correctly. If it did, the system violated its guarantee."
    }
}

fn next_if_unknown(check: &CheckResult) -> &'static str {
    let Some(gap) = check.gap else {
        return "Rerun the test. If a search ran out of time or memory, use fewer --clients. Otherwise use a longer --time.";
    };
    match gap {
        GapKind::ClientsDidNotMeet => {
            "Rerun the test with more --clients or a higher --rate. If that does not help, look at the \
             responses in history.jsonl."
        }
        GapKind::SearchDidNotStart => {
            "See under “Details” why acquires failed. If the clients only start slowly, rerun the test with fewer --clients."
        }
        GapKind::NothingToJudge => {
            "Rerun the test with a longer --time or more --clients. If that does not help, look at the responses in \
             history.jsonl: the system may never exercise this check."
        }
        GapKind::NodeDidNotServe => {
            "See under “Details” why operations failed. If healthy nodes of this system reject all \
             requests, add \"some_nodes_refuse\": true to the adapter's `info`."
        }
        GapKind::FaultNotHealed => {
            "The fault may still be active: heal the cluster manually now. Then rerun the test."
        }
        GapKind::FaultCommandFailed => {
            "Fix the command: commands.log has its output. Then rerun the test."
        }
        GapKind::AdapterMistake => {
            "Fix the adapter, and rerun the test. This run says nothing about the system."
        }
        GapKind::Interrupted => "Rerun the test without interrupting it.",
        GapKind::OutOfTime => {
            "Rerun the test on a less busy machine, or with a longer --within. If it happens again, look in the nodes' logs for what takes so long."
        }
        GapKind::MachineTooBusy => "Rerun the test on a less busy machine.",
        GapKind::WaitsForLeases => {
            "Rerun the test with --workload lock. If no lock is granted then either, the system does not recover."
        }
        GapKind::FaultNotCounted => {
            "See under “Details” why operations failed. If the system is only slow, rerun the test with a longer --time."
        }
        GapKind::LongHoldInDoubt => {
            "Rerun the test without --within, and do not interrupt it. Make sure that the adapter returns `lock_held` and `was_held`."
        }
        GapKind::ClientFailed => {
            "Find out why the client exited or hung: the terminal shows what it printed. Then rerun the test."
        }
        GapKind::FaultByHandMissing => {
            "Rerun the test. Type a name when you inject a fault, and an empty line when you have healed it."
        }
        GapKind::FaultMissing => {
            "Rerun the test with a longer --time or fewer faults. If a fault was skipped, the check “coverage” says why."
        }
        GapKind::NoCheck => {
            "Rerun the test with a stronger --isolation, another workload, or other faults."
        }
        GapKind::NotRecovered => {
            "Make sure that all faults are healed, and see under “Details” why operations failed. Then rerun the test."
        }
    }
}

fn sentence(text: &str) -> String {
    let mut letters = text.trim_end_matches('.').chars();
    let first = letters.next().into_iter().flat_map(char::to_uppercase);
    shorten(
        &first.chain(letters).chain(['.']).collect::<String>(),
        MAX_REASON_CHARS,
    )
}
