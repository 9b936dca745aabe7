//! Counts how often a run of Palisade reached the states in which bugs hide. A valid run says nothing about a state
//! that it never reached. No single run must reach them all, but a campaign must: `tests/campaigns/jepsen` adds up the counts.

use std::collections::{BTreeMap, HashMap, HashSet};

use itertools::Itertools;
use jepsen_checker::{
    EventIndex, History, Malformed, Operation, OperationOutcome, Position, Value,
};
use lock_specification::{
    AppliedLog, Cancelled, Command, EventKind, LeaseId, RequestId, Response, acquire_of, unwrapped,
};
use strum::{IntoStaticStr, VariantArray};

use super::log::position_of_known_answer;
use super::queue_order;
use crate::run_directory::{CheckResult, ClusterSample, FaultOutcome, FaultRecord, RunVerdict};
use crate::system::palisade::applied_log::position;

/// docs/internals/tester.md describes the states.
#[derive(Clone, Copy, Debug, PartialEq, Eq, IntoStaticStr, VariantArray)]
#[strum(serialize_all = "kebab-case")]
enum State {
    ReadAtDeposedLeader,
    CancelAfterGrant,
    ReportAfterGrant,
    RepeatMeetsOldAttempt,
    RepeatFindsGrant,
    RepeatWithChosenIds,
    LateRequest,
    WaiterLosesAccessToken,
    WaiterOutlivesOtherNode,
    ExpiryWithWaiter,
}

/// The leader counts a node as lost after this time.
const LOST_AFTER_NS: u64 = 2_000_000_000;

/// The lease id and the request id of an acquire.
type Request = (String, String);

fn request_of(lease: &LeaseId, id: &RequestId) -> Request {
    (lease.to_string(), id.as_str().to_owned())
}

/// Returns the count of each state by its name, also if the count is 0.
pub(super) fn count(
    history: &History,
    applied: &AppliedLog,
    samples: &[ClusterSample],
    faults: &[FaultRecord],
) -> Result<BTreeMap<String, u64>, Malformed> {
    let log = Log::read(applied);
    let mut reached = states_of_requests(history, &log);
    reached.extend(log.reached);
    reached.extend(
        history
            .operations()
            .iter()
            .filter(|operation| is_read_at_deposed_leader(history, operation, samples))
            .map(|_| State::ReadAtDeposedLeader),
    );
    for grant in queue_order::read_grants(history)? {
        let is_outlived = |fault: &FaultRecord| {
            let lost_ns = fault.begin_ns + LOST_AFTER_NS;
            matches!(&*fault.group, "kill" | "pause")
                && fault.outcome == FaultOutcome::Installed
                && lost_ns < fault.end_ns
                && grant.time_ns.contains(&lost_ns)
        };
        if faults.iter().any(is_outlived) && grant.is_connected_waiter(faults, samples) {
            reached.push(State::WaiterOutlivesOtherNode);
        }
    }
    let count = |state: &State| {
        let times = reached.iter().filter(|it| *it == state).count();
        (<&str>::from(state).to_owned(), times as u64)
    };
    Ok(State::VARIANTS.iter().map(count).collect())
}

/// Shows the counts as a check that does not affect the verdict.
pub(super) fn describe(counts: &BTreeMap<String, u64>) -> CheckResult {
    let (reached, missed): (Vec<_>, Vec<_>) = counts.iter().partition(|(_, count)| **count > 0);
    let mut words = format!("{} of {} reached", reached.len(), counts.len());
    if !reached.is_empty() {
        let mut reached = reached
            .iter()
            .map(|(state, count)| format!("{count} {state}"));
        words += &format!(": {}", reached.join(", "));
    }
    let mut verdict = RunVerdict::Valid;
    if !missed.is_empty() {
        verdict = RunVerdict::Unknown;
        words += &format!(
            "; never {}",
            missed.iter().map(|(state, _)| state).join(", ")
        );
    }
    let promise = "the run reached each of the rare states in which bugs hide";
    CheckResult {
        counts: false,
        examined: counts.len() as u64,
        ..CheckResult::new("rare states", promise, verdict, words)
    }
}

