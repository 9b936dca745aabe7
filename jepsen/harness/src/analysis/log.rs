//! Checks Palisade by the log that its nodes applied.
//!
//! The specification replays the log, and computes the outcome of each command. Each answer that a client received has
//! a position in the log, and must agree with the outcome there. The positions must also agree with real time. If all
//! this is true, the log is an order of all operations that explains every answer. So the operations are linearizable.

use std::collections::{BTreeMap, BTreeSet};

use itertools::Itertools;
use jepsen_checker::lock_operation::{Holder, LockAnswer, LockFunction, LockOperation, LockReader};
use jepsen_checker::{
    CheckReport, Conclusion, EventIndex, History, Malformed, Operation, OperationId,
    OperationOutcome, Position, Value,
};
use lock_specification::{
    AppliedLog, Cancelled, Command, EntryOutcome, EventKind, LeaseId, LockName, RequestId,
    Response, Specification, WaitEnd, acquire_of, difference, unwrapped,
};

use crate::history::{map, number};
use crate::run_directory::ClusterSample;
use crate::system::LockEvent;
use crate::system::palisade::applied_log::{lock_event, position};

/// Checks that all nodes applied the same log as specified, and that the answers to clients agree with it.
pub(super) fn check(
    history: &History,
    applied: &AppliedLog,
) -> Result<[CheckReport; 2], Malformed> {
    let promise =
        "every node applies the same log, and each command leads to what the specification says";
    let mut outcomes = CheckReport::new("specification", promise);
    let promise = "every response is what the log says, in an order that agrees with real time";
    let mut answers = CheckReport::new("answers", promise);
    if let Some(unknown) = explain_unreadable_log(applied) {
        outcomes.conclusion = unknown.clone();
        answers.conclusion = unknown;
        return Ok([outcomes, answers]);
    }
    check_order(history, &mut answers);

    let mut expected = answers_by_position(history)?;
    let mut specification = Specification::default();
    for versions in applied.commands() {
        let Some((first, known)) = versions.first() else {
            continue;
        };
        let outcome = specification.apply(known.entry(), &known.command);
        for (node, applied) in versions {
            let (index, command) = (applied.index, &applied.command);
            let content =
                |command: &lock_specification::AppliedCommand| (command.term, command.stamp);
            if *command != known.command || content(applied) != content(known) {
                let other = &known.command;
                let words = format!("{node} applied {command:?} at {index}, and {first} {other:?}");
                outcomes.find([], words);
            } else if let Some(wrong) = difference(&applied.outcome, &outcome) {
                let words = format!("{node} applied entry {index}, {command:?}: {wrong}");
                outcomes.find([], words);
            }
        }
        let last = position(specification.last_position());
        while let Some(next) = expected.first_entry().filter(|next| *next.key() <= last) {
            for answer in next.remove() {
                answers.examined += 1;
                if !is_explained(&answer, &known.command, &outcome, &specification) {
                    let (at, response) = (known.index, &outcome.response);
                    let words = format!("the log says something else at {at}: {response:?}");
                    answers.find([answer.0.id], words);
                }
            }
        }
    }
    for (position, left) in expected {
        let operations = left.iter().map(|(operation, _)| operation.id);
        answers.find(operations, format!("{position} is not in the log"));
    }
    outcomes.examined = applied.applied;
    Ok([
        outcomes.conclude("no node applied anything"),
        answers.conclude("no response has a position"),
    ])
}

/// Returns the conclusion `Unknown` if the log contains something that this build does not know.
fn explain_unreadable_log(applied: &AppliedLog) -> Option<Conclusion> {
    let unknown = applied.unknown.as_ref()?;
    let why = format!("not checked: a node recorded what this build does not know, {unknown}");
    Some(Conclusion::Unknown(why))
}

/// An operation whose answer has a position in the log. An operation on locks or leases also has its parsed form.
type Answer<'h> = (&'h Operation, Option<LockOperation>);

