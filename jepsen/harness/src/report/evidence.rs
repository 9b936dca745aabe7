//! Collects the context of a check's first finding for the report: nearby events, faults, and the leader.

use std::collections::BTreeSet;

use jepsen_checker::{Event, EventKind, History, Process, Value};

use super::{Sources, duration_text, seconds_text, shorten};
use crate::history::locks_of;
use crate::run_directory::{CheckResult, ClusterSample, FaultOutcome, FaultRecord, RunVerdict};

const EVENTS_BEFORE: usize = 14;
const EVENTS_AFTER: usize = 6;
const SEARCHED_EVENTS: usize = 20_000;
const MAX_EVENT_CHARS: usize = 300;
const MAX_FAULTS: usize = 8;

/// The context of a finding.
pub(super) struct Evidence<'r> {
    pub(super) check: &'r CheckResult,
    pub(super) time_ns: u64,
    /// The faults and the leader at that time.
    pub(super) circumstances: String,
    pub(super) events: Vec<EventRow>,
}

pub(super) struct EventRow {
    pub(super) line: u64,
    pub(super) time: String,
    pub(super) actor: String,
    pub(super) kind: &'static str,
    pub(super) text: String,
    pub(super) is_evidence: bool,
}

/// Returns the context of the first finding of each check that did not pass, once for each violation.
pub(super) fn evidence(sources: &Sources) -> Vec<Evidence<'_>> {
    let (Some(results), Some(history)) = (&sources.results, &sources.history) else {
        return Vec::new();
    };
    let not_passed = results
        .checks
        .iter()
        .filter(|check| check.verdict != RunVerdict::Valid)
        .filter(|check| results.find_original(check).is_none());
    let context = |check| Evidence::new(check, sources, history);
    not_passed.filter_map(context).collect()
}

impl<'r> Evidence<'r> {
    fn new(check: &'r CheckResult, sources: &Sources, history: &History) -> Option<Self> {
        let lines = &check.findings.first()?.lines;
        let events = history.events();
        let at = |line: &u64| events.binary_search_by_key(line, |event| event.line).ok();
        let own: BTreeSet<usize> = lines.iter().filter_map(at).collect();
        let last = *own.last()?;
        let time_ns = events[last].time_ns?;
        let first = own.first().and_then(|first| events[*first].time_ns);
        let begin_ns = first.unwrap_or(time_ns);

        // An event is related if it has the same lock or process as the finding, or if it comes from the nemesis.
        let own_events = || own.iter().map(|index| &events[*index]);
        let processes: BTreeSet<&Process> = own_events().map(|event| &event.process).collect();
        let locks = |event: &'_ Event| -> Vec<Value> {
            let locks = locks_of(event.key.as_ref(), &event.value);
            locks.into_iter().cloned().collect()
        };
        let own_locks: BTreeSet<Value> = own_events().flat_map(locks).collect();
        let is_related = |index: &usize| {
            let event = &events[*index];
            event.client().is_none() && event.key.is_none()
                || processes.contains(&event.process)
                || locks(event).iter().any(|lock| own_locks.contains(lock))
        };
        let before = (0..=last).rev().take(SEARCHED_EVENTS).filter(is_related);
        let after = (last + 1..events.len())
            .take(SEARCHED_EVENTS)
            .filter(is_related);
        let mut shown: BTreeSet<usize> = own.iter().copied().take(EVENTS_BEFORE).collect();
        shown.extend(before.take(EVENTS_BEFORE).chain(after.take(EVENTS_AFTER)));
        let row = |index: usize| EventRow::new(sources, events, index, own.contains(&index));
        Some(Evidence {
            check,
            time_ns,
            circumstances: circumstances(sources, &own_locks, begin_ns, time_ns),
            events: shown.into_iter().map(row).collect(),
        })
    }
}

