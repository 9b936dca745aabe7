//! Records the history of a run. One recorder with one clock writes all invocations and completions, in the order in
//! which it sees them. Every event is written to the file at once, so that it survives if the run is killed.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Write};
use std::sync::Arc;

use anyhow::{Context, Result, bail};
use jepsen_checker::format::write_json_event;
use jepsen_checker::{
    Event, EventIndex, EventKind, FailMeaning, History, Operation, OperationOutcome, Position,
    Process, Value,
};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::run_directory::OperationCount;

/// The history of a run, and its clock.
#[derive(Clone, Debug)]
pub(crate) struct Recorder {
    start: Instant,
    inner: Arc<Mutex<Inner>>,
}

#[derive(Debug)]
struct Inner {
    file: File,
    file_error: Option<io::Error>,
    events: Vec<Event>,
    next_process: u64,
    /// How many operations succeeded, and how many completed otherwise.
    counts: (u64, u64),
}

#[derive(Clone, Debug)]
pub(crate) struct Invocation {
    /// `acquire`, `release`, …
    pub(crate) function: &'static str,
    /// The name of the lock or resource. `None` unless the request uses exactly one.
    pub(crate) key: Option<String>,
    pub(crate) value: Value,
    pub(crate) request_id: Option<String>,
    /// The secret of the lease, which is not recorded.
    pub(crate) secret: Option<String>,
    /// Further fields of the request to Palisade's client process, which are not recorded.
    pub(crate) options: Vec<(&'static str, String)>,
}

impl Invocation {
    pub(crate) fn new(function: &'static str, key: Option<&str>, value: Value) -> Self {
        Invocation {
            function,
            key: key.map(String::from),
            value,
            request_id: None,
            secret: None,
            options: Vec::new(),
        }
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Completion {
    /// `Ok`, `Fail`, or `Info` if the outcome is unknown.
    pub(crate) kind: EventKind,
    pub(crate) value: Value,
    pub(crate) error: Option<Value>,
    pub(crate) position: Option<Position>,
    pub(crate) chosen_ids: Option<ChosenIds>,
}

/// The ids that a node has chosen for an acquire without ids, and has told its client.
#[derive(Clone, Debug, serde::Deserialize)]
pub(crate) struct ChosenIds {
    /// The secret of the lease, which is not recorded.
    pub(crate) lease: String,
    pub(crate) lease_id: String,
    pub(crate) request_id: String,
}

impl Completion {
    pub(crate) fn ok(value: Value) -> Self {
        Completion {
            kind: EventKind::Ok,
            value,
            error: None,
            position: None,
            chosen_ids: None,
        }
    }

    pub(crate) fn failed(error: Value) -> Self {
        Completion {
            kind: EventKind::Fail,
            error: Some(error),
            ..Completion::ok(Value::Nil)
        }
    }

    /// The code of the error, such as `lock_held`.
    pub(crate) fn code(&self) -> Option<&str> {
        self.error.as_ref()?.field("code")?.as_str()
    }

    pub(crate) fn unknown(why: &str) -> Self {
        Completion {
            kind: EventKind::Info,
            ..Completion::failed(Value::text(why))
        }
    }
}

pub(crate) fn map<'a>(fields: impl IntoIterator<Item = (&'a str, Value)>) -> Value {
    let fields = fields.into_iter();
    Value::map(fields.map(|(name, value)| (Value::text(name), value)))
}

/// Returns a map with the fields of `value`, if it has any, and with a field that `value` does not have.
pub(crate) fn with_field(value: &Value, name: &str, field: Value) -> Value {
    let fields = match value {
        Value::Map(fields) => fields.to_vec(),
        _ => Vec::new(),
    };
    let others = fields
        .into_iter()
        .filter(|(it, _)| it.as_str() != Some(name));
    Value::map(others.chain([(Value::text(name), field)]))
}

pub(crate) fn number(number: u64) -> Value {
    Value::Integer(i64::try_from(number).unwrap_or(i64::MAX))
}

impl Recorder {
    /// Starts a history in an empty file. Its clock starts now.
    pub(crate) fn new(file: File) -> Self {
        let inner = Inner {
            file,
            file_error: None,
            events: Vec::new(),
            next_process: 0,
            counts: (0, 0),
        };
        Recorder {
            start: Instant::now(),
            inner: Arc::new(Mutex::new(inner)),
        }
    }

