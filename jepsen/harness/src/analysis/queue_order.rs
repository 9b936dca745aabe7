//! Checks that connected waiters keep their order, by what clients were told.
//!
//! The log cannot show this: if a node wrongly reports that a client is gone, the specification skips that client, too.
//! But each grant tells its client where the request joined the queue, and where it got the lock. A client that sent
//! its request only once, and got the grant as the answer, was connected in between. Nobody may overtake it, unless the
//! leader had a reason to count its node as lost, or unless it asks for permits and also waits for other locks.

use std::ops::Range;

use itertools::Itertools;
use jepsen_checker::lock_operation::{LockFunction, LockOperation, LockReader, Mode};
use jepsen_checker::{CheckReport, History, Malformed, Position};

use crate::run_directory::{ClusterSample, FaultOutcome, FaultRecord};

/// The groups of faults that leave the links between all other nodes alone.
const LOCAL_GROUPS: [&str; 8] = [
    "kill", "pause", "restart", "power", "clients", "snapshot", "transfer", "tokens",
];
/// How long after a fault the leader may still count a node as lost.
const AFTER_FAULT_NS: u64 = 3_000_000_000;
/// If two samples are further apart, a node or this machine was stalled. The leader waits longer than this for a node.
const MAX_SAMPLE_GAP_NS: u64 = 1_200_000_000;

/// An acquire that was answered with a grant.
pub(super) struct Granted<'h> {
    acquire: LockOperation,
    queued: Position,
    granted: Position,
    node: &'h str,
    /// From the request to the answer.
    pub(super) time_ns: Range<u64>,
    is_first_delivery: bool,
}

impl Granted<'_> {
    /// Whether the request waited in a queue, and its client was certainly connected to a healthy node meanwhile.
    pub(super) fn is_connected_waiter(
        &self,
        faults: &[FaultRecord],
        samples: &[ClusterSample],
    ) -> bool {
        self.is_first_delivery
            && self.queued.index < self.granted.index
            && !faults.iter().any(|fault| self.is_excused_by(fault))
            && self.has_responsive_node(samples)
    }

    fn is_excused_by(&self, fault: &FaultRecord) -> bool {
        let is_elsewhere = LOCAL_GROUPS.contains(&&*fault.group)
            && !fault.nodes.iter().any(|node| node == self.node);
        fault.outcome != FaultOutcome::Skipped
            && !is_elsewhere
            && fault.begin_ns < self.time_ns.end
            && self.time_ns.start < fault.end_ns + AFTER_FAULT_NS
    }

    fn has_responsive_node(&self, samples: &[ClusterSample]) -> bool {
        let first = samples.partition_point(|sample| sample.time_ns <= self.time_ns.start);
        let last = samples.partition_point(|sample| sample.time_ns < self.time_ns.end);
        let Some(around) = samples.get(first.saturating_sub(1)..=last) else {
            return false;
        };
        let has_answered = |sample: &ClusterSample| {
            sample
                .nodes
                .iter()
                .any(|it| it.node == self.node && it.reachable)
        };
        around.iter().all(has_answered)
            && around
                .iter()
                .tuple_windows()
                .all(|(one, next)| next.time_ns - one.time_ns <= MAX_SAMPLE_GAP_NS)
    }
}

pub(super) fn read_grants(history: &History) -> Result<Vec<Granted<'_>>, Malformed> {
    let mut reader = LockReader::new(history);
    let mut requests = std::collections::HashSet::new();
    let mut grants = Vec::new();
    for operation in history.operations() {
        let Some(acquire) = reader
            .read(operation)?
            .filter(|it| it.function == LockFunction::Acquire)
        else {
            continue;
        };
        let is_first_delivery = requests.insert((acquire.holder.clone(), acquire.request.clone()));
        let read = || {
            Some(Granted {
                queued: operation
                    .answer()?
                    .field("queued_position")?
                    .as_str()?
                    .parse()
                    .ok()?,
                granted: history.position(operation)?,
                node: history.node(operation)?,
                time_ns: history.time_ns(operation.invocation)?
                    ..history.time_ns(operation.completion?)?,
                is_first_delivery,
                acquire,
            })
        };
        grants.extend(read());
    }
    Ok(grants)
}

fn can_hold_together(one: Option<Mode>, other: Option<Mode>) -> bool {
    match (one, other) {
        (None | Some(Mode::Exclusive), _) | (_, None | Some(Mode::Exclusive)) => false,
        (Some(Mode::Permits { permits, limit }), Some(Mode::Permits { permits: more, .. })) => {
            limit.is_none_or(|limit| permits.saturating_add(more) <= limit)
        }
        _ => true,
    }
}

