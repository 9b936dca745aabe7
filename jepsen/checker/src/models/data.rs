//! The models of registers, strings, sets, append-only lists, counters and queues.

use std::collections::BTreeSet;

use indexmap::IndexMap;
use itertools::Itertools;
use rustc_hash::{FxHashMap, FxHashSet};
use strum::{IntoStaticStr, VariantArray};

use super::collections::Collections;
use super::intern::{Interner, abbreviate};
use super::operation::{has_failed, timed, unsupported};
use crate::{
    History, Malformed, Model, Operation, OperationId, OperationOutcome, Problem, Specification,
    TimedCall, Value, Violation,
};

#[derive(Clone, Copy, Debug, IntoStaticStr, PartialEq, Eq, VariantArray)]
#[strum(serialize_all = "kebab-case", const_into_str)]
pub enum DataType {
    /// `write` replaces the value, and `read` answers it. `nil` is an ordinary value.
    Register,
    /// A register that also has `cas`, whose argument is `[from to]`. If failures are observations, a `cas` that failed
    /// without an error proves that the value was not `from`.
    CasRegister,
    /// A value for each key, initially an empty string. `put` replaces the value, `append` extends it, `get` answers it.
    #[strum(to_string = "kv")]
    KeyValue,
    /// `add` adds an element, and `read` answers all elements, in any order.
    Set,
    /// `append` adds an element at the end, and `read` answers the list.
    List,
    /// `add` adds a whole number, and `read` answers the sum.
    Counter,
    /// `enqueue` adds an element at the end. `dequeue` removes and answers the first element, or `nil` if there is none.
    Queue,
}

impl DataType {
    /// The functions of this data type. The first function is the one that answers with data.
    fn functions(self) -> &'static [&'static str] {
        match self {
            DataType::Register => &["read", "write"],
            DataType::CasRegister => &["read", "write", "cas"],
            DataType::KeyValue => &["get", "append", "put"],
            DataType::Set | DataType::Counter => &["read", "add"],
            DataType::List => &["read", "append"],
            DataType::Queue => &["dequeue", "enqueue"],
        }
    }

    fn is_collection(self) -> bool {
        matches!(self, DataType::Set | DataType::List | DataType::Queue)
    }

    /// Checks an answer, or the argument of a change. The error says what the value must be.
    fn check(self, value: &Value) -> Result<(), &'static str> {
        let is_small = |number: i64| number.unsigned_abs() < LARGEST_SUM;
        if self == DataType::Counter && !value.as_integer().is_some_and(is_small) {
            return Err("an integer below 2^62");
        }
        Ok(())
    }
}

/// The limit for the sum of a counter. Two numbers below this limit can be added without overflowing an `i64`.
const LARGEST_SUM: u64 = 1 << 62;

/// The model of objects of one data type. A failed operation proves nothing, unless it is a `cas`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Data {
    data_type: DataType,
    initial: Value,
    /// Whether the caller chose the initial value.
    has_chosen_initial: bool,
}

impl Data {
    /// Creates a model whose objects are initially `nil`, 0 or empty.
    pub fn new(data_type: DataType) -> Self {
        let initial = match data_type {
            DataType::Register | DataType::CasRegister => Value::Nil,
            DataType::KeyValue => Value::text(""),
            DataType::Counter => Value::Integer(0),
            DataType::Set | DataType::List | DataType::Queue => Value::list([]),
        };
        Data {
            data_type,
            initial,
            has_chosen_initial: false,
        }
    }

    pub fn with_initial(self, initial: Value) -> Self {
        Data {
            initial,
            has_chosen_initial: true,
            ..self
        }
    }