fn answers_by_position(
    history: &History,
) -> Result<BTreeMap<Position, Vec<Answer<'_>>>, Malformed> {
    let mut answers: BTreeMap<Position, Vec<Answer<'_>>> = BTreeMap::new();
    let mut reader = LockReader::new(history);
    for operation in history.operations() {
        let on_locks = reader.read(operation)?;
        if let Some(position) = position_of_known_answer(history, operation) {
            let at_position = answers.entry(position).or_default();
            at_position.push((operation, on_locks));
        }
    }
    Ok(answers)
}

/// Whether a command with this outcome, or the state after it, explains the answer.
fn is_explained(
    (operation, on_locks): &Answer<'_>,
    command: &Command,
    outcome: &EntryOutcome,
    after: &Specification,
) -> bool {
    match (on_locks, operation.answer()) {
        (Some(on_locks), _) => is_answered(on_locks, command, outcome),
        (None, holders) if &*operation.function == "read" => {
            let lock = operation
                .key
                .as_ref()
                .and_then(Value::as_str)
                .and_then(|lock| LockName::new(lock).ok());
            lock.is_some_and(|lock| holders == Some(&holders_as_value(after, &lock)))
        }
        (None, verdict) if &*operation.function == "fence" => {
            let verdict = verdict.and_then(Value::as_str);
            verdict.is_some() && verdict == fence_verdict(operation, after)
        }
        // The remaining operations are updates of a lock's value.
        (None, Some(_)) => matches!(outcome.response, Response::Updated { .. }),
        (None, None) => matches!(outcome.response, Response::Refused(_)),
    }
}

/// Returns what a check of a fencing token must answer in this state.
fn fence_verdict(check: &Operation, state: &Specification) -> Option<&'static str> {
    let lock = LockName::new(check.key.as_ref()?.as_str()?).ok()?;
    let token = check.input.field("token")?.as_count()?;
    let holders = state.live_holders(&lock);
    Some(if holders.iter().any(|hold| hold.token.0 == token) {
        "current"
    } else if token > state.last_token.0 {
        "unknown"
    } else {
        "superseded"
    })
}

/// Returns the holders of a lock in the form in which a read returns them.
fn holders_as_value(state: &Specification, lock: &LockName) -> Value {
    let holders = state.live_holders(lock).into_iter().map(|hold| {
        let value = hold
            .acquire
            .value
            .as_ref()
            .map_or(Value::Nil, |value| Value::text(value.as_str()));
        let lease = Value::text(&hold.acquire.lease.to_string());
        map([
            ("lease", lease),
            ("token", number(hold.token.0)),
            ("value", value),
        ])
    });
    Value::list(holders)
}