    pub(crate) fn now_ns(&self) -> u64 {
        u64::try_from(self.start.elapsed().as_nanos()).unwrap_or(u64::MAX)
    }

    fn push(&self, mut event: Event) {
        let mut inner = self.inner.lock();
        event.time_ns = Some(self.now_ns());
        event.line = inner.events.len() as u64 + 1;
        let mut line = Vec::new();
        let written =
            write_json_event(&event, &mut line).and_then(|()| inner.file.write_all(&line));
        if let (Err(error), None) = (written, &inner.file_error) {
            inner.file_error = Some(error);
        }
        inner.events.push(event);
    }

    /// Returns an unused process number. A client needs a new process number after an unknown outcome.
    pub(crate) fn new_process(&self) -> u64 {
        let mut inner = self.inner.lock();
        inner.next_process += 1;
        inner.next_process - 1
    }

    /// Records that a client begins an operation. `node` is the node that gets the request, if any.
    pub(crate) fn invoke(&self, process: u64, node: Option<&str>, invocation: &Invocation) {
        let process = Process::Client(process);
        let value = invocation.value.clone();
        let mut event = Event::new(process, EventKind::Invoke, invocation.function, value);
        event.key = invocation.key.as_deref().map(Value::text);
        event.node = node.map(Into::into);
        event.request = invocation.request_id.as_deref().map(Into::into);
        self.push(event);
    }

    pub(crate) fn complete(&self, process: u64, invocation: &Invocation, completion: Completion) {
        match completion.kind {
            EventKind::Ok => self.inner.lock().counts.0 += 1,
            _ => self.inner.lock().counts.1 += 1,
        }
        let process = Process::Client(process);
        let value = completion.value;
        let mut event = Event::new(process, completion.kind, invocation.function, value);
        event.key = invocation.key.as_deref().map(Value::text);
        event.error = completion.error;
        event.position = completion.position;
        if let Some(ids) = completion.chosen_ids {
            event.value = with_field(&event.value, "lease", Value::text(&ids.lease_id));
            event.request = Some(ids.request_id.into());
        }
        self.push(event);
    }

    pub(crate) fn nemesis(&self, function: &str, target: &str, error: Option<&str>) {
        self.nemesis_on(None, function, target, error);
    }

    /// Records a fault, which may concern only one lock.
    pub(crate) fn nemesis_on(
        &self,
        lock: Option<&str>,
        function: &str,
        target: &str,
        error: Option<&str>,
    ) {
        let process = Process::Named("nemesis".into());
        let mut event = Event::new(process, EventKind::Info, function, Value::text(target));
        event.key = lock.map(Value::text);
        event.error = error.map(Value::text);
        self.push(event);
    }

    /// How many operations succeeded, and how many failed or have an unknown outcome.
    pub(crate) fn counts(&self) -> (u64, u64) {
        self.inner.lock().counts
    }

    /// Returns the history so far. Fails if an event could not be written to the file.
    pub(crate) fn history(&self) -> Result<History> {
        let inner = self.inner.lock();
        if let Some(error) = &inner.file_error {
            bail!("the history cannot be written: {error}");
        }
        History::new(inner.events.iter().cloned(), FailMeaning::Observation)
            .context("the recorded history is malformed")
    }