    /// If the stuck operation saw 0 or -1, which are common initial values, returns a register that starts with that value.
    pub fn with_initial_value_seen(
        &self,
        history: &History,
        violation: &Violation,
    ) -> Option<(Self, i64)> {
        let is_register = matches!(self.data_type, DataType::Register | DataType::CasRegister);
        if !is_register || self.has_chosen_initial {
            return None;
        }
        let stuck = history.operation(violation.stuck);
        let seen = match (&*stuck.function, &stuck.outcome) {
            ("read", OperationOutcome::Ok(answer)) => answer,
            ("cas", OperationOutcome::Ok(_)) => stuck.input.as_list()?.first()?,
            _ => return None,
        };
        let number = seen
            .as_integer()
            .filter(|number| matches!(number, 0 | -1))?;
        Some((self.clone().with_initial(seen.clone()), number))
    }

    /// Names the functions that show the content, if the history has no such response.
    pub(super) fn find_missing_observation(&self, history: &History) -> Option<&'static str> {
        let reader = self.data_type.functions()[0];
        let is_observation = |operation: &Operation| match &*operation.function {
            "cas" if has_failed(history, operation) == Some(true) => {
                history.error(operation).is_none()
            }
            function => (function == reader || function == "cas") && operation.answer().is_some(),
        };
        match self.data_type {
            _ if history.operations().iter().any(is_observation) => None,
            DataType::CasRegister => Some("read or cas"),
            _ => Some(reader),
        }
    }

    /// The content that a read answered. For sets, lists, counters and `kv`, `nil` means the initial content.
    fn content(&self, answer: &Value) -> Result<Value, &'static str> {
        match (self.data_type, answer) {
            (
                DataType::Set | DataType::List | DataType::Counter | DataType::KeyValue,
                Value::Nil,
            ) => Ok(self.initial.clone()),
            (DataType::Set | DataType::List, _) if answer.as_list().is_none() => Err("a list"),
            (data_type, _) => data_type.check(answer).map(|()| answer.clone()),
        }
    }

    /// The call of an operation; `None` if the operation proves nothing.
    fn call(
        &self,
        history: &History,
        operation: &Operation,
        known: &mut Known,
    ) -> Result<Option<DataCall>, Malformed> {
        let (function, input) = (&*operation.function, &operation.input);
        if !self.data_type.functions().contains(&function) {
            let functions = self.data_type.functions();
            return Err(unsupported(history, operation, self.name(), functions));
        }
        let Some(has_failed) = has_failed(history, operation) else {
            return Ok(None);
        };
        let answer = operation.answer();
        if function == "cas" {
            let Some([from, to]) = input.as_list() else {
                let problem = format!("`cas` takes [from to], not {input}");
                return Err(history.bad_request(operation, problem));
            };
            let from = known.values.intern(from);
            if !has_failed {
                let to = known.values.intern(to);
                return Ok(Some(DataCall::CompareAndSet { from, to }));
            }
            let has_error = history.error(operation).is_some();
            return Ok((!has_error).then_some(DataCall::Differs(from)));
        }
        if has_failed {
            return Ok(None);
        }
        if function == "dequeue" {
            let answer = answer.map(|content| known.values.intern(content));
            return Ok(Some(DataCall::Remove(answer)));
        }
        if function == self.data_type.functions()[0] {
            let read = |answer| match self.content(answer) {
                Ok(content) => Ok(DataCall::Read(known.content(&content))),
                Err(wanted) => {
                    let problem = format!("`{function}` must return {wanted}, not {answer}");
                    Err(history.bad_answer(operation, problem))
                }
            };
            return answer.map(read).transpose();
        }
        let wanted = match self.data_type {
            DataType::KeyValue if known.has_appends && input.as_str().is_none() => Err("a string"),
            data_type => data_type.check(input),
        };
        if let Err(wanted) = wanted {
            let problem = format!("`{function}` takes {wanted}, not {input}");
            return Err(history.bad_request(operation, problem));
        }
        if let (DataType::Counter, Some(number)) = (self.data_type, input.as_integer()) {
            known.sum += number.unsigned_abs();
            if known.sum >= LARGEST_SUM {
                let problem =
                    "`add` makes the sum larger than 2^62, and this model counts no further";
                return Err(history.bad_request(operation, problem));
            }
        }
        let input = match (self.data_type, input) {
            (DataType::KeyValue, Value::Nil) => &self.initial,
            _ => input,
        };
        let input = known.values.intern(input);
        Ok(Some(match function {
            "write" | "put" => DataCall::Write(input),
            _ => DataCall::Add(input),
        }))
    }

    /// Drops changes of unknown outcome whose values nobody saw. They explain nothing, and slow the search.
    fn drop_unseen(&self, calls: &mut Vec<TimedCall<DataCall>>, known: &Known) {
        let most = match self.data_type {
            // Strings and sums do not show what was added to them.
            DataType::KeyValue | DataType::Counter => return,
            // Keep up to 16 such changes: they show the reader of an explanation which other calls were possible.
            DataType::Register | DataType::CasRegister => 16,
            DataType::Set | DataType::List | DataType::Queue => 0,
        };
        let mut seen: FxHashSet<u32> = FxHashSet::default();
        for timed in &*calls {
            match timed.call {
                DataCall::Read(content) if self.data_type.is_collection() => {
                    seen.extend(known.collections.elements(content));
                }
                DataCall::Read(value)
                | DataCall::Remove(Some(value))
                | DataCall::CompareAndSet { from: value, .. } => drop(seen.insert(value)),
                // A failed `cas` can be explained by any other value, so every change may be needed.
                DataCall::Differs(_) => return,
                DataCall::Write(_) | DataCall::Add(_) | DataCall::Remove(None) => {}
            }
        }
        let is_unseen = |timed: &TimedCall<DataCall>| match timed.call {
            DataCall::Write(value)
            | DataCall::Add(value)
            | DataCall::CompareAndSet { to: value, .. } => {
                timed.returned.is_none() && !seen.contains(&value)
            }
            _ => false,
        };
        if calls.iter().filter(|timed| is_unseen(timed)).count() > most {
            calls.retain(|timed| !is_unseen(timed));
        }
    }
}