/// What the applied log shows.
#[derive(Default)]
struct Log {
    reached: Vec<State>,
    /// The position of the last delivery of each request.
    last_deliveries: HashMap<Request, Position>,
    /// The requests that have waited in a queue, each with its deliveries that no node has reported.
    open_deliveries: HashMap<Request, Vec<Position>>,
    granted: HashSet<Request>,
}

impl Log {
    fn read(applied: &AppliedLog) -> Self {
        let mut log = Log::default();
        for (_, applied) in applied.commands().filter_map(<[_]>::first) {
            let outcome = &applied.outcome;
            log.add_command(
                &applied.command,
                &outcome.response,
                position(outcome.position),
            );
            let mut expired = Vec::new();
            for event in &outcome.events {
                match &event.kind {
                    EventKind::Expired { .. } => expired.push(event.kind.lock()),
                    EventKind::Granted { lease, request, .. } => {
                        let request = request_of(lease, request);
                        if expired.contains(&event.kind.lock())
                            && log.open_deliveries.contains_key(&request)
                        {
                            log.reached.push(State::ExpiryWithWaiter);
                        }
                        log.granted.insert(request);
                    }
                    _ => {}
                }
            }
        }
        log
    }

    fn add_command(&mut self, command: &Command, response: &Response, at: Position) {
        if let Some(acquire) = acquire_of(unwrapped(command)) {
            let request = request_of(&acquire.lease, &acquire.request);
            self.last_deliveries.insert(request.clone(), at);
            match response {
                Response::Granted(_) if self.granted.contains(&request) => {
                    self.reached.push(State::RepeatFindsGrant);
                }
                Response::Queued(_) => {
                    let open = self.open_deliveries.entry(request).or_default();
                    if !open.is_empty() {
                        self.reached.push(State::RepeatMeetsOldAttempt);
                    }
                    open.push(at);
                }
                _ => {}
            }
        }
        if let Response::Cancelled(Cancelled::Granted { .. }) = response {
            self.reached.push(State::CancelAfterGrant);
        }
        if let Command::ReportDeliveries { deliveries, .. } = command {
            for delivery in deliveries {
                let request = request_of(&delivery.lease, &delivery.request);
                if self.granted.contains(&request) {
                    self.reached.push(State::ReportAfterGrant);
                }
                if let Some(open) = self.open_deliveries.get_mut(&request) {
                    open.retain(|open| *open != position(delivery.position));
                }
            }
        }
    }
}

/// Finds the states for which the deliveries of a request must be compared with each other, or with the log.
fn states_of_requests(history: &History, log: &Log) -> Vec<State> {
    let requests: BTreeMap<Request, Vec<&Operation>> = history
        .operations()
        .iter()
        .filter(|operation| &*operation.function == "acquire")
        .filter_map(|operation| {
            let lease = operation.input.field("lease")?.as_str()?.to_owned();
            Some(((lease, history.request(operation)?.to_string()), operation))
        })
        .into_group_map()
        .into_iter()
        .collect();
    let earliest = earliest_positions(history);
    let mut reached = Vec::new();
    for (request, deliveries) in &requests {
        let (Some(first), Some(last)) = (deliveries.first(), deliveries.last()) else {
            continue;
        };
        if deliveries.len() > 1 && history.event(first.invocation).request.is_none() {
            reached.push(State::RepeatWithChosenIds);
        }
        let is_denied = |delivery: &&Operation| {
            history
                .error(delivery)
                .and_then(|error| error.field("code"))
                == Some(&Value::text("unauthenticated"))
        };
        if log.open_deliveries.contains_key(request) && deliveries.iter().any(is_denied) {
            reached.push(State::WaiterLosesAccessToken);
        }
        // The request is late if it is in the log after one that was sent when its client had given up.
        if let (OperationOutcome::Info, Some(gave_up)) = (&last.outcome, last.completion)
            && let Some((_, overtaking)) = earliest.range(gave_up..).next()
            && log.last_deliveries.get(request) > Some(overtaking)
        {
            reached.push(State::LateRequest);
        }
    }
    reached
}