fn is_answered(operation: &LockOperation, command: &Command, outcome: &EntryOutcome) -> bool {
    let holder = match &operation.holder {
        Holder::Lease(lease) => lease.as_str(),
        _ => None,
    };
    let succeeded = matches!(operation.answer, LockAnswer::Ok { .. });
    // The refusal of an acquire without ids does not tell which ids the node has chosen.
    let is_any = holder.is_none() && !succeeded;
    let is_lease = |lease: &LeaseId| is_any || holder == Some(&*lease.to_string());
    let is_request =
        |request: &RequestId| is_any || operation.request.as_deref() == Some(request.as_str());
    let found = |held| {
        let was_held = Some(held);
        operation.answer == LockAnswer::Ok { was_held }
    };
    match (operation.function, unwrapped(command), &outcome.response) {
        // The request still waits. The node has only read its place in the queue.
        _ if operation.answer == LockAnswer::Waiting => true,
        (LockFunction::Acquire, ..) => {
            let answered: BTreeSet<(&str, u64)> = operation
                .locks
                .iter()
                .filter_map(|lock| lock.name.as_str().zip(lock.token))
                .collect();
            let mut granted = BTreeSet::new();
            let mut refused = false;
            if let Some(acquire) = acquire_of(unwrapped(command))
                && is_lease(&acquire.lease)
                && is_request(&acquire.request)
            {
                match &outcome.response {
                    Response::Granted(all) => {
                        let grants = all.grants.iter();
                        granted.extend(grants.map(|grant| (grant.lock.as_str(), grant.token.0)));
                    }
                    response => refused = matches!(response, Response::Refused(_)),
                }
            }
            // Another command can also grant a waiting request, or end its wait.
            for event in &outcome.events {
                match &event.kind {
                    EventKind::Granted {
                        lock,
                        lease,
                        request,
                        token,
                        ..
                    } if is_lease(lease) && is_request(request) => {
                        granted.insert((lock.as_str(), token.0));
                    }
                    EventKind::WaitEnded {
                        lease,
                        request,
                        reason,
                        ..
                    } if *reason != WaitEnd::GotOtherLock => {
                        refused |= is_lease(lease) && is_request(request);
                    }
                    _ => {}
                }
            }
            if succeeded {
                !granted.is_empty() && answered == granted
            } else {
                refused
            }
        }
        (LockFunction::Renew, _, Response::Renewed(renewals)) => renewals
            .iter()
            .any(|renewal| is_lease(&renewal.lease) && renewal.result.is_ok() == succeeded),
        (LockFunction::Release, Command::Release { lease, .. }, Response::Released(released)) => {
            is_lease(lease) && found(released.iter().all(|release| release.was_held))
        }
        (LockFunction::Release, Command::Finish { lease, .. }, Response::Finished) => {
            is_lease(lease) && succeeded
        }
        (
            LockFunction::Cancel,
            Command::Cancel { lease, request } | Command::CancelFor { lease, request, .. },
            Response::Cancelled(cancelled),
        ) => {
            let released = matches!(cancelled, Cancelled::Granted { .. });
            is_lease(lease) && is_request(request) && found(released)
        }
        (LockFunction::Revoke, Command::Revoke { lease }, Response::Revoked { .. }) => {
            is_lease(lease) && succeeded
        }
        (_, _, Response::Refused(_)) => !succeeded,
        _ => false,
    }
}

pub(super) fn position_of_known_answer(
    history: &History,
    operation: &Operation,
) -> Option<Position> {
    match operation.outcome {
        OperationOutcome::Info => None,
        _ => history.position(operation),
    }
}

/// Checks real time: if request B was sent after A was answered, B's position must not be before A's position.
fn check_order(history: &History, report: &mut CheckReport) {
    let mut answered: Vec<(EventIndex, Position, OperationId)> = history
        .operations()
        .iter()
        .filter_map(|operation| {
            let position = position_of_known_answer(history, operation)?;
            Some((operation.completion?, position, operation.id))
        })
        .collect();
    answered.sort_unstable();
    // Replace each position with the highest position that had been answered up to that moment.
    for at in 1..answered.len() {
        let (_, position, id) = answered[at - 1];
        if position > answered[at].1 {
            (answered[at].1, answered[at].2) = (position, id);
        }
    }
    for operation in history.operations() {
        let before = answered.partition_point(|(at, ..)| *at < operation.invocation);
        let newest = before.checked_sub(1).map(|at| answered[at]);
        if let (Some(position), Some((_, newer, id))) =
            (position_of_known_answer(history, operation), newest)
            && position < newer
        {
            let words =
                format!("{position} was returned to a request that was sent after {newer} was");
            report.find([id, operation.id], words);
        }
    }
}

/// Checks that each subscription received every event of the log, from the first event that it received to the last.
pub(super) fn check_events(applied: &AppliedLog, streams: &[Vec<LockEvent>]) -> CheckReport {
    let promise = "every node sends the same events, in order, without gaps, and consistent with the responses";
    let mut report = CheckReport::new("events", promise);
    if let Some(unknown) = explain_unreadable_log(applied) {
        report.conclusion = unknown;
        return report;
    }
    let commands = applied.commands().filter_map(|versions| versions.first());
    let logged: BTreeMap<Position, LockEvent> = commands
        .flat_map(|(_, applied)| &applied.outcome.events)
        .map(|event| (position(event.position), lock_event(event)))
        .collect();
    for (number, stream) in streams.iter().enumerate() {
        let Some(first) = stream.first() else {
            continue;
        };
        report.examined += stream.len();
        let mut logged = logged.range(first.position..).map(|(_, event)| event);
        let mut pairs = stream.iter().map(|event| (event, logged.next()));
        if let Some((received, next)) = pairs.find(|(event, next)| Some(*event) != *next) {
            let words = format!("subscription {number} received {received:?}, not {next:?}");
            report.find([], words);
        }
    }
    report.conclude("there are no event streams")
}