impl Model for Data {
    type Specification = DataSpecification;

    fn name(&self) -> &'static str {
        self.data_type.into_str()
    }

    fn objects(&self, history: &History, operation: &Operation) -> Result<Vec<Value>, Malformed> {
        if self.data_type == DataType::KeyValue && operation.key.is_none() {
            let problem = format!("`{}` has no `key`", operation.function);
            return Err(history.bad_request(operation, problem));
        }
        Ok(vec![operation.key.clone().unwrap_or_default()])
    }

    fn problem(
        &self,
        history: &History,
        operations: &[OperationId],
    ) -> Result<Problem<DataSpecification>, Malformed> {
        let mut known = Known {
            data_type: self.data_type,
            sum: 0,
            has_appends: operations
                .iter()
                .any(|id| &*history.operation(*id).function == "append"),
            values: Interner::new(),
            collections: Collections::new(self.data_type == DataType::Set),
        };
        known.content(&self.initial);
        let mut calls = Vec::with_capacity(operations.len());
        for &id in operations {
            let operation = history.operation(id);
            let call = self.call(history, operation, &mut known)?;
            calls.extend(call.map(|call| timed(operation, call)));
        }
        self.drop_unseen(&mut calls, &known);
        let calls_of = || calls.iter().map(|timed| timed.call);
        let seen = calls_of()
            .filter_map(|call| match call {
                DataCall::Read(content) if self.data_type == DataType::KeyValue => {
                    Some(known.values.value(content).clone())
                }
                _ => None,
            })
            .collect();
        let only_grows = match self.data_type {
            DataType::Register | DataType::CasRegister | DataType::Queue => false,
            DataType::Set | DataType::List | DataType::KeyValue => true,
            DataType::Counter => !calls_of().any(|call| match call {
                DataCall::Add(number) => *known.values.value(number) < Value::Integer(0),
                _ => false,
            }),
        };
        let removed = calls
            .iter()
            .filter_map(|timed| match timed.call {
                DataCall::Remove(Some(element)) => Some((timed.returned, element)),
                _ => None,
            })
            .sorted_unstable()
            .map(|(_, element)| Some(element));
        let removed = std::iter::once(None).chain(removed);
        let specification = DataSpecification {
            data_type: self.data_type,
            followers: removed.tuple_windows().collect(),
            known,
            seen,
            only_grows,
            steps: FxHashMap::default(),
        };
        Ok(Problem {
            specification,
            calls,
        })
    }

    /// Groups the operations on a few neighbouring elements of a queue. They must behave as a queue by themselves, and
    /// show most mistakes. A dequeue of unknown outcome may have taken any element, so it is part of every group.
    fn groups(&self, history: &History, operations: &[OperationId]) -> Vec<Vec<OperationId>> {
        const NEIGHBOURS: usize = 4;
        let mut by_element: IndexMap<&Value, Vec<OperationId>> = IndexMap::new();
        let mut open = Vec::new();
        let operations = operations.iter().map(|id| history.operation(*id));
        let enqueues = operations.clone().filter(|it| &*it.function == "enqueue");
        let repeated: FxHashSet<&Value> = enqueues.map(|it| &it.input).duplicates().collect();
        for operation in operations {
            let element = match (&*operation.function, &operation.outcome) {
                ("enqueue", _) => &operation.input,
                ("dequeue", OperationOutcome::Ok(answer)) if !answer.is_nil() => answer,
                ("dequeue", OperationOutcome::Info) => {
                    open.push(operation.id);
                    continue;
                }
                _ => continue,
            };
            by_element.entry(element).or_default().push(operation.id);
        }
        by_element.retain(|element, _| !repeated.contains(element));
        let elements: Vec<Vec<OperationId>> = by_element.into_values().collect();
        elements
            .windows(NEIGHBOURS.min(elements.len().max(1)))
            .map(|group| group.iter().flatten().chain(&open))
            .map(|group| group.copied().sorted_unstable().collect())
            .collect()
    }
}

