//! Searches for an order of the operations that explains all answers. If there is none, describes the wrong answer.

use std::sync::Once;
use std::time::{Duration, Instant};

use jepsen_checker::explain::{operation_words, report_text};
use jepsen_checker::models::AnyModel;
use jepsen_checker::{
    Budget, EventIndex, History, LeadsTo, Malformed, Mistake, Operation, OperationId, Value,
    Verdict, Violation, cause, html,
};

use super::catalog::{add_key, new_finding};
use crate::command::message;
use crate::run_directory::{CheckResult, FindingRecord, RunVerdict};

/// How much memory the search may use.
const SEARCH_MEMORY_BYTES: u64 = 3 << 30;
/// A search that takes longer says so. If the run is invalid anyway, all further searches get only this time.
const SHORT_SEARCH: Duration = Duration::from_secs(3);

/// The searches of one run, which share their time.
pub(super) struct Searches {
    deadline: Instant,
    is_convicted: bool,
    /// An HTML page with the first illegal step that a search has found.
    pub(super) violation_page: Option<String>,
}

impl Searches {
    pub(super) fn new(deadline: Instant) -> Self {
        Searches {
            deadline,
            is_convicted: false,
            violation_page: None,
        }
    }

    pub(super) fn note_result(&mut self, check: &CheckResult) {
        if check.invalidates_run() {
            self.is_convicted = true;
            self.deadline = self.deadline.min(Instant::now() + SHORT_SEARCH);
        }
    }

    /// `facts` are shown on the page of a violation.
    pub(super) fn run(
        &mut self,
        model: &AnyModel,
        name: &str,
        promise: &str,
        history: &History,
        facts: &[(&str, String)],
    ) -> Result<CheckResult, Malformed> {
        let (began, notice) = (Instant::now(), Once::new());
        let should_stop = || {
            let left = self.deadline.saturating_duration_since(Instant::now());
            if began.elapsed() > SHORT_SEARCH && !left.is_zero() {
                let seconds = left.as_secs();
                notice.call_once(|| {
                    message(&format!("{name}: still searching, for up to {seconds} s"))
                });
            }
            left.is_zero()
        };
        let budget = Budget {
            steps: u64::MAX,
            memory_bytes: SEARCH_MEMORY_BYTES,
            stop: &should_stop,
        };
        let report = model.check(history, &budget)?;
        let explanation = report_text(history, &report).trim_end().to_owned();
        let mut searched = CheckResult::new(name, promise, RunVerdict::Unknown, explanation);
        match &report.verdict {
            Verdict::Valid { .. } => {
                searched.verdict = RunVerdict::Valid;
                searched.explanation.clear();
            }
            Verdict::Unknown(_) if self.is_convicted => {
                searched.explanation =
                    "the search was cut short, because another check had failed".to_owned();
            }
            Verdict::Unknown(_) => {}
            Verdict::Invalid(violation) => {
                searched.verdict = RunVerdict::Invalid;
                let plain = describe_plainly(history, history.operation(violation.stuck));
                searched.violation = plain.map(|it| add_key(it, history, &[violation.stuck]));
                searched.findings.push(describe_exactly(history, violation));
                let page = || html::page("first illegal step", history, &report, facts);
                self.violation_page.get_or_insert_with(page);
            }
        }
        Ok(searched)
    }
}

/// Says what it means that no order explains the answer of this operation.
fn describe_plainly(history: &History, wrong: &Operation) -> Option<&'static str> {
    if let Some((mistake, _)) = cause(history, wrong.id) {
        return Some(match mistake {
            Mistake::Lost => "an acknowledged write was lost",
            Mistake::Stale | Mistake::Missing => "a response missed an acknowledged write",
            Mistake::OutOfThinAir => "a node returned a value that nobody wrote",
            Mistake::AppliedTwice => "a request took effect twice",
        });
    }
    let is_yes = |answer: &Value| answer.field("was_held") != Some(&Value::Bool(false));
    // `locks::lock_history` writes a read like this.
    let is_read = history.error(wrong).and_then(Value::as_str) == Some("already_held");
    Some(
        match (&*wrong.function, wrong.answer().is_some_and(is_yes)) {
            ("acquire", true) => {
                "a lock was granted although it was held, or with an old fencing token"
            }
            ("acquire", false) if is_read => "a read named a holder that did not hold the lock",
            ("acquire", false) => "an acquire was rejected although nobody held the lock",
            ("release", true) => "a lease released a lock that it did not hold",
            ("renew", true) => "a lease was renewed after it had expired or been released",
            ("release", false) => "a release reported that its holder did not hold the lock",
            ("renew", false) => "a renewal reported that its lease had expired before its TTL",
            _ => return None,
        },
    )
}

fn describe_exactly(history: &History, violation: &Violation) -> FindingRecord {
    let stuck = violation.stuck;
    let why = violation
        .partial_linearizations
        .iter()
        .flat_map(|partial| &partial.alternatives)
        .find_map(|alternative| match &alternative.leads_to {
            LeadsTo::Refusal(reason) if alternative.origin.operation() == stuck => {
                Some(format!(": {reason}"))
            }
            _ => None,
        });
    let mut operation = operation_words(history, stuck);
    if returns_nothing(history.operation(stuck)) {
        operation += " -> nil";
    }
    let mut words = format!("no order explains {operation}{}", why.unwrap_or_default());
    let mut operations = vec![stuck];
    if let Some((mistake, contradicted)) = cause(history, stuck) {
        words += &cause_words(history, stuck, mistake, contradicted);
        operations.extend(contradicted);
    }
    new_finding(history, words, &operations)
}

/// Whether an operation without an argument, such as a read, was answered with nil.
fn returns_nothing(operation: &Operation) -> bool {
    operation.input.is_nil() && operation.answer().is_some_and(|answer| answer.is_nil())
}

/// Says what is wrong with an answer, which node gave it, and which change it contradicts.
fn cause_words(
    history: &History,
    wrong: OperationId,
    mistake: Mistake,
    contradicted: Option<OperationId>,
) -> String {
    let node = |id| history.node(history.operation(id)).unwrap_or("the system");
    let words = format!("; {mistake}: {} responded", node(wrong));
    let Some(change) = contradicted else {
        return format!("{words} what nobody wrote");
    };
    let time = |event: Option<EventIndex>| history.event(event?).time_ns;
    let ended = time(history.operation(change).completion);
    let since_ns = time(Some(history.operation(wrong).invocation))
        .zip(ended)
        .map_or(0, |(asked, ended)| asked.saturating_sub(ended));
    let (operation, by) = (history.operation(change), node(change));
    let what = format!("{} {}", operation.function, operation.input);
    let relation = match mistake {
        Mistake::AppliedTwice => "with the effect of",
        _ => "without",
    };
    let since = since_ns as f64 / 1e9;
    format!("{words} {relation} {what}, which {by} had acknowledged {since:.3} s before")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn searches_get_little_time_once_the_run_is_invalid() {
        for (verdict, counts, is_short) in [
            (RunVerdict::Invalid, true, true),
            (RunVerdict::Invalid, false, false),
            (RunVerdict::Unknown, true, false),
        ] {
            let mut searches = Searches::new(Instant::now() + Duration::from_secs(3_600));
            let check = CheckResult::new("fencing", "", verdict, String::new());
            searches.note_result(&CheckResult { counts, ..check });
            assert_eq!(searches.deadline <= Instant::now() + SHORT_SEARCH, is_short);
        }
    }
}
