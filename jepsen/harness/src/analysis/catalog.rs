//! The list of checks, and the rule for all of them: **a check that had nothing to examine has not passed.**
//!
//! Each check needs *cases*, in which a wrong system would have shown itself. Without any, its verdict is unknown, and so
//! is the run's. But if the run has none of the workloads that bring about such cases, the check does not count.

use itertools::Itertools;
use jepsen_checker::{CheckReport, Conclusion, History, OperationId};

use super::expiry::UNDECIDED;
use crate::gap::GapKind;
use crate::history::{TRIAL, locks_of};
use crate::run_directory::{CheckResult, FindingRecord, NODES_CHECK, RunVerdict};
use crate::workload::Workload;

macro_rules! checks {
    ($($name:ident $text:literal [$($workload:ident),*] $noun:literal $rest:literal $violation:literal;)*) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(super) enum Check {
            $($name,)*
        }

        impl Check {
            const NAMES: &[&str] = &[$($text,)*];

            pub(super) fn name(self) -> &'static str {
                Self::NAMES[self as usize]
            }

            /// The workloads that bring about its cases. Empty if every run to which the check applies must have them.
            fn workloads(self) -> &'static [Workload] {
                match self { $(Check::$name => &[$(Workload::$workload),*],)* }
            }

            fn describe_case(self, ending: &str) -> String {
                match self { $(Check::$name => format!("{}{ending} {}", $noun, $rest),)* }
            }

            /// What has happened if the check fails, in plain words.
            pub(super) fn violation(self) -> &'static str {
                match self { $(Check::$name => $violation,)* }
            }
        }
    };
}

// Columns: variant, name, workloads, a case as a noun and the rest, violation. `Data` has the name of its workload.
checks! {
    HolderOverlap "holder overlap" [] "request" "for a lock that another client held" "two clients held a lock at once";
    EarlyExpiry "early expiry" [LateHolders] "request" "for a held lock in the second half of its TTL" "a lock was granted again before its lease had expired";
    Expiry "expiry" [Lock, LateHolders, LeaseChurn, Election] "abandoned lock" "that became free again" "an abandoned lock never became free";
    ConfirmedOverlap "confirmed overlap" [] "hold" "that its client confirmed" "a client still believed that it held a lock after another had acquired it";
    AutomaticRenewal "automatic renewal" [] "trial" "with a healthy holder" "a lock was granted again while its holder was healthy";
    Handoff "handoff" [] "trial" "with a contended lock" "a client kept waiting for a lock that should have been free";
    Fencing "fencing" [] "grant" "of a lock that had been granted before" "a fencing token was missing, duplicated, or smaller than an earlier one";
    ReadsOfHolders "reads of holders" [LateHolders, LongHolds, Election] "read" "of a held lock" "a read did not show the holder of a lock";
    FenceChecks "fence checks" [] "check" "of a superseded fencing token" "a node called a superseded fencing token current";
    OneOf "one of several" [] "grant" "of one of several locks" "a request for one of several locks got a wrong lock, or more than one";
    Once "once" [] "run" "that succeeded" "a job ran again after its success, or was marked as done without one";
    GuardedResource "guarded resource" [] "write" "with a fencing token" "a resource that checks fencing tokens lost an update";
    UnguardedResource "unguarded resource" [FencedCounter] "lost update" "without a fencing token" "a resource without fencing lost no update";
    QueueOrder "queue order" [LongWaits] "request" "that waited at a healthy node" "a request overtook one that had waited longer";
    Specification "specification" [] "command" "in the nodes' logs" "the nodes disagree about their log, or applied a command against the rules";
    Answers "answers" [] "response" "with a position in the log" "a client got a response that the log does not explain";
    Terms "terms" [] "command" "with a term" "a term had two leaders, or the terms in the log went backwards";
    Events "events" [] "event" "that a subscription received" "a subscription missed an event, or got a wrong one";
    Locks "linearizability" [] "successful operation" "on locks" "a response contradicts the other responses";
    Data "" [] "read" "that saw a write of another client" "a response contradicts the other responses";
    Transactions "transactions" [] "read" "that saw a write of another client" "transactions disturbed each other more than their isolation level allows";
    Bank "bank" [] "read" "that saw a transfer of another client" "money appeared or disappeared, or a balance was negative";
    LostElements "acknowledged elements" [] "element" "that a read after the faults had to show" "an acknowledged element was lost";
    LostTransfers "acknowledged transfers" [] "read" "that had to show all earlier transfers" "an acknowledged transfer was lost";
    Recovery "recovery" [] "operation" "after the faults" "the system did not recover after all faults were healed";
}

/// The names of the checks that can find a violation.
pub(crate) fn check_names() -> Vec<&'static str> {
    let on_data = Workload::ALL.iter().filter(|it| it.data_check().is_some());
    let names = Check::NAMES.iter().copied().filter(|it| !it.is_empty());
    let all = names
        .chain(on_data.map(|it| it.into_str()))
        .chain([NODES_CHECK]);
    all.unique().collect()
}