/// The interned values and contents that the calls refer to.
#[derive(Clone, Debug)]
struct Known {
    data_type: DataType,
    /// The sum of the absolute values of all additions to a counter.
    sum: u64,
    has_appends: bool,
    /// Values, which are also the contents of registers, strings and counters.
    values: Interner<Value>,
    /// The contents of sets, lists and queues, whose elements are values.
    collections: Collections,
}

impl Known {
    fn content(&mut self, content: &Value) -> u32 {
        match content.as_list() {
            Some(elements) if self.data_type.is_collection() => {
                let elements = elements.iter().map(|element| self.values.intern(element));
                self.collections.read(elements)
            }
            _ => self.values.intern(content),
        }
    }

    /// The smallest element that the content `of` has and the content `other` lacks.
    fn first_missing(&self, of: u32, other: u32) -> Option<&Value> {
        let other: FxHashSet<u32> = self.collections.elements(other).collect();
        let elements = self.collections.elements(of);
        let missing = elements.filter(|element| !other.contains(element));
        missing.map(|element| self.values.value(element)).min()
    }

    fn describe_value(&self, number: u32) -> String {
        abbreviate(&self.values.value(number).to_string())
    }

    fn describe_content(&self, number: u32) -> String {
        if !self.data_type.is_collection() {
            return self.describe_value(number);
        }
        let mut elements = self
            .collections
            .elements(number)
            .map(|element| self.values.value(element));
        let count = self.collections.len(number);
        // Every state gets a description, so avoid going through all elements of a long collection.
        if count > 2 * SHOWN_AT_EACH_END {
            let first = elements.by_ref().take(SHOWN_AT_EACH_END).join(" ");
            let backwards: Vec<&Value> = elements.rev().take(SHOWN_AT_EACH_END).collect();
            let last = backwards.iter().rev().join(" ");
            let more = count - 2 * SHOWN_AT_EACH_END;
            return abbreviate(&format!("[{first} … ({more} more) … {last}]"));
        }
        let mut elements: Vec<&Value> = elements.collect();
        if self.data_type == DataType::Set {
            elements.sort_unstable();
        }
        abbreviate(&format!("[{}]", elements.iter().join(" ")))
    }
}

/// How many elements are shown at each end of a long collection.
const SHOWN_AT_EACH_END: usize = 10;

