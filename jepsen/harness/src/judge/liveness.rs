//! The checks `handoff` and `automatic renewal`, for the scenarios that run without faults.
//!
//! Both depend on the machine's speed. So they report a violation only if it recurs at different times.

use std::collections::BTreeMap;

use itertools::Itertools;
use jepsen_checker::lock_operation::{LockAnswer, LockFunction, LockOperation, LockReader, Mode};
use jepsen_checker::{CheckReport, EventIndex, History, Malformed, OperationId, Value};

use crate::history::{is_kill, workload_of};
use crate::nemesis::HEALED;
use crate::workload::scenarios::{HANDOFF_LIMIT, REPETITIONS, Scenario};

struct Incident {
    from: EventIndex,
    until: EventIndex,
    operations: Vec<OperationId>,
    words: String,
}

pub(super) fn check_handoffs(history: &History) -> Result<CheckReport, Malformed> {
    let mut report = CheckReport::new(
        "handoff",
        "a waiting client acquires a lock soon after its release or expiry",
    );
    let mut incidents = Vec::new();
    for (lock, operations) in read_trials(history, Scenario::Handoffs)? {
        report.examined += usize::from(
            operations
                .iter()
                .any(|it| it.function == LockFunction::Release),
        );
        incidents.extend(find_stall(history, lock, &operations));
        incidents.extend(find_missed_expiry(history, lock, &operations));
    }
    // A lost wake-up is a race, which a repetition can miss.
    Ok(conclude(report, incidents, REPETITIONS - 1))
}

pub(super) fn check_renewals(history: &History) -> Result<CheckReport, Malformed> {
    let mut report = CheckReport::new(
        "automatic renewal",
        "a healthy holder keeps its lock until it releases it",
    );
    let mut incidents = Vec::new();
    for (lock, operations) in read_trials(history, Scenario::Renewals)? {
        let grants = operations.iter().filter(|it| is_grant(it));
        report.examined += grants.clone().take(1).count();
        let is_loss = |(held, taken): &(&LockOperation, &LockOperation)| {
            let mut releases = operations
                .iter()
                .filter(|it| it.function == LockFunction::Release);
            !releases.any(|it| it.holder == held.holder && Some(it.invoked) < taken.completed)
        };
        if let Some((held, taken)) = grants.tuple_windows().find(is_loss)
            && let Some((from, until)) = held.completed.zip(taken.completed)
        {
            let seconds = seconds_between(history, from, until);
            let words = format!(
                "{lock} was granted again after {seconds:.1} s, although its holder was running and connected"
            );
            incidents.push(Incident {
                from,
                until,
                operations: vec![held.id, taken.id],
                words,
            });
        }
    }
    Ok(conclude(report, incidents, REPETITIONS))
}

fn conclude(mut report: CheckReport, mut incidents: Vec<Incident>, needed: usize) -> CheckReport {
    incidents.sort_by_key(|it| it.until);
    incidents.dedup_by(|later, earlier| later.from < earlier.until);
    if incidents.len() >= needed {
        for incident in incidents {
            report.find(incident.operations, incident.words);
        }
    }
    report.conclude("the scenario did not run")
}

fn read_trials(
    history: &History,
    scenario: Scenario,
) -> Result<BTreeMap<&Value, Vec<LockOperation>>, Malformed> {
    let mut reader = LockReader::new(history);
    let mut trials: BTreeMap<_, Vec<_>> = BTreeMap::new();
    // After the faults, clients probe these locks again.
    let healed = history.last_remark(HEALED);
    for operation in history.operations() {
        if healed.is_none_or(|healed| operation.invocation < healed)
            && &*operation.function != "renew"
            && let Some(lock) = &operation.key
            && workload_of(operation) == Some(scenario.into_str())
        {
            trials
                .entry(lock)
                .or_default()
                .extend(reader.read(operation)?);
        }
    }
    Ok(trials)
}

/// Finds a long interval in which every waiting client could have had the lock, and none got it.
fn find_stall(history: &History, lock: &Value, operations: &[LockOperation]) -> Option<Incident> {
    let events = operations
        .iter()
        .flat_map(|it| history.operation(it.id).events().map(move |at| (at, it)));
    let (mut holders, mut waiters): (Vec<&LockOperation>, Vec<&LockOperation>) = Default::default();
    let (mut last_release, mut available_since) = (None, None);
    for (at, operation) in events.sorted_by_key(|(at, _)| *at) {
        let is_acquire = operation.function == LockFunction::Acquire;
        if at == operation.invoked {
            waiters.extend(is_acquire.then_some(operation));
        } else if let Some(from) = available_since
            && let seconds = seconds_between(history, from, at)
            && is_acquire
            && seconds > HANDOFF_LIMIT.as_secs_f64()
        {
            let operations = waiters.iter().map(|it| it.id).chain(last_release).collect();
            let words = format!(
                "{lock} was available for {seconds:.1} s, but no waiting client acquired it"
            );
            return Some(Incident {
                from,
                until: at,
                operations,
                words,
            });
        } else {
            waiters.retain(|it| it.id != operation.id);
            match (is_acquire, &operation.answer) {
                (true, LockAnswer::Ok { .. }) => {
                    holders.push(operation);
                    available_since = None;
                }
                (true, LockAnswer::Failed { .. }) => {}
                (false, LockAnswer::Ok { .. }) => {
                    holders.retain(|it| it.holder != operation.holder);
                    last_release = Some(operation.id);
                }
                // From here on, the holders are unknown.
                _ => return None,
            }
        }
        // In a fair queue, one blocked waiter blocks those behind it.
        if !waiters.iter().all(|it| has_room(&holders, it)) {
            available_since = None;
        } else if !waiters.is_empty() && last_release.is_some() {
            available_since.get_or_insert(at);
        }
    }
    None
}

