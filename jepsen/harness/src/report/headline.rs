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
                reason: "This run was not judged.".to_owned(),
                next: "It was killed or has failed. See what it printed, and repeat it.",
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
                    "This run had no faults. Repeat it with faults."
                } else {
                    "One run can miss a rare bug. Try other seeds, a longer --time, and what this run left out."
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
        name => format!("the check “{name}” could not decide: {why}"),
    }
}

fn next_if_invalid(run: &RunDescription, check: &CheckResult) -> &'static str {
    if check.check == NODES_CHECK {
        "Read the end of the node's log, under “Details”."
    } else if run.system == crate::system::PALISADE {
        "Read the evidence, and keep this folder: a repeated run may not find the violation again."
    } else {
        "Read the evidence, and make sure that the adapter's answers in it are true. If they are, the system has broken its promise."
    }
}

fn next_if_unknown(check: &CheckResult) -> &'static str {
    let Some(gap) = check.gap else {
        return "Repeat the run. If a search ran out of time or memory, use fewer --clients. Otherwise use a longer --time.";
    };
    match gap {
        GapKind::ClientsDidNotMeet => {
            "Repeat the run with more --clients or a higher --rate. If that does not help, look at the \
             answers in history.jsonl."
        }
        GapKind::NothingToJudge => {
            "Repeat the run with a longer --time or more --clients. If that does not help, look at the answers in \
             history.jsonl: the system may never do what this check needs."
        }
        GapKind::NodeDidNotServe => {
            "See under “Details” why operations failed. If healthy nodes of this system refuse all \
             requests, add \"some_nodes_refuse\": true to the adapter's `info`."
        }
        GapKind::FaultNotHealed => "Heal the cluster yourself now. Then repeat the run.",
        GapKind::FaultCommandFailed => {
            "Correct the command: commands.log has its output. Then repeat the run."
        }
        GapKind::AdapterMistake => {
            "Correct the adapter, and repeat the run. This run says nothing about the system."
        }
        GapKind::Interrupted => "Repeat the run, and let it end by itself.",
        GapKind::OutOfTime => {
            "Repeat the run on a less busy machine, or with a longer --within. If it happens again, look in the nodes' logs for what takes so long."
        }
        GapKind::MachineTooBusy => "Repeat the run on a less busy machine.",
        GapKind::WaitsForLeases => {
            "Repeat the run with --workload lock. If no lock is granted then either, the system does not recover."
        }
        GapKind::FaultNotCounted => {
            "See under “Details” why operations failed. If the system is only slow, repeat the run with a longer --time."
        }
        GapKind::LongHoldInDoubt => {
            "Repeat the run without --within, and let it end by itself. Make sure that the adapter answers `lock_held` and `was_held`."
        }
        GapKind::ClientFailed => {
            "Find out why the client ended or hung: the terminal shows what it printed. Then repeat the run."
        }
        GapKind::FaultByHandMissing => {
            "Repeat the run. Type a name when you cause a fault, and an empty line when you have healed it."
        }
        GapKind::FaultMissing => {
            "Repeat the run with a longer --time or fewer faults. If a fault was skipped, the check “coverage” says why."
        }
        GapKind::NoCheck => {
            "Repeat the run with a stronger --isolation, another workload, or other faults."
        }
        GapKind::NotRecovered => {
            "Make sure that all faults are healed, and see under “Details” why operations failed. Then repeat the run."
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