/// A call of a [`Data`] object. Values and contents are interned.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum DataCall {
    /// The call saw this content.
    Read(u32),
    /// The call saw a content that differs from this content.
    Differs(u32),
    /// The call replaced the content by this content.
    Write(u32),
    /// The call saw the content `from`, and replaced it by `to`.
    CompareAndSet {
        from: u32,
        to: u32,
    },
    Add(u32),
    /// The call removed the first element and answered it; `None` if the answer is unknown.
    Remove(Option<u32>),
}

/// The specification of a [`Data`] object. A state is the number of the interned content, so the search builds and
/// compares each content once.
#[derive(Clone, Debug)]
pub struct DataSpecification {
    data_type: DataType,
    known: Known,
    /// Maps each element of a queue to the element that was dequeued next. `None` maps to the first dequeued element.
    followers: FxHashMap<Option<u32>, Option<u32>>,
    /// All strings that were ever read.
    seen: BTreeSet<Value>,
    /// Whether the content can only grow, apart from being replaced by a `put`.
    only_grows: bool,
    /// Caches the results of additions and removals.
    steps: FxHashMap<(u32, DataCall), Option<u32>>,
}

/// The number of the initial content.
const INITIAL: u32 = 0;

impl DataSpecification {
    /// The content after an addition or a removal. `None` if the call is illegal.
    fn apply_change(&mut self, content: u32, call: DataCall) -> Option<u32> {
        let Known {
            values,
            collections,
            ..
        } = &mut self.known;
        match call {
            DataCall::Remove(answer) => {
                let first = collections.first(content);
                let is_right = answer.is_none_or(|answer| match first {
                    Some(first) => answer == first,
                    None => values.value(answer).is_nil(),
                });
                is_right.then(|| collections.remove_first(content))
            }
            DataCall::Add(added) if self.data_type.is_collection() => {
                Some(collections.add(content, added))
            }
            DataCall::Add(added) => {
                let after = match (values.value(content), values.value(added)) {
                    (Value::Integer(sum), Value::Integer(more)) => Value::Integer(sum + more),
                    (Value::Text(text), Value::Text(tail)) => {
                        Value::Text([&**text, tail].concat().into())
                    }
                    _ => return None,
                };
                Some(values.intern(&after))
            }
            _ => None,
        }
    }

    fn grows_into(&mut self, content: u32, seen: u32) -> bool {
        if self.data_type.is_collection() {
            return self.known.collections.grows_into(content, seen);
        }
        let values = &self.known.values;
        match (values.value(content), values.value(seen)) {
            (Value::Text(content), Value::Text(seen)) => seen.starts_with(&**content),
            (content, seen) => content <= seen,
        }
    }
}

impl Specification for DataSpecification {
    type Call = DataCall;
    type State = u32;

    fn initial(&mut self) -> u32 {
        INITIAL
    }

    fn step(&mut self, state: &u32, call: &DataCall) -> Option<u32> {
        match *call {
            DataCall::Read(seen) => (seen == *state).then_some(*state),
            DataCall::Differs(other) => (other != *state).then_some(*state),
            DataCall::Write(value) => Some(value),
            DataCall::CompareAndSet { from, to } => (from == *state).then_some(to),
            DataCall::Add(_) | DataCall::Remove(_) => {
                if let Some(known) = self.steps.get(&(*state, *call)) {
                    return *known;
                }
                let next = self.apply_change(*state, *call);
                self.steps.insert((*state, *call), next);
                next
            }
        }
    }

    fn is_read_only(&self, call: &DataCall) -> bool {
        match *call {
            DataCall::Read(_) | DataCall::Differs(_) => true,
            // A dequeue that answered `nil` found the queue empty, and changed nothing.
            DataCall::Remove(Some(answer)) => self.known.values.value(answer).is_nil(),
            _ => false,
        }
    }

    fn can_become_legal(&mut self, state: &u32, call: &DataCall) -> bool {
        match *call {
            DataCall::Read(seen) if self.only_grows => self.grows_into(*state, seen),
            _ => true,
        }
    }