/// For each invocation, the earliest position that was answered to it or to a later invocation.
fn earliest_positions(history: &History) -> BTreeMap<EventIndex, Position> {
    let mut earliest = BTreeMap::new();
    for operation in history.operations().iter().rev() {
        if let Some(position) = position_of_known_answer(history, operation) {
            let of_later = earliest.values().next().copied().unwrap_or(position);
            earliest.insert(operation.invocation, position.min(of_later));
        }
    }
    earliest
}

/// Whether a read was open at a node that still led, while another node led in a later term.
fn is_read_at_deposed_leader(
    history: &History,
    operation: &Operation,
    samples: &[ClusterSample],
) -> bool {
    let node = history.node(operation);
    let began_ns = history.time_ns(operation.invocation);
    let ended_ns = operation
        .completion
        .and_then(|event| history.time_ns(event));
    let is_deposed = |sample: &ClusterSample| {
        let leaders = || sample.nodes.iter().filter(|it| it.leads);
        leaders().any(|old| Some(&*old.node) == node && leaders().any(|new| new.term > old.term))
    };
    matches!(&*operation.function, "read" | "fence")
        && samples[samples.partition_point(|sample| Some(sample.time_ns) < began_ns)..]
            .iter()
            .take_while(|sample| Some(sample.time_ns) < ended_ns)
            .any(is_deposed)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::test_histories::{SECOND_NS, history};
    use super::*;
    use crate::run_directory::NodeSample;

    #[test]
    fn count_sees_only_reads_at_the_deposed_leader() {
        let leader = |node: &str, term| NodeSample {
            node: node.to_owned(),
            process: "running".to_owned(),
            reachable: true,
            leads: true,
            term: Some(term),
        };
        let samples = [ClusterSample {
            time_ns: 5 * SECOND_NS,
            nodes: vec![leader("n1", 1), leader("n2", 2)],
        }];
        let read = |began, ended, node| {
            (
                began,
                ended,
                json!({"f": "read", "node": node}),
                json!({"type": "info"}),
            )
        };
        let history = history(&[
            read(1, 3, "n1"),
            read(4, 6, "n1"),
            read(4, 6, "n2"),
            read(7, 8, "n1"),
        ]);
        let counts = count(&history, &AppliedLog::default(), &samples, &[]).unwrap();
        assert_eq!(counts["read-at-deposed-leader"], 1);
        assert_eq!(counts.values().sum::<u64>(), 1);
    }

    #[test]
    fn states_of_requests_tells_late_from_unanswered() {
        let history = history(&[
            (
                1,
                2,
                json!({"value": {"lease": "x"}, "request": "r"}),
                json!({"type": "info"}),
            ),
            (3, 4, json!({"f": "read"}), json!({"position": "7.0"})),
        ]);
        for (logged, expected) in [("6.0", vec![]), ("8.0", vec![State::LateRequest])] {
            let delivery = (("x".to_owned(), "r".to_owned()), logged.parse().unwrap());
            let log = Log {
                last_deliveries: HashMap::from([delivery]),
                ..Log::default()
            };
            assert_eq!(states_of_requests(&history, &log), expected);
        }
    }

    #[test]
    fn missed_states_are_listed_but_do_not_affect_the_verdict() {
        let check = describe(&BTreeMap::from([("a".to_owned(), 3), ("b".to_owned(), 0)]));
        assert_eq!(check.explanation, "1 of 2 reached: 3 a; never b");
        assert_eq!((check.verdict, check.counts), (RunVerdict::Unknown, false));
    }
}
