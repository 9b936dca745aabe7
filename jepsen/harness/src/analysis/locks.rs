//! Prepares a history of locks for the lock models, which check systems without a log.

use jepsen_checker::{
    Event, EventIndex, EventKind, FailMeaning, History, Malformed, OperationOutcome, Process, Value,
};

use crate::history::{indexed_events, map};

/// Leaves out operations that the lock models do not know, and replaces reads by failed acquires. If the result is not
/// linearizable, the recorded history is not linearizable either.
pub(super) fn lock_history(history: &History) -> Result<History, Malformed> {
    let nemesis_events = indexed_events(history)
        .filter(|(_, event)| event.client().is_none())
        .map(|(at, event)| (at, event.clone()));
    let mut events: Vec<(EventIndex, Event)> = nemesis_events.collect();
    let next_processes = history.operations().iter().map(|it| it.client + 1);
    let mut new_process = next_processes.max().unwrap_or(0);
    for operation in history.operations() {
        let own = operation.events();
        let recorded = own.map(|at| (at, history.event(at).clone()));
        match (&*operation.function, &operation.outcome) {
            // Drop a renewal with an unknown outcome: the lease may expire as if it had not been renewed.
            ("renew", OperationOutcome::Info) => {}
            ("acquire" | "release" | "renew" | "revoke", _) => events.extend(recorded),
            // Each holder that a read returns held the lock at some moment of the read. For the models, express this as
            // an acquire that fails because the lease already has the lock.
            ("read", OperationOutcome::Ok(holders)) => {
                let holders = holders.as_list().unwrap_or_default().iter();
                for lease in holders.filter_map(|holder| holder.field("lease")) {
                    let acquire = |(at, event): (EventIndex, Event)| {
                        let fails = event.kind == EventKind::Ok;
                        let acquire = Event {
                            process: Process::Client(new_process),
                            kind: if fails { EventKind::Fail } else { event.kind },
                            function: "acquire".into(),
                            value: map([("lease", lease.clone())]),
                            error: fails.then(|| Value::text("already_held")),
                            ..event
                        };
                        (at, acquire)
                    };
                    events.extend(recorded.clone().map(acquire));
                    new_process += 1;
                }
            }
            _ => {}
        }
    }
    events.sort_by_key(|(at, _)| *at);
    let events = events.into_iter().map(|(_, event)| event);
    History::new(events, FailMeaning::Observation)
}

#[cfg(test)]
mod tests {
    use jepsen_checker::Budget;
    use jepsen_checker::format::Format;
    use jepsen_checker::models::{AnyModel, Locks};

    use super::*;

    #[test]
    fn lock_history_turns_reads_into_acquires() {
        for (reader, is_valid) in [("x", true), ("y", false)] {
            let text = r#"{"process":0,"type":"invoke","f":"acquire","key":"a","value":{"lease":"x"},"time":1}
{"process":0,"type":"ok","f":"acquire","key":"a","value":{"token":7},"time":2}
{"process":0,"type":"invoke","f":"renew","value":{"lease":"x"},"time":3}
{"process":0,"type":"info","f":"renew","value":null,"time":4}
{"process":1,"type":"invoke","f":"read","key":"a","value":null,"time":5}
{"process":1,"type":"ok","f":"read","key":"a","value":[{"lease":"LEASE"}],"time":6}
"#.replace("LEASE", reader);
            let history = Format::JsonLines.read(text.as_bytes(), FailMeaning::Observation);
            let checked = lock_history(&history.unwrap()).unwrap();
            assert_eq!(checked.operations().len(), 2);
            let model = AnyModel::Locks(Locks::LeaseLock);
            let report = model.check(&checked, &Budget::GENEROUS).unwrap();
            let verdict = report.verdict;
            assert_eq!(verdict.is_valid(), is_valid, "{verdict:?}");
        }
    }
}
