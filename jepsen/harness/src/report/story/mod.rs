//! Explains a violation in a few steps, for the terminal and the report.
//!
//! A check supplies a story by naming, in its first finding, the operations that prove the violation. This module adds
//! their context from the history: grants, renewals, expiries and faults. Only [`overlap`] names causes.

mod diagram;
mod leases;
mod overlap;
mod sentences;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use itertools::Itertools;
use jepsen_checker::lock_operation::{Holder, LockFunction};
use jepsen_checker::{EventIndex, History, Operation, OperationId, Value, operation_name};

use super::{duration_text, shorten};
use crate::history::{TRIAL, locks_of};
use crate::run_directory::{CheckResult, FaultOutcome, FaultRecord, FindingRecord};
use crate::system::may_wait;
use leases::Leases;
use overlap::Overlap;

/// How many operations of a finding become steps.
const MAX_OPERATIONS: usize = 5;
/// More faults than this share one step.
const MAX_FAULT_STEPS: usize = 2;
const MAX_TARGET_CHARS: usize = 60;
const TESTER: &str = "the tester";
const LEASE_ID_CHARS: usize = 6;

pub(super) struct Story {
    /// The name of the check that detected the violation.
    pub(super) check: String,
    /// The locks or keys.
    pub(super) subject: String,
    pub(super) steps: Vec<Step>,
    /// The cause, if the history supports one. Otherwise, why the steps are a violation.
    pub(super) conclusion: String,
    /// The command that replays the violation's trial.
    pub(super) replay: Option<String>,
}

#[derive(Default)]
pub(super) struct Step {
    pub(super) time_ns: u64,
    /// Who acts: `client 2`.
    pub(super) actor: String,
    /// The rest of the sentence.
    pub(super) text: String,
    /// A word for the diagram.
    pub(super) label: String,
    /// Whether the conclusion blames this step.
    pub(super) is_blamed: bool,
    /// Whether the actor holds the lock afterwards, if this step changes that.
    holds: Option<bool>,
    operation: Option<OperationId>,
}

impl Story {
    /// Explains the first finding of a check. Returns `None` if it names no operation.
    pub(super) fn new(
        check: &CheckResult,
        history: &History,
        faults: &[FaultRecord],
        clients: u64,
    ) -> Option<Self> {
        let finding = check.findings.first()?;
        let leases = Leases::read(history)?;
        let named = operations_of(history, finding);
        let named = &named[named.len().saturating_sub(MAX_OPERATIONS)..];
        let mut shown: BTreeSet<OperationId> = named.iter().map(|it| it.id).collect();
        let overlap = Overlap::of(check, finding, &leases);
        let (conclusion, blamed) = match &overlap {
            Some(overlap) => {
                let explanation = overlap.explain(check, faults, clients);
                shown.insert(explanation.blamed);
                shown.extend(explanation.mentioned);
                (explanation.conclusion, Some(explanation.blamed))
            }
            None => {
                let lacks_grant =
                    |id| leases.operation(id).is_some() && leases.grant_of(id).is_none();
                if named.len() == 1 || named.iter().all(|it| lacks_grant(it.id)) {
                    shown.extend(find_predecessor(&leases, named.last()?));
                }
                (finding.words.clone(), None)
            }
        };
        let blamed_at = blamed.map(|id| history.operation(id).invocation);
        let end = named
            .iter()
            .map(|it| last_event(it))
            .chain(blamed_at)
            .max()?;
        let keys = named
            .iter()
            .flat_map(|it| locks_of(it.key.as_ref(), &it.input));
        let keys = keys.unique().collect_vec();
        let mut trial_steps = client_fault_steps(history, &keys);
        trial_steps.retain(|it| it.time_ns <= leases.time_ns(end));
        // The call that the trial's fault hit belongs to the story, whatever the check has named.
        if let Some(fault) = trial_steps.first() {
            let earlier = leases
                .operations()
                .take_while(|it| leases.time_ns(it.invoked) < fault.time_ns);
            let calls =
                earlier.filter(|it| client_name(history.operation(it.id), clients) == fault.actor);
            shown.extend(calls.last().map(|it| it.id));
        }
        let narrator = Narrator::new(&leases, shown, end, clients);
        let mut steps = narrator.steps(blamed);
        if finding.trial.is_some() || check.check == "handoff" {
            steps.extend(named.iter().filter_map(|it| narrator.start_of_wait(it)));
        }
        let (from_ns, until_ns) = steps.iter().map(|it| it.time_ns).minmax().into_option()?;
        // A fault before the first of two overlapping grants cannot have ended it.
        let faults_from_ns = overlap.map_or(from_ns, |it| leases.time_ns(it.first.invoked));
        steps.extend(fault_steps(faults, faults_from_ns, until_ns));
        steps.extend(trial_steps);
        steps.sort_by_key(|step| step.time_ns);
        Some(Story {
            check: check.check.clone(),
            subject: keys.iter().join(", "),
            conclusion: refer_to_steps(conclusion, &steps, history),
            steps,
            replay: None,
        })
    }
}

