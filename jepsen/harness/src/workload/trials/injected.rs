//! Reads from a history which faults its trials have injected.

use std::collections::HashMap;

use jepsen_checker::{History, Value};

use super::{FAULT_BEGINS, FAULT_ENDS};
use crate::history::TRIAL;
use crate::run_directory::{FaultOutcome, FaultRecord};

pub(crate) struct TrialFault {
    pub(crate) lock: Value,
    pub(crate) record: FaultRecord,
}

/// The last part of a trial's name, such as `delay-long`. `None` if the trial has no fault.
pub(crate) fn fault_name(trial: &str) -> Option<&str> {
    trial.splitn(3, '/').nth(2)
}

/// Returns at most one fault for each trial. A trial that has missed the moment of its fault has none.
pub(crate) fn injected_faults(history: &History) -> Vec<TrialFault> {
    let last_ns = history.events().last().and_then(|it| it.time_ns);
    let mut names: HashMap<&Value, &str> = HashMap::new();
    let mut faults: HashMap<&Value, FaultRecord> = HashMap::new();
    for event in history.events().iter().filter(|it| it.client().is_none()) {
        let (Some(lock), Some(words), Some(time_ns)) =
            (&event.key, event.value.as_str(), event.time_ns)
        else {
            continue;
        };
        match &*event.function {
            TRIAL => names.extend(fault_name(words).map(|name| (lock, name))),
            // Before a fault of the server, the delay of a response has such an event too. The later one counts.
            FAULT_BEGINS if let Some(name) = names.get(lock) => {
                let record = FaultRecord {
                    number: event.line,
                    fault: (*name).to_owned(),
                    group: "trial faults".to_owned(),
                    target: words.to_owned(),
                    nodes: Vec::new(),
                    outcome: FaultOutcome::Indeterminate,
                    begin_ns: time_ns,
                    end_ns: last_ns.unwrap_or(time_ns),
                    reason: None,
                    lost_bytes: None,
                };
                faults.insert(lock, record);
            }
            FAULT_ENDS if let Some(record) = faults.get_mut(lock) => {
                record.end_ns = time_ns;
                record.reason = event.error.as_ref().map(Value::to_plain_text);
                if record.reason.is_none() {
                    record.outcome = FaultOutcome::Installed;
                }
            }
            _ => {}
        }
    }
    let mut faults = Vec::from_iter(faults.into_iter().map(|(lock, record)| TrialFault {
        lock: lock.clone(),
        record,
    }));
    faults.sort_by_key(|it| it.record.number);
    faults
}

#[cfg(test)]
mod tests {
    use jepsen_checker::{Event, EventKind, FailMeaning, Process};

    use super::*;

    #[test]
    fn injected_faults_are_those_that_began() {
        let events = [
            ("healthy", TRIAL, "holder,rival/healthy-long", None),
            ("missed", TRIAL, "holder,rival/1.release.8/delay-long", None),
            (
                "a",
                TRIAL,
                "holder,rival/1.release.1/kill-server-long",
                None,
            ),
            ("b", TRIAL, "holder,rival/1.hold.1/pause-short", None),
            ("c", TRIAL, "holder,rival/1.hold.1/delay-long", None),
            ("a", FAULT_BEGINS, "delayed", None),
            ("b", FAULT_BEGINS, "paused", None),
            ("a", FAULT_BEGINS, "crash", None),
            ("c", FAULT_BEGINS, "interrupted", None),
            ("a", FAULT_ENDS, "", None),
            ("b", FAULT_ENDS, "", Some("no such process")),
        ];
        let events = (0..)
            .zip(events)
            .map(|(line, (lock, function, words, error))| Event {
                key: Some(Value::text(lock)),
                error: error.map(Value::text),
                time_ns: Some(line),
                line,
                ..Event::new(
                    Process::Named("nemesis".into()),
                    EventKind::Info,
                    function,
                    Value::text(words),
                )
            });
        let history = History::new(events, FailMeaning::Observation).unwrap();
        let faults = injected_faults(&history).into_iter().map(|it| it.record);
        let faults = faults.map(|it| {
            format!(
                "{} {} {}-{} {}",
                it.fault, it.target, it.begin_ns, it.end_ns, it.outcome
            )
        });
        let expected = [
            "pause-short paused 6-10 indeterminate",
            "kill-server-long crash 7-9 installed",
            "delay-long interrupted 8-10 indeterminate",
        ];
        assert_eq!(Vec::from_iter(faults), expected);
    }
}