    fn ignores_previous_state(&self, call: &DataCall) -> bool {
        matches!(call, DataCall::Write(_))
    }

    /// A list or string is promising if it is a prefix of some read. A queue is promising if its last two elements were
    /// dequeued one after the other. If all added elements differ, only a few orders are promising.
    fn is_promising(&mut self, state: &u32) -> bool {
        match self.data_type {
            DataType::List => self.known.collections.is_prefix_of_read(*state),
            DataType::Queue => {
                let mut last = self.known.collections.elements(*state).rev();
                let (last, before) = (last.next(), last.next());
                last.is_none() || self.followers.get(&before) == Some(&last)
            }
            DataType::KeyValue => {
                let content = self.known.values.value(*state);
                match (content, self.seen.range(content..).next()) {
                    (Value::Text(content), Some(Value::Text(seen))) => seen.starts_with(&**content),
                    _ => false,
                }
            }
            _ => true,
        }
    }

    fn state_bytes(&self, state: &u32) -> usize {
        // An estimate for the content, its entries in the tables, and the cached step that produced it.
        match self.data_type {
            // Only the tree nodes count that the content does not share with its predecessor.
            data_type if data_type.is_collection() => 1_000,
            _ => 96 + self.known.values.value(*state).as_str().map_or(0, str::len),
        }
    }

    fn describe_state(&self, state: &u32) -> String {
        self.known.describe_content(*state)
    }

    fn describe_call(&self, call: &DataCall) -> String {
        let functions = self.data_type.functions();
        let (looks, changes) = (functions[0], functions[1]);
        let value = |number| self.known.describe_value(number);
        match *call {
            DataCall::Read(seen) => format!("{looks} -> {}", self.known.describe_content(seen)),
            DataCall::Remove(Some(answer)) => format!("{looks} -> {}", value(answer)),
            DataCall::Remove(None) => looks.to_owned(),
            DataCall::Write(new) if self.data_type == DataType::KeyValue => {
                format!("put {}", value(new))
            }
            DataCall::Write(new) | DataCall::Add(new) => format!("{changes} {}", value(new)),
            DataCall::CompareAndSet { from, to } => format!("cas {} -> {}", value(from), value(to)),
            DataCall::Differs(from) => format!("cas from {} rejected", value(from)),
        }
    }

    fn refusal(&self, state: &u32, call: &DataCall) -> String {
        let known = &self.known;
        let held = known.describe_content(*state);
        let seen = match *call {
            DataCall::Read(seen) | DataCall::CompareAndSet { from: seen, .. } => seen,
            DataCall::Remove(Some(answer)) => {
                let first = known
                    .collections
                    .first(*state)
                    .map_or("nil".to_owned(), |first| known.describe_value(first));
                let answer = known.describe_value(answer);
                return format!("the first element is {first}, not {answer}");
            }
            DataCall::Differs(_) => return format!("the register does hold {held}"),
            DataCall::Write(_) | DataCall::Add(_) | DataCall::Remove(None) => {
                return "this is always legal".into();
            }
        };
        let answer = known.describe_content(seen);
        match self.data_type {
            DataType::Set => {
                match (
                    known.first_missing(*state, seen),
                    known.first_missing(seen, *state),
                ) {
                    (Some(lost), _) => format!("the set has {lost}, which the response lacks"),
                    (None, Some(new)) => format!("the response has {new}, which the set lacks"),
                    (None, None) => "the response has an element twice".into(),
                }
            }
            DataType::KeyValue if known.has_appends => {
                let text = |content| known.values.value(content).as_str().unwrap_or_default();
                let same = text(*state)
                    .chars()
                    .zip(text(seen).chars())
                    .take_while(|(one, other)| one == other)
                    .count();
                format!("the key holds {held}, not {answer}: they differ from character {same} on")
            }
            DataType::KeyValue => format!("the key holds {held}, not {answer}"),
            DataType::Register | DataType::CasRegister => {
                format!("the register holds {held}, not {answer}")
            }
            _ => format!("the {} is {held}, not {answer}", self.data_type.into_str()),
        }
    }
}
