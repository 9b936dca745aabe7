//! Finds fields that the checker does not understand, but that may affect the verdict. For example, `shard` may name a
//! lock, and `got_lock` may say whether the lock was acquired.

use std::collections::HashMap;
use std::sync::Arc;

use indexmap::IndexMap;
use itertools::Itertools;

use super::recorded::Recorded;
use super::{lock_events, names, times};
use crate::lock_operation::{LockFunction, find_no, is_nothing, read_flag};
use crate::value::is_same_name;
use crate::{Event, EventKind, Process, Value};

/// Common log fields that never say what an operation does.
const IRRELEVANT: &str = "app attempt attempts caller client client_id client_ip commit correlation_id duration duration_ms \
                          elapsed elapsed_ms endpoint env environment goroutine host host_name hostname ip latency \
                          latency_ms latency_us level logger message module msg node_id op_id op_index pid pod port region \
                          req_id request_id retries retry run_id seed server service source span_id test thread thread_id thread_name \
                          timeout timeout_ms took trace_id url version wait wait_ms worker worker_id zone";

/// Names that programs use for `was_held`. They are not read as `was_held`, because they can also mean that the lock is
/// still held. `value` is listed because a release that answers only a number usually counts deleted keys.
const WAS_HELD: &str = "value deleted removed held existed exists found owned was_locked was_owner";

/// A field that the checker does not understand, or that is ambiguous.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnclearField {
    pub name: Arc<str>,
    pub line: u64,
    pub doubt: Doubt,
}

/// What an unclear field may mean.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Doubt {
    /// The field differs between operations, so it may name their object.
    Object,
    /// The field may give the true order of the events, and the events are not sorted by it.
    Order,
    /// The field is the same in all lock operations, but may still say in which mode they hold the lock.
    Mode,
    /// Only one `acquire` has the field. It may name a holder, on whose behalf other clients release the lock.
    Holder,
}

/// The fields of an event that the checker does not understand, except the [`IRRELEVANT`] fields.
pub(super) fn find_unread(fields: &Value, function: &str) -> Vec<(Arc<str>, Value)> {
    let is_lock = function.parse::<LockFunction>().is_ok();
    let value = fields.field_in_any_spelling("value").filter(|_| is_lock);
    let entries = fields
        .entries()
        .iter()
        .chain(value.map_or(&[][..], Value::entries));
    let unread = entries.filter_map(|(name, value)| {
        let (Value::Text(name) | Value::Keyword(name)) = name else {
            return None;
        };
        let is_irrelevant = || IRRELEVANT.split(' ').any(|other| is_same_name(other, name));
        let is_of_lock =
            || lock_events::is_known(name) || lock_events::read_lifetime(name, value).is_some();
        let is_read = names::is_known(name) || is_lock && is_of_lock();
        (!is_read && !is_irrelevant()).then(|| (name.clone(), value.clone()))
    });
    unread.collect()
}

#[derive(Default)]
struct Field<'r> {
    /// The value in the first invocation that has the field, and the line of that invocation.
    first: Option<(&'r Value, u64)>,
    /// The line of the first invocation with another value.
    differs: Option<u64>,
    /// Whether the value changes between an invocation and its completion. If so, the field does not name an object.
    changes: bool,
    /// How many events have a number or a time in this field. `last` is the latest of these numbers.
    numbers: usize,
    last: f64,
    /// The first line at which the number is smaller than the number before.
    falls: Option<u64>,
    is_of_lock: bool,
    /// How many invocations of `acquire` have the field.
    acquires: usize,
}

/// The values that one field has in the `ok` answers of lock operations.
#[derive(Default)]
struct Answers {
    /// The events whose value is empty or says no. Each comes with its word for no, or else with its value.
    no: Vec<(usize, Value)>,
    /// The events whose value is 0. A 0 may mean no, but may also be a fencing token.
    zeros: Vec<usize>,
    /// Whether some value is a number above 1, or a map. If so, 0 and 1 do not mean no and yes.
    has_count: bool,
    has_yes: bool,
}

impl Answers {
    fn add(&mut self, answer: &Value, event: usize) {
        match answer.as_count() {
            Some(0) => self.zeros.push(event),
            _ if is_nothing(answer) => {
                let word = answer.as_str().and_then(find_no);
                let said = match word {
                    Some("nil" | "null" | "none") => Value::Nil,
                    Some(word) => Value::text(word),
                    None => answer.clone(),
                };
                self.no.push((event, said));
            }
            count => {
                self.has_yes = true;
                self.has_count |= count > Some(1) || matches!(answer, Value::Map(_));
            }
        }
    }