/// Checks that terms never decrease along the log, and that no term has two leaders.
pub(super) fn check_terms(applied: &AppliedLog, samples: &[ClusterSample]) -> CheckReport {
    let promise = "terms never decrease along the log, and each has one leader";
    let mut report = CheckReport::new("terms", promise);
    let mut last = (0, 0);
    for (_, applied) in applied.commands().flatten() {
        report.examined += 1;
        let (index, term) = (applied.index, applied.term);
        if term < last.1 {
            let (before, newer) = last;
            let words =
                format!("entry {index} is of term {term}, and {before} before it of {newer}");
            report.find([], words);
        }
        last = (index, term);
    }
    let mut leaders: BTreeMap<u64, BTreeSet<&str>> = BTreeMap::new();
    for node in samples.iter().flat_map(|sample| &sample.nodes) {
        if let (true, Some(term)) = (node.leads, node.term) {
            leaders.entry(term).or_default().insert(&node.node);
        }
    }
    for (term, leaders) in leaders.iter().filter(|(_, leaders)| leaders.len() > 1) {
        let leaders = leaders.iter().join(" and ");
        report.find([], format!("{leaders} both led in term {term}"));
    }
    report.conclude("nothing to examine")
}

#[cfg(test)]
mod tests {
    use jepsen_checker::{Event, EventKind, FailMeaning, Process};
    use serde_json::json;

    use super::*;

    const LEASE: &str = "01010101010101010101010101010101";

    /// Builds a node's applied log: a bootstrap, and then one exclusive acquire for each lock, all with the same lease.
    fn record(locks: &[&str]) -> String {
        let settings = lock_specification::Specification::default().settings;
        let bootstrap = json!({"Bootstrap": {"cluster_id": LEASE, "token_floor": 4, "settings": settings, "model_version": 5}});
        let acquire = |lock: &&str| {
            let request = lock.replace('a', "r");
            json!({"Acquire": {"lease": LEASE, "request": request, "body": vec![0; 16], "ttl_ms": 2_000, "owner": "",
                "locks": [{"lock": lock, "mode": "Exclusive"}], "wait_ms": 0, "value": null, "lock_delay_ms": 0}})
        };
        let mut specification = Specification::default();
        let mut record = String::new();
        let commands = std::iter::once(bootstrap).chain(locks.iter().map(acquire));
        for (index, command) in (1..).zip(commands) {
            let known: Command = serde_json::from_value(command.clone()).unwrap();
            let now = lock_specification::Timestamp(7);
            let entry = lock_specification::Entry { index, now };
            let outcome = specification.apply(entry, &known);
            let line = json!({"index": index, "term": 1, "stamp": 7, "command": command, "outcome": outcome});
            record += &format!("{line}\n");
        }
        record
    }

    fn check_log(records: &[&str], operations: &[(&str, Value, &str)]) -> [CheckReport; 2] {
        let mut applied = AppliedLog::default();
        for (node, record) in ["n1", "n2"].iter().zip(records) {
            applied.add(node, record);
        }
        let mut events = Vec::new();
        for (function, answer, position) in operations {
            let input = map([("lease", Value::text(LEASE)), ("token", number(5))]);
            for (kind, value) in [(EventKind::Invoke, &input), (EventKind::Ok, answer)] {
                let mut event = Event::new(Process::Client(1), kind, function, value.clone());
                event.key = Some(Value::text("a"));
                event.request = (kind == EventKind::Invoke).then(|| "r".into());
                event.position = position.parse().ok().filter(|_| kind == EventKind::Ok);
                events.push(event);
            }
        }
        let history = History::new(events, FailMeaning::Observation).unwrap();
        check(&history, &applied).unwrap()
    }