/// Finds a waiter that gave up long after the holder's death, although the next request then got the lock.
fn find_missed_expiry(
    history: &History,
    lock: &Value,
    operations: &[LockOperation],
) -> Option<Incident> {
    let acquires = operations
        .iter()
        .filter(|it| it.function == LockFunction::Acquire);
    let (held, waiter, next) = acquires.collect_tuple()?;
    let kill = operations
        .iter()
        .find(|it| it.holder == held.holder && is_kill(history.operation(it.id)))?;
    let (from, until) = (kill.invoked, history.operation(waiter.id).completion?);
    let seconds = seconds_between(history, from, until);
    // A waiter may look only once per TTL.
    let limit = 2.0 * held.ttl_ms? as f64 / 1e3 + HANDOFF_LIMIT.as_secs_f64();
    (!is_grant(waiter) && is_grant(next) && seconds > limit).then(|| Incident {
        from,
        until,
        operations: vec![held.id, kill.id, waiter.id, next.id],
        words: format!("{lock} had expired, but its waiter had not noticed {seconds:.1} s after the holder was killed"),
    })
}

fn has_room(holders: &[&LockOperation], waiter: &LockOperation) -> bool {
    let mode = |operation: &LockOperation| operation.locks.first().and_then(|lock| lock.mode);
    match mode(waiter) {
        Some(Mode::Shared) => holders.iter().all(|it| mode(it) == Some(Mode::Shared)),
        Some(Mode::Permits { limit, .. }) => Some(holders.len() as u64) < limit,
        Some(Mode::Exclusive) | None => holders.is_empty(),
    }
}

fn is_grant(operation: &LockOperation) -> bool {
    operation.function == LockFunction::Acquire && matches!(operation.answer, LockAnswer::Ok { .. })
}

fn seconds_between(history: &History, from: EventIndex, until: EventIndex) -> f64 {
    let [from_ns, until_ns] = [from, until].map(|event| history.time_ns(event).unwrap_or(0));
    until_ns.saturating_sub(from_ns) as f64 / 1e9
}

#[cfg(test)]
mod tests {
    use jepsen_checker::Conclusion;
    use serde_json::json;

    use super::super::test_histories::history;
    use super::*;

    /// Repeats a trial at each of these seconds. An operation is `FROM UNTIL LEASE MODE-OR-RELEASE OUTCOME`.
    fn trials(scenario: &str, starts: &[u64], trial: &str) -> History {
        let operations = itertools::iproduct!(starts, trial.split(", ")).map(|(start, operation)| {
            let (from, until, lease, what, outcome) = operation.split(' ').collect_tuple().unwrap();
            let key = format!("{scenario}/{start}");
            let f = if matches!(what, "release" | "kill") { "release" } else { "acquire" };
            let mut request = json!({"f": f, "key": key, "value": {"lease": lease, "mode": what, "limit": 2, "ttl_ms": 2000}});
            if what == "kill" {
                request["value"]["killed"] = json!(true);
            }
            let [from, until] = [from, until].map(|it| start + it.parse::<u64>().unwrap());
            (from, until, request, json!({"key": key, "type": outcome}))
        });
        history(&operations.collect_vec())
    }

    #[test]
    fn a_handoff_fails_only_if_all_waiters_had_room_for_long() {
        for (rest, fails) in [
            ("2 2 a release ok, 1 4 b write ok", false),
            ("2 2 a release ok, 1 6 b write ok", true),
            ("2 2 a release ok, 1 6 b write info", true),
            ("2 2 a release ok, 1 6 b read fail, 1 7 c write fail", true),
            ("2 2 a release ok, 3 4 b write fail, 5 7 c write fail", true),
            ("2 2 a release ok, 1 3 b read ok, 1 7 c read ok", true),
            ("2 2 a release ok, 1 3 b permits ok, 1 7 c permits ok", true),
            (
                "2 2 a release ok, 1 3 b read ok, 1 8 c write fail, 2 9 d read ok",
                false,
            ),
            ("2 2 a release ok, 1 3 b write ok, 1 7 c write fail", false),
            (
                "2 2 a release ok, 1 3 b write info, 1 7 c write fail",
                false,
            ),
            ("2 2 a release ok, 8 9 b write ok", false),
            ("2 5 a release ok, 1 6 b write ok", false),
            ("1 1 a kill info, 1 9 b write fail, 10 10 c write ok", true),
            (
                "1 1 a kill info, 1 9 b write fail, 10 10 c write fail",
                false,
            ),
            ("1 1 a kill info, 1 3 b write fail, 4 4 c write ok", false),
            ("2 2 a release info, 1 6 b write ok", false),
        ] {
            let has_failed = |starts| {
                let history = trials("handoffs", starts, &format!("0 0 a write ok, {rest}"));
                check_handoffs(&history).unwrap().conclusion != Conclusion::Pass
            };
            assert_eq!(has_failed(&[0, 20]), fails, "{rest}");
            assert!(!has_failed(&[0, 1]), "one freeze of the machine: {rest}");
        }
    }

    #[test]
    fn automatic_renewal_fails_only_after_repeated_losses() {
        for (starts, outcome, expected) in [
            (&[0, 10, 20], "ok", Conclusion::Fail),
            (&[0, 10, 20], "ok, 3 5 a release ok", Conclusion::Pass),
            (&[0, 1, 20], "ok", Conclusion::Pass),
            (&[0, 10, 20], "fail", Conclusion::Pass),
        ] {
            let history = trials(
                "renewals",
                starts,
                &format!("0 0 a write ok, 4 4 b write {outcome}"),
            );
            assert_eq!(check_renewals(&history).unwrap().conclusion, expected);
        }
    }
}
