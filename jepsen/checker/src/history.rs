//! A history: the requests of clients and the answers of a system, in the order in which one observer saw
//! them.

use std::collections::HashMap;
use std::sync::Arc;

use derive_more::Display;
use serde::{Deserialize, Serialize};
use strum::{EnumString, IntoStaticStr};

use crate::Value;

/// The index of an event in its history, from 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct EventIndex(pub u32);

/// The index of an operation in its history, from 0. Operations are numbered in the order of invocation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct OperationId(pub u32);

#[derive(Clone, Debug, Display, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Process {
    /// A client. It runs one operation at a time, not counting operations of unknown outcome, which stay pending.
    Client(u64),
    /// Another process, such as `nemesis`. Its events are shown but not checked.
    Named(Arc<str>),
}

/// A position in a replicated log: the index of an entry and a number within it, written `index.ordinal`.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, Display,
)]
#[display("{index}.{ordinal}")]
pub struct Position {
    pub index: u64,
    pub ordinal: u32,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a position is two numbers, `index.ordinal`, not {0:?}")]
pub struct InvalidPosition(String);

impl std::str::FromStr for Position {
    type Err = InvalidPosition;

    fn from_str(text: &str) -> Result<Self, InvalidPosition> {
        let parse = || {
            let (index, ordinal) = text.split_once('.')?;
            Some(Position {
                index: index.parse().ok()?,
                ordinal: ordinal.parse().ok()?,
            })
        };
        parse().ok_or_else(|| InvalidPosition(text.to_owned()))
    }
}

#[derive(Clone, Copy, Debug, strum::Display, EnumString, IntoStaticStr, PartialEq, Eq)]
#[strum(serialize_all = "lowercase", const_into_str)]
pub enum EventKind {
    Invoke,
    Ok,
    /// The operation failed. What that proves depends on the [`FailMeaning`].
    Fail,
    /// The outcome is unknown: the operation may take effect at any later time, or never. Events of a
    /// [`Process::Named`] also have this kind.
    Info,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    pub process: Process,
    pub kind: EventKind,
    /// The name of the operation: `read`, `acquire`, ...
    pub function: Arc<str>,
    /// The object, such as the name of a lock, if the history has several.
    pub key: Option<Value>,
    /// The argument of an invocation, or the answer of a completion.
    pub value: Value,
    /// Why the operation failed, or why its outcome is unknown.
    pub error: Option<Value>,
    /// The time, in nanoseconds of a monotonic clock.
    pub time_ns: Option<u64>,
    /// The node that the client asked.
    pub node: Option<Arc<str>>,
    /// The client's id of the request, which also identifies it in a dumped log.
    pub request: Option<Arc<str>>,
    /// The position in the replicated log at which the system produced the answer.
    pub position: Option<Position>,
    /// The `:index` that was recorded with the event.
    pub recorded_index: Option<u64>,
    /// The line at which the event begins, from 1; 0 if the history was not read from text.
    pub line: u64,
    /// The field that suggests that an `acquire` or `release` failed, although the recording program wrote `ok`.
    pub refusal: Option<Arc<str>>,
}

impl Event {
    /// Creates an event from the required fields. The optional fields are empty.
    pub fn new(process: Process, kind: EventKind, function: &str, value: Value) -> Self {
        Event {
            process,
            kind,
            function: function.into(),
            key: None,
            value,
            error: None,
            time_ns: None,
            node: None,
            request: None,
            position: None,
            recorded_index: None,
            line: 0,
            refusal: None,
        }
    }

