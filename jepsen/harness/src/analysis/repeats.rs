//! Prepares a history of Palisade for the lock models if there is no applied log. The models know no request ids: for
//! them each acquire is a new request, and a hold ends only by a release, a revocation or an expiry.
//!
//! Each change only allows more orders. So if the result is not linearizable, the recorded history is not either.

use std::collections::BTreeMap;

use itertools::Itertools;
use jepsen_checker::{
    Event, EventIndex, EventKind, History, Malformed, Operation, OperationOutcome, Process, Value,
};

use crate::history::{locks_of, map};

/// Returns a history with one acquire for each request, however often it was sent. The acquire lasts from the first
/// delivery to the first answer with the grant.
///
/// A release of unknown outcome is added for each cancel, and for each request whose outcome no client has learned:
/// Palisade releases a grant of which the client cannot know.
pub(super) fn merge_repeats(history: &History) -> Result<History, Malformed> {
    let mut merged = Merged {
        history,
        events: (0..)
            .map(EventIndex)
            .zip(history.events().iter().cloned())
            .filter(|(_, event)| event.client().is_none())
            .collect(),
        next_process: 0,
    };
    let mut requests: BTreeMap<(Option<&Value>, &str), Vec<&Operation>> = BTreeMap::new();
    let mut cancels = Vec::new();
    for operation in history.operations() {
        let lease = operation.input.field("lease");
        match (&*operation.function, history.request(operation)) {
            ("acquire", Some(id)) => requests.entry((lease, id)).or_default().push(operation),
            ("cancel", _) => cancels.push(operation),
            _ => merged.add(operation.invocation, operation.completion),
        }
    }
    for deliveries in requests.values() {
        merged.add_request(deliveries);
    }
    for cancel in cancels {
        let id = cancel.input.field("request_id").and_then(Value::as_str);
        let deliveries = requests.get(&(cancel.input.field("lease"), id.unwrap_or_default()));
        // A request without a known grant already has its release.
        if let Some(granted) = deliveries.into_iter().flatten().find(|it| is_granted(it)) {
            merged.add_possible_release(cancel.invocation, granted);
        }
    }
    merged.events.sort_by_key(|(at, _)| *at);
    let events = merged.events.into_iter().map(|(_, event)| event);
    History::new(events, history.fail_meaning())
}

fn is_granted(delivery: &Operation) -> bool {
    let waits = |answer: &Value| answer.field("granted") == Some(&Value::Bool(false));
    delivery.answer().is_some_and(|answer| !waits(answer))
}

struct Merged<'h> {
    history: &'h History,
    /// Each event with its place in the recorded history.
    events: Vec<(EventIndex, Event)>,
    /// Each operation gets a process of its own, because merged operations can overlap others of their client.
    next_process: u64,
}

impl Merged<'_> {
    fn new_process(&mut self) -> Process {
        self.next_process += 1;
        Process::Client(self.next_process)
    }

    fn add(&mut self, invocation: EventIndex, completion: Option<EventIndex>) {
        let process = self.new_process();
        for at in [invocation].into_iter().chain(completion) {
            let event = Event {
                process: process.clone(),
                ..self.history.event(at).clone()
            };
            self.events.push((at, event));
        }
    }

    /// `deliveries` is not empty, and in the order of invocation.
    fn add_request(&mut self, deliveries: &[&Operation]) {
        let first = deliveries[0];
        // Deliveries that got different fencing tokens stay apart, so that the models see a second grant.
        let grants: Vec<&&Operation> = deliveries
            .iter()
            .filter(|delivery| is_granted(delivery))
            .sorted_by_key(|delivery| delivery.completion)
            .unique_by(|delivery| {
                delivery
                    .answer()
                    .map(|it| (it.field("token"), it.field("locks")))
            })
            .collect();
        let has_failed =
            |delivery: &&Operation| matches!(delivery.outcome, OperationOutcome::Fail(_));
        if !grants.is_empty() {
            for grant in grants {
                self.add(first.invocation, grant.completion);
            }
        } else if deliveries.iter().all(has_failed) {
            self.add(first.invocation, first.completion);
        } else {
            self.add(first.invocation, None);
            self.add_possible_release(first.invocation, first);
        }
    }

    /// Adds a release of the locks of `acquire`, which may happen at any time after `from`, or never.
    fn add_possible_release(&mut self, from: EventIndex, acquire: &Operation) {
        let locks = locks_of(acquire.key.as_ref(), &acquire.input);
        let lease = acquire.input.field("lease").cloned().unwrap_or_default();
        let value = map([
            ("lease", lease),
            ("locks", Value::list(locks.into_iter().cloned())),
        ]);
        let recorded = self.history.event(from);
        let release = Event {
            time_ns: recorded.time_ns,
            line: recorded.line,
            ..Event::new(self.new_process(), EventKind::Invoke, "release", value)
        };
        self.events.push((from, release));
    }
}

#[cfg(test)]
mod tests {
    use jepsen_checker::format::Format;
    use jepsen_checker::models::{AnyModel, Locks};
    use jepsen_checker::{Budget, FailMeaning};
    use serde_json::json;

    use super::super::locks::lock_history;
    use super::*;

    /// Each step is an operation on one lock: function, lease and outcome. A number is a grant with this fencing token.
    fn is_valid(steps: &str) -> bool {
        let mut text = String::new();
        for (process, step) in steps.split(", ").enumerate() {
            let (function, lease, outcome) = step.split(' ').collect_tuple().unwrap();
            let (kind, value, error) = match outcome {
                "?" => ("info", json!(null), None),
                "held" => ("fail", json!(null), Some("lock_held")),
                "ok" => ("ok", json!({}), None),
                token => ("ok", json!({"token": token}), None),
            };
            let asked = json!({"lease": lease, "request_id": "r"});
            let invoke = json!({"process": process, "type": "invoke", "f": function, "key": "a", "value": asked,
                "request": "r", "time": 2 * process});
            let complete = json!({"process": process, "type": kind, "f": function, "key": "a", "value": value,
                "error": error, "time": 2 * process + 1});
            text += &format!("{invoke}\n{complete}\n");
        }
        let history = Format::JsonLines.read(text.as_bytes(), FailMeaning::Observation);
        let checked = lock_history(&merge_repeats(&history.unwrap()).unwrap()).unwrap();
        let report = AnyModel::Locks(Locks::LeaseLock).check(&checked, &Budget::GENEROUS);
        report.unwrap().verdict.is_valid()
    }

    #[test]
    fn merge_repeats_allows_what_palisade_does() {
        for steps in [
            "acquire x 1, acquire x 1",
            "acquire x ?, acquire y held, acquire x 1",
            "acquire x ?, acquire y held, acquire z 2",
            "acquire x 1, cancel x ok, acquire y 2",
            "acquire x 1, revoke x ok, acquire y 2",
        ] {
            assert!(is_valid(steps), "{steps}");
        }
    }

    #[test]
    fn merge_repeats_keeps_violations() {
        for steps in [
            "acquire x 1, acquire x 2",
            "acquire x ?, acquire x 1, acquire y 2",
            "acquire x 1, acquire y 2, cancel x ok",
            "acquire y held, acquire x ?",
        ] {
            assert!(!is_valid(steps), "{steps}");
        }
    }
}
