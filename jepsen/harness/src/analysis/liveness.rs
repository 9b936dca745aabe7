//! The checks `automatic renewal` and `handoff`. They apply to trials, in which the tester knows who was healthy.
//!
//! Both depend on the machine's speed. So they report a violation only if it recurs when its trial is repeated.

use std::ops::Range;
use std::time::Duration;

use itertools::Itertools;
use jepsen_checker::lock_operation::{LockAnswer, LockFunction, LockOperation, LockReader, Mode};
use jepsen_checker::{CheckReport, Conclusion, EventIndex, History, Malformed, OperationId, Value};

use crate::history::indexed_events;
use crate::system::may_wait;
use crate::workload::trials::{self, FAULT_BEGINS, FAULT_ENDS, HANDOFF_LIMIT, Played, REPETITIONS};

type Incident = (Vec<OperationId>, String);

/// The acquires and releases of one run of a trial.
struct Run<'r> {
    history: &'r History,
    played: &'r Played,
    clients: u64,
    operations: Vec<LockOperation>,
    fault: Option<Range<EventIndex>>,
    /// How long the lock was unavailable in this run's control, after the kill of its holder.
    usual_takeover: Option<Duration>,
}

/// Returns for each run of a trial the name of a check that it has failed.
pub(crate) fn check_each_run(
    history: &History,
    played: &[Played],
    clients: u64,
) -> Result<Vec<Option<&'static str>>, Malformed> {
    let check = |run: &Run<'_>| {
        let loss = run.find_loss().map(|_| "automatic renewal");
        loss.or(run.find_long_wait().map(|_| "handoff"))
    };
    Ok(read_runs(history, played, clients)?
        .iter()
        .map(check)
        .collect())
}

pub(super) fn check(
    history: &History,
    played: &[Played],
    clients: u64,
) -> Result<[CheckReport; 2], Malformed> {
    let runs = read_runs(history, played, clients)?;
    let renewals = CheckReport::new(
        "automatic renewal",
        "a healthy holder keeps its lock until it releases it",
    );
    let handoffs = CheckReport::new(
        "handoff",
        "a waiting client acquires a lock soon after its release or expiry",
    );
    Ok([
        conclude(renewals, &runs, Run::find_loss),
        conclude(handoffs, &runs, Run::find_long_wait),
    ])
}

fn conclude<'r>(
    mut report: CheckReport,
    runs: &[Run<'r>],
    find: fn(&Run<'r>) -> Option<Incident>,
) -> CheckReport {
    report.examined = runs
        .iter()
        .filter(|it| it.grants().next().is_some())
        .count();
    let failed = runs
        .iter()
        .filter_map(|run| Some((run.played, find(run)?)))
        .collect_vec();
    let mut doubtful = None;
    for (Played { trial, .. }, (operations, words)) in &failed {
        let failures = failed.iter().filter(|it| it.0.trial == *trial);
        if failures.clone().filter(|it| !it.0.was_starved).count() >= REPETITIONS {
            report.find(operations.clone(), words.clone());
        } else if 2 * failures.count() > runs.iter().filter(|it| it.played.trial == *trial).count()
        {
            doubtful = Some(trial);
        }
    }
    let mut report = report.conclude("no trial ran");
    if let Some(trial) = doubtful.filter(|_| report.findings_in_all == 0) {
        let why =
            format!("a busy machine or a timeout left a failure unconfirmed: try --trial {trial}");
        report.conclusion = Conclusion::Unknown(why);
    }
    report
}

fn read_runs<'r>(
    history: &'r History,
    played: &'r [Played],
    clients: u64,
) -> Result<Vec<Run<'r>>, Malformed> {
    let mut reader = LockReader::new(history);
    let by_lock = history
        .operations()
        .iter()
        .into_group_map_by(|it| it.key.as_ref().and_then(Value::as_str));
    let faults = indexed_events(history)
        .filter(|(_, it)| [FAULT_BEGINS, FAULT_ENDS].contains(&&*it.function))
        .filter_map(|(at, it)| Some((it.key.as_ref()?.as_str()?, at)))
        .into_group_map();
    let mut read = |played: &'r Played| {
        // After the faults, clients probe these locks again.
        let operations = by_lock
            .get(&Some(&played.lock))
            .into_iter()
            .flatten()
            .filter(|it| history.time_ns(it.invocation) < Some(played.end_ns))
            .filter_map(|it| reader.read(it).transpose())
            .try_collect()?;
        let fault = faults.get(&*played.lock).map(|it| it[0]..it[it.len() - 1]);
        Ok(Run {
            history,
            played,
            clients,
            operations,
            fault,
            usual_takeover: None,
        })
    };
    let read_with_control = |it: &'r Played| {
        let control: Option<Run<'_>> = it.find_control(played).map(&mut read).transpose()?;
        Ok(Run {
            usual_takeover: control.and_then(|it| Some(it.find_takeover()?.1)),
            ..read(it)?
        })
    };
    played.iter().map(read_with_control).collect()
}