/// Replaces the checker's names of operations, such as `#12 (process 3, acquire)`, by their steps.
fn refer_to_steps(mut text: String, steps: &[Step], history: &History) -> String {
    for (number, step) in (1..).zip(steps) {
        if let Some(id) = step.operation {
            text = text.replace(&operation_name(history, id), &format!("step {number}"));
        }
    }
    text
}

fn operations_of<'h>(history: &'h History, finding: &FindingRecord) -> Vec<&'h Operation> {
    let is_named = |it: &&Operation| {
        it.events()
            .any(|event| finding.lines.contains(&history.event(event).line))
    };
    history.operations().iter().filter(is_named).collect()
}

fn last_event(operation: &Operation) -> EventIndex {
    operation.completion.unwrap_or(operation.invocation)
}

/// A client gets a new process number after each unknown outcome.
fn client_name(operation: &Operation, clients: u64) -> String {
    format!("client {}", operation.client % clients.max(1))
}

/// Finds the last grant of the same lock, or the last change of the same key, before an operation completed.
fn find_predecessor(leases: &Leases<'_>, operation: &Operation) -> Option<OperationId> {
    let own_lock = || Some(&leases.grant_of(operation.id)?.lock);
    let key = operation.key.as_ref().or_else(own_lock)?;
    let is_change = |it: &&Operation| match leases.operation(it.id) {
        Some(on_lock) => on_lock.function == LockFunction::Acquire,
        None => !matches!(&*it.function, "read" | "check"),
    };
    let operations = leases.history().operations().iter();
    operations
        .filter(|it| it.key.as_ref() == Some(key) && it.answer().is_some())
        .filter(|it| last_event(it) < last_event(operation))
        .filter(is_change)
        .max_by_key(|it| it.completion)
        .map(|it| it.id)
}

/// Turns operations into steps, together with the life of each lease that they use.
struct Narrator<'l> {
    leases: &'l Leases<'l>,
    shown: BTreeSet<OperationId>,
    end: EventIndex,
    clients: u64,
}

impl<'l> Narrator<'l> {
    fn new(
        leases: &'l Leases<'l>,
        mut shown: BTreeSet<OperationId>,
        end: EventIndex,
        clients: u64,
    ) -> Self {
        let grants = shown.iter().filter_map(|id| leases.grant_of(*id));
        for grant in grants.collect_vec() {
            shown.insert(grant.operation);
            let life = leases.life(grant, end);
            shown.extend(life.last_renewal.into_iter().chain(life.release));
        }
        Narrator {
            leases,
            shown,
            end,
            clients,
        }
    }

    fn steps(&self, blamed: Option<OperationId>) -> Vec<Step> {
        let mut steps = Vec::new();
        for &id in &self.shown {
            steps.push(Step {
                actor: self.actor(id),
                is_blamed: blamed == Some(id),
                operation: Some(id),
                ..sentences::describe(self.leases, id)
            });
            if let Some(grant) = self.leases.grant_of(id).filter(|it| it.operation == id)
                && let Some(time_ns) = self.leases.life(grant, self.end).expired_ns
            {
                steps.push(Step {
                    time_ns,
                    actor: self.actor(id),
                    text: "lets its TTL expire".to_owned(),
                    label: "TTL expires".to_owned(),
                    holds: Some(false),
                    ..Step::default()
                });
            }
        }
        steps
    }