    /// The number of the event's client; `None` for an event of a named process.
    pub fn client(&self) -> Option<u64> {
        match self.process {
            Process::Client(number) => Some(number),
            Process::Named(_) => None,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub enum FailMeaning {
    /// A failure proves nothing: the operation did not happen. This is Jepsen's convention.
    #[default]
    DidNotHappen,
    /// A failure proves that the system had a reason to fail at some moment between invocation and completion. The
    /// model checks this reason. For example, a failed compare-and-set saw another value.
    Observation,
    /// Like `DidNotHappen`, except that a `release` that failed because its lock was not held is an observation.
    /// Without it, a lock that its holder has lost would go unnoticed.
    ObservationOfLoss,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OperationOutcome {
    /// The operation took effect, with this answer.
    Ok(Value),
    /// The operation failed; see [`FailMeaning`]. The value comes from the completion event.
    Fail(Value),
    /// The outcome is unknown: the operation may take effect at any time after its invocation, or never.
    Info,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Operation {
    pub id: OperationId,
    pub client: u64,
    pub function: Arc<str>,
    pub key: Option<Value>,
    pub input: Value,
    pub outcome: OperationOutcome,
    pub invocation: EventIndex,
    /// The event that ends the operation. If the outcome is unknown, this is the event at which the client gave up, or
    /// `None` if the history ended first.
    pub completion: Option<EventIndex>,
}

impl Operation {
    /// The answer, if the operation succeeded.
    pub fn answer(&self) -> Option<&Value> {
        match &self.outcome {
            OperationOutcome::Ok(answer) => Some(answer),
            OperationOutcome::Fail(_) | OperationOutcome::Info => None,
        }
    }

    /// The event that reported the success of the operation.
    pub(crate) fn acknowledgement(&self) -> Option<EventIndex> {
        self.answer().and(self.completion)
    }

    /// The invocation, followed by the completion if there is one.
    pub fn events(&self) -> impl Iterator<Item = EventIndex> + Clone + use<> {
        std::iter::once(self.invocation).chain(self.completion)
    }
}

const MAX_PROBLEM_CHARACTERS: usize = 400;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: {problem}")]
pub struct Malformed {
    /// The line, from 1; 0 if the history was not read from text.
    pub line: u64,
    pub problem: String,
}

impl Malformed {
    /// Creates an error at `line`. A long `problem` is shortened, because it may quote a whole file.
    pub fn new(line: u64, problem: impl Into<String>) -> Self {
        let mut problem = problem.into();
        if let Some((end, _)) = problem.char_indices().nth(MAX_PROBLEM_CHARACTERS) {
            problem.truncate(end);
            problem.push('…');
        }
        Malformed { line, problem }
    }
}

/// A well-formed history.
///
/// Every client has one operation at a time, and completes only what it invoked. An operation of unknown outcome stays
/// pending, whatever its client does next. No operation ends before it begins.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct History {
    events: Vec<Event>,
    operations: Vec<Operation>,
    fail_meaning: FailMeaning,
    /// [`History::earliest_invocation`] of each operation. `None` if the order of the events is the real one.
    earliest_invocations: Option<Vec<EventIndex>>,
}

impl History {
    pub fn new(
        events: impl IntoIterator<Item = Event>,
        fail_meaning: FailMeaning,
    ) -> Result<Self, Malformed> {
        let events: Vec<Event> = events.into_iter().collect();
        let mut operations: Vec<Operation> = Vec::new();
        // The operation that each busy client waits for.
        let mut pending: HashMap<u64, OperationId> = HashMap::new();
        let mut last_index = None;
        for (at, event) in (0..).map(EventIndex).zip(&events) {
            let malformed = |problem: String| Malformed::new(event.line, problem);
            if let (Some(before), Some(now)) = (last_index, event.recorded_index)
                && now <= before
            {
                let problem = format!("index {now} follows index {before}: indexes must increase");
                return Err(malformed(problem));
            }
            last_index = event.recorded_index.or(last_index);
            let (process, kind, function) = (&event.process, event.kind, &event.function);
            if let Some(id) = event.client().and_then(|client| pending.remove(&client)) {
                complete(&mut operations[id.0 as usize], at, &events)?;
                continue;
            }
            match (process, kind) {
                (Process::Client(client), EventKind::Invoke) => {
                    let id = OperationId(operations.len() as u32);
                    pending.insert(*client, id);
                    operations.push(Operation {
                        id,
                        client: *client,
                        function: function.clone(),
                        key: event.key.clone(),
                        input: event.value.clone(),
                        outcome: OperationOutcome::Info,
                        invocation: at,
                        completion: None,
                    });
                }
                (Process::Named(_), EventKind::Invoke | EventKind::Info) => {}
                (Process::Named(name), _) if &**name == "nemesis" => {}
                _ => {
                    return Err(malformed(format!(
                        "process {process} has `{kind}` of `{function}`, which it did not invoke"
                    )));
                }
            }
        }
        Ok(History {
            events,
            operations,
            fail_meaning,
            earliest_invocations: None,
        })
    }

    /// Says that the events are only sorted by their times. So at one time, only the order within each client is known.
    pub fn with_equal_times_concurrent(mut self) -> Self {
        let mut first_at: HashMap<u64, EventIndex> = HashMap::new();
        for (at, event) in (0..).map(EventIndex).zip(&self.events) {
            if let Some(time_ns) = event.time_ns {
                first_at.entry(time_ns).or_insert(at);
            }
        }
        let earliest = self.operations.iter().map(|operation| {
            let time_ns = self.time_ns(operation.invocation);
            time_ns.map_or(operation.invocation, |time_ns| first_at[&time_ns])
        });
        self.earliest_invocations = Some(earliest.collect());
        self
    }

    /// Returns a history of other events, whose failures and equal times mean the same as in this one.
    pub fn with_events(&self, events: impl IntoIterator<Item = Event>) -> Result<Self, Malformed> {
        let history = History::new(events, self.fail_meaning)?;
        Ok(match self.earliest_invocations {
            Some(_) => history.with_equal_times_concurrent(),
            None => history,
        })
    }

    /// The first event that may have happened after the operation began, or else its invocation.
    pub fn earliest_invocation(&self, operation: &Operation) -> EventIndex {
        let all = self.earliest_invocations.as_ref();
        all.map_or(operation.invocation, |all| all[operation.id.0 as usize])
    }

    /// Whether `one` had certainly ended when `other` began.
    pub fn precedes(&self, one: &Operation, other: &Operation) -> bool {
        let began = if one.client == other.client {
            other.invocation
        } else {
            self.earliest_invocation(other)
        };
        one.outcome != OperationOutcome::Info && one.completion.is_some_and(|end| end < began)
    }

    pub fn events(&self) -> &[Event] {
        &self.events
    }

    pub fn event(&self, index: EventIndex) -> &Event {
        &self.events[index.0 as usize]
    }

    pub fn time_ns(&self, index: EventIndex) -> Option<u64> {
        self.event(index).time_ns
    }

    /// Finds the last event with this function that comes from a named process, such as the nemesis.
    pub fn last_remark(&self, function: &str) -> Option<EventIndex> {
        let is_it = |event: &Event| event.client().is_none() && &*event.function == function;
        let last = self.events.iter().rposition(is_it)?;
        Some(EventIndex(last as u32))
    }

    /// All operations of clients, in the order of invocation.
    pub fn operations(&self) -> &[Operation] {
        &self.operations
    }

    pub fn operation(&self, id: OperationId) -> &Operation {
        &self.operations[id.0 as usize]
    }

    pub fn has_success(&self) -> bool {
        self.operations.iter().any(|it| it.answer().is_some())
    }

    pub fn fail_meaning(&self) -> FailMeaning {
        self.fail_meaning
    }

    pub fn completion(&self, operation: &Operation) -> Option<&Event> {
        operation.completion.map(|index| self.event(index))
    }

    /// Why an operation failed, or why its outcome is unknown.
    pub fn error(&self, operation: &Operation) -> Option<&Value> {
        self.completion(operation)?.error.as_ref()
    }

    /// The field `code` of the error, or else the whole error.
    pub fn error_code(&self, operation: &Operation) -> Option<&Value> {
        let error = self.error(operation)?;
        Some(error.field("code").unwrap_or(error))
    }

    /// The node that the client asked.
    pub fn node(&self, operation: &Operation) -> Option<&str> {
        self.event(operation.invocation).node.as_deref()
    }

    /// The client's id of the request. It comes from the invocation, or else from the completion.
    pub fn request(&self, operation: &Operation) -> Option<&Arc<str>> {
        let mut events = operation.events();
        events.find_map(|event| self.event(event).request.as_ref())
    }

    pub fn position(&self, operation: &Operation) -> Option<Position> {
        self.completion(operation)?.position
    }

    /// An error at the line of the invocation.
    pub(crate) fn bad_request(
        &self,
        operation: &Operation,
        problem: impl Into<String>,
    ) -> Malformed {
        Malformed::new(self.event(operation.invocation).line, problem)
    }

    /// An error at the line of the completion.
    pub(crate) fn bad_answer(
        &self,
        operation: &Operation,
        problem: impl Into<String>,
    ) -> Malformed {
        let event = operation.completion.unwrap_or(operation.invocation);
        Malformed::new(self.event(event).line, problem)
    }
}

/// Records the outcome of an operation. Fails if `at`, the next event of its client, is not its completion.
fn complete(operation: &mut Operation, at: EventIndex, events: &[Event]) -> Result<(), Malformed> {
    let event = &events[at.0 as usize];
    let invocation = &events[operation.invocation.0 as usize];
    let (kind, function) = (event.kind, &event.function);
    let (pending, line) = (&invocation.function, invocation.line);
    let problem = if kind == EventKind::Invoke {
        format!("invokes `{function}` while its `{pending}` of line {line} is pending")
    } else if pending != function {
        format!("completes `{function}`, but its `{pending}` of line {line} is pending")
    } else if event.key.is_some() && event.key != invocation.key {
        format!("completes `{function}` with another key than on line {line}")
    } else if let (Some(began), Some(ended)) = (invocation.time_ns, event.time_ns)
        && ended < began
    {
        format!("ends `{function}` at {ended} ns, before it began at {began} ns")
    } else {
        operation.completion = Some(at);
        operation.outcome = match kind {
            EventKind::Ok => OperationOutcome::Ok(event.value.clone()),
            EventKind::Fail => OperationOutcome::Fail(event.value.clone()),
            EventKind::Info | EventKind::Invoke => OperationOutcome::Info,
        };
        return Ok(());
    };
    let problem = format!("process {} {problem}", event.process);
    Err(Malformed::new(event.line, problem))
}