    /// Returns the history of these trials' locks. The first trial must be the oldest.
    pub(crate) fn history_of_trials(&self, locks: &[&str]) -> Result<History> {
        let has_key =
            |event: &Event, lock: &str| event.key.as_ref().and_then(Value::as_str) == Some(lock);
        let is_start = |it: &Event| &*it.function == TRIAL && has_key(it, locks[0]);
        let inner = self.inner.lock();
        let events = inner.events.iter().rev().take_while(|it| !is_start(it));
        let events = events.filter(|it| locks.iter().any(|lock| has_key(it, lock)));
        let events = Vec::from_iter(events.cloned());
        Ok(History::new(
            events.into_iter().rev(),
            FailMeaning::Observation,
        )?)
    }
}

/// The event at the start of a trial. Its key is the trial's lock, and its value is the trial's name.
pub(crate) const TRIAL: &str = "trial";

/// Marks a `release` that no client sent. It stands for the kill of the lease's client, which may free the lock.
pub(crate) const KILLED: &str = "killed";

pub(crate) fn is_kill(operation: &Operation) -> bool {
    operation.input.field(KILLED).is_some()
}

pub(crate) fn indexed_events(history: &History) -> impl Iterator<Item = (EventIndex, &Event)> {
    (0..).map(EventIndex).zip(history.events())
}

/// The locks, or other objects, that a request names.
pub(crate) fn locks_of<'v>(key: Option<&'v Value>, input: &'v Value) -> Vec<&'v Value> {
    let names = input
        .field("locks")
        .and_then(Value::as_list)
        .unwrap_or_default()
        .iter()
        .map(|lock| lock.field("name").unwrap_or(lock));
    key.into_iter().chain(names).collect()
}

/// The steps of a transaction that have this function: the list, and the value.
pub(crate) fn steps_of<'h>(steps: &'h Value, function: &str) -> Vec<(&'h Value, &'h Value)> {
    let step = |step: &'h Value| match step.as_list()? {
        [name, list, value] if name.as_str() == Some(function) => Some((list, value)),
        _ => None,
    };
    let steps = steps.as_list().unwrap_or_default();
    steps.iter().filter_map(step).collect()
}

/// Returns the workload of an operation, which is the prefix of its key: `lock` for `lock/7`.
pub(crate) fn workload_of(operation: &Operation) -> Option<&str> {
    let locks = locks_of(operation.key.as_ref(), &operation.input);
    let (workload, _) = locks.first()?.as_str()?.split_once('/')?;
    Some(workload)
}

pub(crate) fn count_operations(history: &History) -> Vec<OperationCount> {
    let mut counts: BTreeMap<(&str, &str), OperationCount> = BTreeMap::new();
    for operation in history.operations() {
        let workload = workload_of(operation).unwrap_or_default();
        let count = counts
            .entry((workload, &operation.function))
            .or_insert_with(|| OperationCount {
                workload: workload.to_owned(),
                function: operation.function.to_string(),
                ..OperationCount::default()
            });
        match operation.outcome {
            OperationOutcome::Ok(_) => count.ok += 1,
            OperationOutcome::Fail(_) => count.fail += 1,
            OperationOutcome::Info => count.info += 1,
        }
    }
    counts.into_values().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recorder_writes_a_well_formed_history() {
        let recorder = Recorder::new(tempfile::tempfile().unwrap());
        let process = recorder.new_process();
        let lease = map([("lease", Value::text("x"))]);
        let acquire = Invocation::new("acquire", Some("lock/1"), lease);
        recorder.nemesis("kill-one", "n1", None);
        recorder.invoke(process, Some("n1"), &acquire);
        let granted = Completion::ok(map([("token", number(7))]));
        recorder.complete(process, &acquire, granted);
        let history = recorder.history().unwrap();
        assert_eq!(history.operations().len(), 1);
        assert_eq!(history.events()[2].line, 3);
        assert!(history.events()[1].time_ns <= history.events()[2].time_ns);
        assert_ne!(recorder.new_process(), process);
        let counts = count_operations(&history);
        assert_eq!(counts[0].workload, "lock");
        assert_eq!((counts[0].ok, counts[0].fail, counts[0].info), (1, 0, 0));
    }
}