impl Check {
    /// Applies the rule to a result that had so many `cases`, in a run with these workloads.
    pub(super) fn conclude(
        self,
        mut result: CheckResult,
        cases: usize,
        workloads: &[Workload],
    ) -> CheckResult {
        result.examined = cases as u64;
        result.needs = Some(self.describe_case("s"));
        match (result.verdict, cases) {
            (RunVerdict::Invalid, _) => {
                result.violation.get_or_insert(self.violation().to_owned());
            }
            // The only abandoned lock may be the one that is stuck.
            (RunVerdict::Unknown, _) if result.explanation.starts_with(UNDECIDED) => {}
            (_, 0) => {
                let mut words = format!("nothing to check: no {}", self.describe_case(""));
                let wanted = self.workloads();
                if !wanted.is_empty() && !wanted.iter().any(|it| workloads.contains(it)) {
                    result.counts = false;
                    words += &format!("; try --workload {}", wanted[0].into_str());
                }
                result.set_summary(words);
                result.verdict = RunVerdict::Unknown;
                result.gap = Some(GapKind::NothingToJudge);
            }
            (RunVerdict::Valid, 1) => result.set_summary(format!("1 {}", self.describe_case(""))),
            (RunVerdict::Valid, _) => {
                result.set_summary(format!("{cases} {}", self.describe_case("s")));
            }
            (RunVerdict::Unknown, _) => {}
        }
        result
    }

    /// Like [`Self::conclude`], for a report whose `examined` counts the cases.
    pub(super) fn record(
        self,
        history: &History,
        report: &CheckReport,
        workloads: &[Workload],
    ) -> CheckResult {
        let verdict = RunVerdict::from(&report.conclusion);
        let explanation = match &report.conclusion {
            Conclusion::Pass => String::new(),
            Conclusion::Fail => {
                let findings = report.findings.iter().map(|it| &it.words).join("\n  ");
                format!("{} found\n  {findings}", report.findings_in_all)
            }
            Conclusion::Unknown(why) => why.clone(),
        };
        let mut result = CheckResult::new(self.name(), report.promise, verdict, explanation);
        let findings = report.findings.iter();
        result.findings = findings
            .map(|finding| new_finding(history, finding.words.clone(), &finding.operations))
            .collect();
        if let (RunVerdict::Invalid, Some(first)) = (verdict, report.findings.first()) {
            result.violation = Some(add_key(self.violation(), history, &first.operations));
        }
        self.conclude(result, report.examined, workloads)
    }
}

/// Adds the lock or key of these operations, if they have only one.
pub(super) fn add_key(violation: &str, history: &History, operations: &[OperationId]) -> String {
    let operations = operations.iter().map(|id| history.operation(*id));
    let mut keys = operations.flat_map(|it| locks_of(it.key.as_ref(), &it.input));
    match keys.all_equal_value() {
        Ok(key) => format!("{violation}: {key}"),
        Err(_) => violation.to_owned(),
    }
}

pub(super) fn new_finding(
    history: &History,
    words: String,
    operations: &[OperationId],
) -> FindingRecord {
    let mut operations = operations.iter().map(|id| history.operation(*id));
    let own_events = operations.clone().flat_map(|it| it.events());
    let lines = own_events.map(|event| history.event(event).line).collect();
    let lock = operations.find_map(|it| it.key.as_ref());
    let mut events = history.events().iter();
    let trial = events.find(|it| &*it.function == TRIAL && it.key.as_ref() == lock);
    FindingRecord {
        words,
        lines,
        trial: trial.map(|it| it.value.to_plain_text()),
    }
}

#[cfg(test)]
mod tests {
    use super::RunVerdict::{Invalid, Unknown, Valid};
    use super::Workload::{Lock, Once};
    use super::*;

    #[test]
    fn a_check_without_cases_has_not_passed() {
        for (found, cases, workload, verdict, counts, summary) in [
            (Valid, 14, Lock, Valid, true, "14 abandoned locks that"),
            (Valid, 1, Once, Valid, true, "1 abandoned lock that"),
            (Valid, 0, Lock, Unknown, true, "nothing to check: no"),
            (Valid, 0, Once, Unknown, false, "try --workload lock"),
            (Unknown, 2, Lock, Unknown, true, "why"),
            (Invalid, 0, Once, Invalid, true, "why"),
        ] {
            let result = CheckResult::new("expiry", "", found, "why".to_owned());
            let result = Check::Expiry.conclude(result, cases, &[workload]);
            assert_eq!((result.verdict, result.counts), (verdict, counts));
            assert!(result.summary().contains(summary), "{result:?}");
            assert_eq!(result.violation.is_some(), verdict == Invalid);
        }
    }
}