impl Run<'_> {
    /// Finds a grant for which the healthy holders left no room.
    fn find_loss(&self) -> Option<Incident> {
        let renews_itself = |it: &&LockOperation| {
            self.history
                .operation(it.id)
                .input
                .field("auto_renew")
                .is_some()
        };
        self.grants().filter(renews_itself).find_map(|taken| {
            let at = taken.completed?;
            let holds = |it: &&LockOperation| {
                it.completed < Some(at) && self.release_of(it).is_none_or(|it| it.invoked > at) && self.is_healthy(it, at)
            };
            let holders = self.grants().filter(holds).collect_vec();
            // A disturbed client may learn of its grant only after it has expired.
            let held = holders.last().filter(|_| !has_room(&holders, taken) && self.is_healthy(taken, at))?;
            let (lock, seconds) = (&self.played.lock, self.time(held.completed?..at).as_secs_f64());
            let mut words = format!("{lock:?} was granted again after {seconds:.1} s, although its holder was running and connected");
            if self.fault_of(held).is_some_and(|it| held.invoked < it.end && it.end < at) {
                words += ". Likely cause: its lease expired while it waited, and its acquire succeeded anyway";
            }
            Some((vec![held.id, taken.id], words))
        })
    }

    /// Whether no fault hit the holder between its grant and `until`. A waiter's grant follows its predecessor's release.
    fn is_healthy(&self, grant: &LockOperation, until: EventIndex) -> bool {
        let is_predecessor = |it: &&LockOperation| {
            it.completed < Some(grant.invoked)
                && !has_room(&[it], grant)
                && self.fault_of(it).is_none()
        };
        let releases = self
            .grants()
            .filter(is_predecessor)
            .filter_map(|it| self.release_of(it));
        let granted = releases.fold(grant.invoked, |at, it| at.max(it.invoked));
        self.fault_of(grant).is_none_or(|it| {
            until < it.start || it.end < granted && !self.played.trial.disconnects()
        })
    }

    fn find_long_wait(&self) -> Option<Incident> {
        let stall = self
            .find_stall()
            .filter(|_| self.played.trial.expects_handoff());
        stall.or_else(|| self.find_late_takeover()).or_else(|| {
            self.operations
                .iter()
                .find_map(|it| self.find_missed_turn(it))
        })
    }

    /// Finds a long interval in which every waiting client could have had the lock, and none got it.
    fn find_stall(&self) -> Option<Incident> {
        let events = self
            .operations
            .iter()
            .flat_map(|it| self.events(it).map(move |at| (at, it)));
        let (mut holders, mut waiters): (Vec<&LockOperation>, Vec<&LockOperation>) =
            Default::default();
        let (mut last_release, mut available_since) = (None, None);
        for (at, operation) in events.sorted_by_key(|(at, _)| *at) {
            let is_acquire = operation.function == LockFunction::Acquire;
            if at == operation.invoked {
                waiters.extend(is_acquire.then_some(operation));
            } else if let Some(from) = available_since
                && let seconds = self.time_without_fault(from..at).as_secs_f64()
                && is_acquire
                && seconds > HANDOFF_LIMIT.as_secs_f64()
            {
                let operations = waiters.iter().map(|it| it.id).chain(last_release).collect();
                let words = format!(
                    "{:?} was available for {seconds:.1} s, but no waiting client acquired it",
                    self.played.lock
                );
                return Some((operations, words));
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

    /// Finds out whether a waiter gave up long after anything had happened, although the next request then got the lock.
    fn find_missed_turn(&self, waiter: &LockOperation) -> Option<Incident> {
        let until = self.history.operation(waiter.id).completion?;
        // A waiter whose session has expired may never get the lock.
        let trial = self.played.trial;
        let is_excused =
            (trial.is_long() || trial.hits_server()) && self.fault_of(waiter).is_some();
        if !self.waits(waiter) || is_grant(waiter) || is_excused {
            return None;
        }
        let others = self
            .operations
            .iter()
            .filter(|it| it.holder != waiter.holder);
        let next = others
            .clone()
            .find(|it| it.invoked > until)
            .filter(|it| is_grant(it))?;
        let events = others.flat_map(|it| self.events(it).map(|at| (at, it.id)));
        let (from, last) = events.filter(|(at, _)| *at < until).max()?;
        let time = self.time_without_fault(from.max(waiter.invoked)..until);
        // A waiter may look only once per TTL.
        let limit =
            2 * Duration::from_millis(next.ttl_ms?) + HANDOFF_LIMIT + trial.response_timeout();
        let (lock, seconds) = (&self.played.lock, time.as_secs_f64());
        let words = format!(
            "a waiter did not acquire {lock:?} in {seconds:.1} s without other requests, although the next request did"
        );
        let held = self.grants().filter(|it| it.completed < Some(until)).last();
        (time > limit).then(|| {
            (
                vec![held.map_or(last, |it| it.id), waiter.id, next.id],
                words,
            )
        })
    }

    /// Returns the first holder's kill, and the next grant or else the last attempt, with the time between them.
    fn find_takeover(&self) -> Option<([&LockOperation; 2], Duration)> {
        let kill = self.release_of(self.grants().next()?)?;
        let later = self
            .operations
            .iter()
            .filter(|it| it.function == LockFunction::Acquire);
        let later = later.filter(|it| it.completed > Some(kill.invoked));
        let grant = later
            .clone()
            .filter(|it| is_grant(it))
            .min_by_key(|it| it.completed);
        let last = grant.or(later.max_by_key(|it| (self.waits(it), it.completed)))?;
        Some(([kill, last], self.time(kill.invoked..last.completed?)))
    }

    /// Finds out whether renewals have delayed the expiry. A system may delay every expiry, so the control sets the limit.
    fn find_late_takeover(&self) -> Option<Incident> {
        let (usual, ([kill, last], time)) = (self.usual_takeover?, self.find_takeover()?);
        let of_holder = self.operations.iter().filter(|it| it.holder == kill.holder);
        let ttl = Duration::from_millis(of_holder.filter_map(|it| it.ttl_ms).max()?);
        let words = format!(
            "no client acquired {:?} for {:.1} s after the kill of a holder that had renewed it many times, and for only {:.1} s \
             without those renewals. Likely cause: a renewal adds to the remaining time, instead of resetting it",
            self.played.lock,
            time.as_secs_f64(),
            usual.as_secs_f64()
        );
        (time > usual + ttl + HANDOFF_LIMIT).then(|| (vec![kill.id, last.id], words))
    }

    fn waits(&self, operation: &LockOperation) -> bool {
        may_wait(&self.history.operation(operation.id).input)
    }

    fn grants(&self) -> impl Iterator<Item = &LockOperation> {
        self.operations.iter().filter(|it| is_grant(it))
    }

    fn release_of(&self, grant: &LockOperation) -> Option<&LockOperation> {
        self.operations
            .iter()
            .find(|it| it.function == LockFunction::Release && it.holder == grant.holder)
    }

    fn fault_of(&self, operation: &LockOperation) -> Option<&Range<EventIndex>> {
        self.fault
            .as_ref()
            .filter(|_| self.played.disturbs(operation.client % self.clients))
    }

    fn events(&self, operation: &LockOperation) -> impl Iterator<Item = EventIndex> {
        self.history.operation(operation.id).events()
    }

    fn time(&self, period: Range<EventIndex>) -> Duration {
        let [from, until] =
            [period.start, period.end].map(|it| self.history.time_ns(it).unwrap_or(0));
        Duration::from_nanos(until.saturating_sub(from))
    }

    fn time_without_fault(&self, period: Range<EventIndex>) -> Duration {
        let fault = self.fault.iter().filter(|it| it.start < period.end);
        self.time(fault.fold(period.start, |at, it| at.max(it.end))..period.end)
    }
}

fn has_room(holders: &[&LockOperation], waiter: &LockOperation) -> bool {
    let mode = |it: &&LockOperation| it.locks[0].mode.unwrap_or(Mode::Exclusive);
    trials::has_room(&holders.iter().map(mode).collect_vec(), mode(&waiter))
}

fn is_grant(operation: &LockOperation) -> bool {
    operation.function == LockFunction::Acquire && matches!(operation.answer, LockAnswer::Ok { .. })
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use strum::VariantArray;

    use super::super::test_histories::history;
    use super::*;
    use crate::system::Feature;
    use trials::{FaultKind, Trial};

    fn conclusions(name: &str, runs: &[&str], was_starved: bool) -> [Conclusion; 2] {
        let name = format!("holder,waiter/{name}");
        conclusions_of_trials(
            &runs.iter().map(|run| (&*name, *run)).collect_vec(),
            was_starved,
        )
    }

    /// Checks runs of trials. An operation is `FROM UNTIL LEASE MODE-OR-EVENT OUTCOME`, and the second one is disturbed.
    fn conclusions_of_trials(runs: &[(&str, &str)], was_starved: bool) -> [Conclusion; 2] {
        let trials = Trial::all(&[Feature::Wait, Feature::Renew], FaultKind::VARIANTS);
        let (mut operations, mut played) = (Vec::new(), Vec::new());
        for (number, (name, run)) in runs.iter().enumerate() {
            let trial = *trials.iter().find(|it| it.to_string() == *name).unwrap();
            let (key, disturbed_client) = (number.to_string(), Some(operations.len() as u64 + 1));
            for operation in format!("0 0 a write ok, {run}").split(", ") {
                let (from, until, lease, what, outcome) =
                    operation.split(' ').collect_tuple().unwrap();
                let f = if matches!(what, "release" | "kill") {
                    "release"
                } else {
                    "acquire"
                };
                let value = json!({"lease": lease, "mode": what.replace("try", "write"), "limit": 2, "ttl_ms": 2000,
                    "auto_renew": true, "wait_ms": u64::from(f == "acquire" && what != "try")});
                let [request, response] = match what {
                    "fault" => [FAULT_BEGINS, FAULT_ENDS]
                        .map(|f| json!({"process": "nemesis", "type": "info", "f": f, "key": key})),
                    _ => [
                        json!({"f": f, "key": key, "value": value}),
                        json!({"key": key, "type": outcome}),
                    ],
                };
                operations.push((
                    from.parse().unwrap(),
                    until.parse().unwrap(),
                    request,
                    response,
                ));
            }
            played.push(Played {
                trial,
                lock: key,
                disturbed_client,
                end_ns: u64::MAX,
                is_covered: true,
                was_starved,
            });
        }
        check(&history(&operations), &played, 100)
            .unwrap()
            .map(|it| it.conclusion)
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
            ("1 1 a kill info, 1 11 b try info, 12 12 c write ok", false),
            ("2 2 a release info, 1 6 b write ok", false),
        ] {
            let [_, handoff] = conclusions("healthy-short", &[rest; 3], false);
            assert_eq!(handoff != Conclusion::Pass, fails, "{rest}");
        }
    }

    #[test]
    fn a_fault_excuses_only_what_it_can_have_caused() {
        let (late_grant, timeout, no_grant) = (
            "1 6 b write ok, 7 7 c write ok",
            "1 15 b write info, 16 16 c write ok",
            "1 24 b write fail, 25 25 c write ok",
        );
        for (fault, rest, release, expected) in [
            ("pause-long", late_grant, 5, [true, false]),
            ("pause-long", late_grant, 3, [false, false]),
            ("disconnect-long", late_grant, 5, [false, false]),
            ("disconnect-short", no_grant, 3, [false, true]),
            ("disconnect-short", timeout, 3, [false, false]),
            ("delay-short", timeout, 3, [false, true]),
            ("pause-long", no_grant, 3, [false, false]),
        ] {
            let run = format!("{rest}, 2 4 - fault -, {release} {release} a release ok");
            let found = conclusions(&format!("2.wait.1/{fault}"), &[&*run; 3], false);
            assert_eq!(found.map(|it| it != Conclusion::Pass), expected, "{run}");
        }
    }

    #[test]
    fn an_old_holder_may_block_its_lock_about_as_long_as_a_young_one() {
        for (young, old, fails) in [
            ("1 3 b write ok", "1 5 b write ok", false),
            ("1 3 b write ok", "1 12 b write ok", true),
            ("1 3 b write ok", "1 14 b write fail", true),
            ("1 11 b write ok", "1 12 b write ok", false),
            ("13 14 b try fail", "13 14 b try fail", false),
        ] {
            let [young, old] = [young, old].map(|it| format!("1 1 a kill info, {it}"));
            let mut runs = vec![("dead,waiter,waiter/healthy-long", &*old); 3];
            runs.push(("dead,waiter,waiter/healthy-short", &young));
            let [_, handoff] = conclusions_of_trials(&runs, false);
            assert_eq!(handoff != Conclusion::Pass, fails, "{young}; {old}");
        }
    }

    #[test]
    fn automatic_renewal_fails_only_after_repeated_losses() {
        let (lost, kept) = ("4 4 b write ok", "4 4 b write fail");
        for (runs, was_starved, expected) in [
            (&[lost, kept, lost, lost][..], false, "Fail"),
            (&[lost, lost, kept, kept, kept], false, "Pass"),
            (&["4 4 b write ok, 3 5 a release ok"; 3], false, "Pass"),
            (&[lost; 2], false, "Unknown"),
            (&[lost; 3], true, "Unknown"),
        ] {
            let [renewal, _] = conclusions("healthy-short", runs, was_starved);
            assert!(format!("{renewal:?}").starts_with(expected), "{runs:?}");
        }
    }
}