    fn granted(token: u64) -> Value {
        map([("token", number(token)), ("ttl_ms", number(2_000))])
    }

    fn holders(token: u64) -> Value {
        let lease = ("lease", Value::text(LEASE));
        let token = ("token", number(token));
        Value::list([map([lease, token, ("value", Value::Nil)])])
    }

    #[test]
    fn check_accepts_explained_answers() {
        let answers = [
            ("acquire", granted(5), "2.0"),
            ("read", holders(5), "2.1"),
            ("fence", Value::text("current"), "2.1"),
        ];
        let reports = check_log(&[&record(&["a"]), &record(&["a"])], &answers);
        let passed = reports.map(|report| (report.conclusion, report.examined));
        assert_eq!(passed, [(Conclusion::Pass, 4), (Conclusion::Pass, 3)]);
    }

    #[test]
    fn check_finds_unexplained_answers() {
        for (answers, words) in [
            (vec![("acquire", granted(6), "2.0")], "something else at 2"),
            (vec![("read", holders(5), "1.0")], "something else at 1"),
            (
                vec![("fence", Value::text("superseded"), "2.1")],
                "something else at 2",
            ),
            (
                vec![("acquire", granted(5), "9.0")],
                "9.0 is not in the log",
            ),
            (
                vec![
                    ("acquire", granted(5), "2.0"),
                    ("read", Value::list([]), "1.0"),
                ],
                "1.0 was returned to a request that was sent after 2.0 was",
            ),
        ] {
            let [_, report] = check_log(&[&record(&["a"])], &answers);
            assert!(report.findings[0].words.contains(words), "{report:?}");
        }
    }

    #[test]
    fn check_finds_a_grant_of_another_lock() {
        // The log grants the lock `r` to this request, with this fencing token. The answer is about `a`.
        let [_, report] = check_log(&[&record(&["r"])], &[("acquire", granted(5), "2.0")]);
        assert_eq!(report.conclusion, Conclusion::Fail, "{report:?}");
    }

    #[test]
    fn check_events_finds_gaps_and_repeats() {
        let mut applied = AppliedLog::default();
        applied.add("n1", &record(&["a1", "a2", "a3"]));
        let commands = applied.commands();
        let all: Vec<LockEvent> = commands
            .flat_map(|records| &records[0].1.outcome.events)
            .map(lock_event)
            .collect();
        let [first, second, third] = &all[..] else {
            panic!("{all:?}");
        };
        let other = LockEvent {
            token: Some(9),
            ..first.clone()
        };
        for (received, is_right) in [
            (vec![first, second, third], true),
            (vec![first, third], false),
            (vec![first, first], false),
            (vec![&other], false),
        ] {
            let received = received.into_iter().cloned().collect();
            let report = check_events(&applied, &[received]);
            let passes = report.conclusion == Conclusion::Pass;
            assert_eq!(passes, is_right, "{report:?}");
        }
    }

    #[test]
    fn check_ignores_logs_of_newer_builds() {
        let record = record(&["a"]).replace("Acquire\"", "Lend\"");
        let reports = check_log(&[&record], &[]);
        let [why, _] = reports.map(|report| format!("{:?}", report.conclusion));
        assert!(why.contains("not checked") && why.contains("Lend"), "{why}");
    }

    #[test]
    fn check_finds_nodes_that_differ() {
        let record = record(&["a"]);
        for (from, to, words) in [
            ("\"token\":5", "\"token\":6", "n2 applied entry 2"),
            ("\"owner\":\"\"", "\"owner\":\"x\"", "n2 applied Acquire"),
        ] {
            let other = record.replace(from, to);
            let [report, _] = check_log(&[&record, &other], &[]);
            assert!(report.findings[0].words.contains(words), "{report:?}");
        }
    }
}