    /// The step of a successful acquire only shows when its wait ended.
    fn start_of_wait(&self, acquire: &Operation) -> Option<Step> {
        let has_waited = acquire.answer().is_some() && may_wait(&acquire.input);
        has_waited.then(|| Step {
            time_ns: self.leases.time_ns(acquire.invocation),
            actor: self.actor(acquire.id),
            text: "starts to wait for the lock".to_owned(),
            label: "wait".to_owned(),
            ..Step::default()
        })
    }

    /// Names the client of an operation, and also its lease if the client uses several in this story.
    fn actor(&self, id: OperationId) -> String {
        let name = |id| client_name(self.leases.history().operation(id), self.clients);
        let holder = |id| Some(&self.leases.operation(id)?.holder);
        let of_client = self.shown.iter().filter(|it| name(**it) == name(id));
        let has_one = of_client.filter_map(|it| holder(*it)).all_equal();
        match holder(id) {
            Some(Holder::Lease(lease)) if !has_one => {
                let lease = shorten(&lease.to_plain_text(), LEASE_ID_CHARS);
                format!("{} (lease {lease})", name(id))
            }
            _ => name(id),
        }
    }
}

/// The faults of nodes and networks that were active at some time of a period. A paused client cannot explain why a
/// system granted a lock.
fn faults_during(faults: &[FaultRecord], from_ns: u64, until_ns: u64) -> Vec<&FaultRecord> {
    faults
        .iter()
        .filter(|it| it.outcome != FaultOutcome::Skipped && it.group != "clients")
        .filter(|it| it.begin_ns <= until_ns && it.end_ns >= from_ns)
        .sorted_by_key(|it| it.begin_ns)
        .collect()
}

/// A fault that targets one user of a lock is an event of the nemesis with that lock as its key.
fn client_fault_steps(history: &History, keys: &[&Value]) -> Vec<Step> {
    let events = history.events().iter();
    events
        .filter(|it| {
            it.client().is_none() && it.key.as_ref().is_some_and(|key| keys.contains(&key))
        })
        .filter(|it| &*it.function != TRIAL)
        .filter_map(|event| {
            let label = if event.function.starts_with("heal-") {
                "healed"
            } else {
                "fault"
            };
            // In the histories of 0.6.0, no sentence follows the client's name.
            let mut words = event.value.as_str()?.splitn(3, ' ');
            let (actor, text) = (
                words.by_ref().take(2).join(" "),
                words.next().unwrap_or(&event.function),
            );
            Some(Step {
                time_ns: event.time_ns.unwrap_or(0),
                actor,
                text: text.to_owned(),
                label: label.to_owned(),
                ..Step::default()
            })
        })
        .collect()
}

fn fault_steps(faults: &[FaultRecord], from_ns: u64, until_ns: u64) -> Vec<Step> {
    let step = |first: &FaultRecord, label, text| Step {
        time_ns: first.begin_ns,
        actor: TESTER.to_owned(),
        text,
        label,
        ..Step::default()
    };
    let faults = faults_during(faults, from_ns, until_ns);
    if faults.len() > MAX_FAULT_STEPS {
        let label = format!("{} faults", faults.len());
        let names = faults.iter().map(|it| &it.fault).unique().join(", ");
        let text = format!("injects the first of {label} ({names})");
        return vec![step(faults[0], label, text)];
    }
    let describe = |it: &FaultRecord| {
        let target = shorten(&it.target, MAX_TARGET_CHARS);
        let duration = duration_text(it.end_ns.saturating_sub(it.begin_ns));
        let text = format!("injects {} ({target}) for {duration}", it.fault);
        step(it, it.fault.clone(), text)
    };
    faults.into_iter().map(describe).collect()
}