pub(super) fn check(
    history: &History,
    faults: &[FaultRecord],
    samples: &[ClusterSample],
) -> Result<CheckReport, Malformed> {
    let promise = "no request takes a lock or reserved permits from an earlier one whose client is connected to a healthy node";
    let mut report = CheckReport::new("queue order", promise);
    let grants = read_grants(history)?;
    let by_lock = grants
        .iter()
        .flat_map(|grant| {
            grant
                .acquire
                .locks
                .iter()
                .map(move |lock| (&lock.name, (grant, lock.mode)))
        })
        .into_group_map();
    for waiter in grants
        .iter()
        .filter(|grant| grant.is_connected_waiter(faults, samples))
    {
        report.examined += 1;
        for lock in &waiter.acquire.locks {
            // A request for several locks reserves permits only at times, which its client cannot see.
            let has_permits = matches!(lock.mode, Some(Mode::Permits { .. }));
            if has_permits && waiter.acquire.locks.len() > 1 {
                continue;
            }
            // A node may answer with a later position than that of the grant. So two requests that can hold the lock
            // together show nothing.
            let overtaker = by_lock[&lock.name].iter().find(|(other, mode)| {
                !can_hold_together(lock.mode, *mode)
                    && waiter.queued < other.queued
                    && other.granted < waiter.granted
            });
            if let Some((other, _)) = overtaker {
                let words = format!(
                    "{} asked for {} at {} and had it at {}, while {} waited at {} from {} until {}",
                    other.acquire.holder,
                    lock.name,
                    other.queued,
                    other.granted,
                    waiter.acquire.holder,
                    waiter.node,
                    waiter.queued,
                    waiter.granted
                );
                report.find([waiter.acquire.id, other.acquire.id], words);
            }
        }
    }
    Ok(report.conclude("no client waited at a healthy node"))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value as Json, json};

    use super::super::test_histories::{SECOND_NS, fault, history};
    use super::*;
    use crate::run_directory::NodeSample;

    type Line = (u64, u64, Json, Json);

    /// An acquire that joins the queue in one second and is granted in another. The log has an entry for each second.
    fn acquire(lease: &str, mode: &str, queued: u64, granted: u64) -> Line {
        let request = json!({"value": {"lease": lease, "mode": mode}, "request": "r"});
        let value = json!({"token": granted, "queued_position": format!("{queued}.0")});
        (
            queued,
            granted,
            request,
            json!({"value": value, "position": format!("{granted}.1")}),
        )
    }

    fn samples(every_s: usize, reachable: bool) -> Vec<ClusterSample> {
        let node = NodeSample {
            node: "n1".to_owned(),
            process: "running".to_owned(),
            reachable,
            leads: false,
            term: None,
        };
        let sample = |second| ClusterSample {
            time_ns: second * SECOND_NS,
            nodes: vec![node.clone()],
        };
        (0..30).step_by(every_s).map(sample).collect()
    }

    fn findings(lines: &[Line], faults: &[FaultRecord], samples: &[ClusterSample]) -> usize {
        check(&history(lines), faults, samples)
            .unwrap()
            .findings_in_all
    }

    #[test]
    fn check_finds_an_overtaken_waiter() {
        for (mode, queued, granted, expected) in [
            ("exclusive", 12, 14, 1),
            ("exclusive", 12, 17, 0),
            ("shared", 12, 14, 0),
        ] {
            let lines = [
                acquire("x", mode, 10, 15),
                acquire("y", "shared", queued, granted),
            ];
            assert_eq!(
                findings(&lines, &[], &samples(1, true)),
                expected,
                "{lines:?}"
            );
        }
    }

    #[test]
    fn check_protects_only_permits_that_are_certainly_reserved() {
        let permits =
            |count| json!({"name": "api", "mode": "permits", "permits": count, "limit": 3});
        let asking = |mut line: Line, locks: Json| {
            line.2["value"] = json!({"lease": line.2["value"]["lease"], "locks": locks});
            line
        };
        for (waits_for, later, expected) in [
            (json!([permits(3)]), 1, 1),
            (json!([permits(2)]), 1, 0),
            (json!([permits(3), {"name": "tenant"}]), 1, 0),
        ] {
            let lines = [
                asking(acquire("x", "", 10, 15), waits_for),
                asking(acquire("y", "", 12, 14), json!([permits(later)])),
            ];
            let found = findings(&lines, &[], &samples(1, true));
            assert_eq!(found, expected, "{lines:?}");
        }
    }

    #[test]
    fn check_excuses_a_node_that_may_have_been_lost() {
        let lines = [
            acquire("x", "exclusive", 10, 15),
            acquire("y", "shared", 12, 14),
        ];
        for (fault, expected) in [
            (fault("kill", "n2", 11, 14), 1),
            (fault("pause", "n1", 11, 14), 0),
            (fault("partition", "n2", 5, 8), 0),
            (fault("partition", "n2", 2, 6), 1),
        ] {
            let faults = [fault];
            assert_eq!(
                findings(&lines, &faults, &samples(1, true)),
                expected,
                "{faults:?}"
            );
        }
        assert_eq!(findings(&lines, &[], &samples(2, true)), 0);
        assert_eq!(findings(&lines, &[], &samples(1, false)), 0);
    }

    #[test]
    fn check_excuses_a_client_that_was_away() {
        let (_, _, request, answer) = acquire("x", "exclusive", 10, 15);
        let lines = [
            (10, 11, request.clone(), json!({"type": "info"})),
            (13, 15, request, answer),
            acquire("y", "shared", 12, 14),
        ];
        assert_eq!(findings(&lines, &[], &samples(1, true)), 0);
    }
}