impl EventRow {
    /// The row of an answer repeats its request, so that each row can be read alone.
    fn new(sources: &Sources, events: &[Event], index: usize, is_evidence: bool) -> Self {
        let event = &events[index];
        let is_answer = event.client().is_some() && event.kind != EventKind::Invoke;
        let request = events[..index]
            .iter()
            .rev()
            .take(SEARCHED_EVENTS)
            .find(|earlier| is_answer && earlier.process == event.process)
            .unwrap_or(event);
        let brief = |value: &Value| shorten(&value.to_plain_text(), MAX_EVENT_CHARS);
        let mut text = event.function.to_string();
        for value in request.key.iter().chain([&request.value]) {
            if *value != Value::Nil {
                text += &format!(" {}", brief(value));
            }
        }
        // Nil is an answer to a request without an argument, such as a read. Other requests, such as writes, have none.
        let has_value =
            event.kind == EventKind::Ok && (!event.value.is_nil() || request.value.is_nil());
        if let Some(result) = event.error.as_ref().or(has_value.then_some(&event.value)) {
            text += &format!(" → {}", brief(result));
        }
        // A story names clients, and the findings and the history name processes.
        let actor = match event.client().map(|it| (sources.client_of(it), it)) {
            Some((client, process)) if client == process => format!("client {client}"),
            Some((client, process)) => format!("client {client} (process {process})"),
            None => event.process.to_string(),
        };
        EventRow {
            line: event.line,
            time: seconds_text(event.time_ns.unwrap_or(0)),
            actor: match &request.node {
                Some(node) if is_answer => format!("{node} to {actor}"),
                Some(node) => format!("{actor} to {node}"),
                None => actor,
            },
            kind: event.client().map_or("nemesis", |_| event.kind.into_str()),
            text,
            is_evidence,
        }
    }
}

/// Describes the faults and the leader at `time_ns`, and the faults since `begin_ns`. A trial's fault concerns only its lock.
fn circumstances(
    sources: &Sources,
    locks: &BTreeSet<Value>,
    begin_ns: u64,
    time_ns: u64,
) -> String {
    let of_trials = sources
        .trial_faults
        .iter()
        .filter(|it| locks.contains(&it.lock));
    let faults = of_trials
        .map(|it| &it.record)
        .chain(&sources.faults)
        .filter(|fault| fault.outcome != FaultOutcome::Skipped);
    let begun: Vec<_> = faults.filter(|fault| fault.begin_ns <= time_ns).collect();
    let name = |fault: &&FaultRecord| format!("{} ({})", fault.fault, fault.target);
    let names_since = |from_ns| -> Vec<String> {
        let lasting = begun.iter().filter(|fault| fault.end_ns >= from_ns);
        lasting.map(name).collect()
    };
    let (active, since) = (names_since(time_ns), names_since(begin_ns));
    let last = begun.iter().max_by_key(|fault| fault.end_ns);
    let mut faults = match (&active[..], last) {
        ([], None) => "No random fault had been injected yet.".to_owned(),
        ([], Some(last)) => format!(
            "No fault was active. The last one, {}, was healed {} earlier.",
            name(last),
            duration_text(time_ns - last.end_ns)
        ),
        (active, _) => format!("Active faults: {}.", active.join(", ")),
    };
    if since.len() > active.len() {
        let newest = since[since.len().saturating_sub(MAX_FAULTS)..].join(", ");
        faults += &format!(" Faults since the first marked event: {newest}.");
    }
    let leaders = |sample: &ClusterSample| -> Vec<String> {
        sample
            .nodes
            .iter()
            .filter(|node| node.leads)
            .map(|node| node.node.clone())
            .collect()
    };
    let samples = &sources.samples;
    if samples.iter().all(|sample| leaders(sample).is_empty()) {
        return faults;
    }
    let later = samples.partition_point(|sample| sample.time_ns <= time_ns);
    match samples[..later].last().map(leaders).unwrap_or_default() {
        nobody if nobody.is_empty() => format!("{faults} There was no leader."),
        leaders => format!("{faults} Leader: {}.", leaders.join(", ")),
    }
}