    /// Returns the events that may really be failures. `events` is the number of `ok` answers of this function. If all
    /// answers are equal, only the `name` of the field can show a failure.
    fn find_refusals(&self, is_release: bool, name: &str, events: usize) -> Vec<usize> {
        let mut names = WAS_HELD.split(' ');
        let may_be_held = is_release && names.any(|other| is_same_name(other, name));
        let first = self.no.first().map(|(_, said)| said);
        let is_word = |said: &Value| match said {
            Value::Bool(_) => true,
            said => said.as_str().is_some_and(|word| !word.trim().is_empty()),
        };
        let words = self.no.iter().filter(|(_, said)| is_word(said)).count();
        let says_no = words > 0;
        let is_refusal = |said: &Value| {
            // The first `acquire` usually succeeds, so the first word seen may be this program's word for success.
            let differs = Some(said) != first;
            if is_word(said) {
                differs || self.has_yes || words < events || may_be_held
            } else {
                // Null may mean success if other answers say `busy`.
                !says_no && (differs || self.has_yes)
            }
        };
        let no = self.no.iter().filter(|(_, said)| is_refusal(said));
        let may_be_no = !self.has_count && (self.has_yes || may_be_held || says_no);
        let zeros = self.zeros.iter().filter(|_| may_be_no);
        no.map(|(event, _)| event).chain(zeros).copied().collect()
    }
}

/// Sets `refusal` in answers that may mean a failure, although the program that recorded them wrote `ok`.
pub(super) fn mark_refusals(recorded: &mut [Recorded]) {
    let mut answers: IndexMap<(&str, &str), Answers> = IndexMap::new();
    let mut successes: HashMap<&str, usize> = HashMap::new();
    for (at, Recorded { event, unread, .. }) in recorded.iter().enumerate() {
        let is_waiting = matches!(read_flag(&event.value, "granted"), Ok(Some(false)));
        let is_success = event.client().is_some() && event.kind == EventKind::Ok && !is_waiting;
        if is_success && matches!(&*event.function, "acquire" | "release") {
            *successes.entry(&event.function).or_default() += 1;
            let unread = unread.iter().map(|(name, value)| (&**name, value));
            for (name, answer) in lock_events::answers(&event.value).chain(unread) {
                let answers = answers.entry((&event.function, name)).or_default();
                answers.add(answer, at);
            }
        }
    }
    let refusals: Vec<(usize, Arc<str>)> = answers
        .iter()
        .flat_map(|((function, name), answers)| {
            let is_release = *function == "release";
            let events = answers.find_refusals(is_release, name, successes[function]);
            let name: Arc<str> = (*name).into();
            events.into_iter().map(move |event| (event, name.clone()))
        })
        .collect();
    for (event, name) in refusals {
        recorded[event].event.refusal.get_or_insert(name);
    }
}

/// Finds the fields that may change the verdict, sorted by line.
pub(super) fn find_unclear_fields(recorded: &[Recorded]) -> Vec<UnclearField> {
    let mut fields: IndexMap<&str, Field<'_>> = IndexMap::new();
    let mut pending: HashMap<&Process, &Recorded> = HashMap::new();
    let clients = || recorded.iter().filter(|it| it.event.client().is_some());
    for record in clients() {
        let Recorded { event, unread, .. } = record;
        let began = match event.kind {
            EventKind::Invoke => pending.insert(&event.process, record).and(None),
            _ => pending.remove(&event.process),
        };
        let unread = || unread.iter().map(|(name, value)| (&**name, value));
        for (name, value) in argument(event).into_iter().chain(unread()) {
            let field = fields.entry(name).or_default();
            field.is_of_lock |= event.function.parse::<LockFunction>().is_ok();
            if event.kind == EventKind::Invoke && !value.is_nil() {
                field.acquires += usize::from(&*event.function == "acquire");
                let (first, _) = *field.first.get_or_insert((value, event.line));
                if first != value {
                    field.differs.get_or_insert(event.line);
                }
            }
            if let Some(began) = began {
                let mut began = began.unread.iter();
                field.changes |= began.any(|(other, before)| &**other == name && before != value);
            }
            if let Some(number) = times::as_number(&times::read_time(value)) {
                if field.numbers > 0 && number < field.last {
                    field.falls.get_or_insert(event.line);
                }
                field.numbers += 1;
                field.last = number;
            }
        }
    }
    let count = clients().count();
    let has_order = clients().all(|it| it.event.recorded_index.is_some() || !it.time.is_nil());
    fields
        .iter()
        .filter_map(|(name, field)| {
            let of_order = field.falls.filter(|_| field.numbers == count && !has_order);
            let (doubt, line) = if let Some(line) = field.differs.filter(|_| !field.changes) {
                (Doubt::Object, line)
            } else if let Some(line) = of_order {
                (Doubt::Order, line)
            } else {
                let (_, line) = field.first.filter(|_| field.is_of_lock && !field.changes)?;
                match field.acquires {
                    1 => (Doubt::Holder, line),
                    _ => (Doubt::Mode, line),
                }
            };
            let name = (*name).into();
            Some(UnclearField { name, line, doubt })
        })
        .sorted_by_key(|field| field.line)
        .collect()
}

/// The unnamed argument of an `acquire`, such as a bare number, under the name `value`.
fn argument(event: &Event) -> Option<(&str, &Value)> {
    let is_acquire = event.kind == EventKind::Invoke && &*event.function == "acquire";
    let alone = match &event.value {
        Value::Nil => None,
        Value::Map(_) => event.value.field("value"),
        alone => Some(alone),
    };
    Some(("value", alone.filter(|_| is_acquire)?))
}
