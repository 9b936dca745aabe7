//! Refuses ambiguous histories, whose verdict depends on how they are read. Each error says what to write instead.

use std::collections::{HashMap, HashSet};

use anyhow::{Result, anyhow, bail};
use itertools::Itertools;
use jepsen_checker::format::{Doubt, UnclearField};
use jepsen_checker::lock_operation::{Holder, LockAnswer, LockFunction, LockReader, is_nothing};
use jepsen_checker::models::{AnyModel, Locks};
use jepsen_checker::{Event, EventIndex, EventKind, History, OperationOutcome, Value, Violation};

use crate::history::indexed_events;

/// Refuses transactions that use the same list under different keys: each key may or may not have its own lists.
pub(super) fn refuse_lists_of_several_keys(history: &History, ignored: &[String]) -> Result<()> {
    if ignored.iter().any(|name| name == "key") {
        return Ok(());
    }
    let mut keys: HashMap<&Value, &Option<Value>> = HashMap::new();
    for operation in history.operations() {
        let steps = operation.input.as_list().unwrap_or_default();
        for list in steps.iter().filter_map(|step| step.as_list()?.get(1)) {
            if *keys.entry(list).or_insert(&operation.key) != &operation.key {
                bail!(
                    "line {}: an earlier `txn` uses list {list} with another `key`. If each key has its own lists, give \
                     them different names. Otherwise, add --ignore key",
                    history.event(operation.invocation).line
                );
            }
        }
    }
    Ok(())
}

/// Refuses a history whose violation is a fencing token that was granted twice, if all fencing tokens look rounded.
pub(super) fn refuse_rounded_tokens(history: &History, violation: &Violation) -> Result<()> {
    let mut reader = LockReader::new(history);
    let (mut tokens, mut stuck) = (Vec::new(), Vec::new());
    for operation in history.operations() {
        let read = reader.read(operation)?;
        if let Some(read) = read.filter(|read| read.function == LockFunction::Acquire) {
            let granted = read.locks.iter().filter_map(|lock| lock.token);
            if operation.id == violation.stuck {
                stuck.extend(granted);
            } else {
                tokens.extend(granted);
            }
        }
    }
    match stuck.iter().find(|token| tokens.contains(token)) {
        Some(token) if tokens.iter().copied().all(may_be_rounded) => Err(anyhow!(
            "line {}: the fencing token {token} is granted twice, but all fencing tokens look rounded, as by a spreadsheet \
             or by JavaScript. Record them as text, with all their digits",
            history.event(violation.prefix_end).line
        )),
        _ => Ok(()),
    }
}

/// Spreadsheets show 6 digits of a number with 12 or more, and keep 15. A float keeps 53 bits.
fn may_be_rounded(number: u64) -> bool {
    let digits = number.to_string();
    let significant = digits.trim_end_matches('0').len();
    let float = number as f64;
    let is_float = float as u64 == number || float.to_string() == digits;
    digits.len() >= 12 && significant <= 6
        || digits.len() > 15 && significant <= 15
        || number >= 1 << 53 && is_float
}

/// Refuses unknown fields that may change the verdict, unless `--ignore` lists them.
pub(super) fn refuse_unclear_fields(
    fields: &[UnclearField],
    model: &AnyModel,
    ignored: &[String],
) -> Result<()> {
    let locks = match model {
        AnyModel::Locks(locks) => Some(*locks),
        AnyModel::Data(_) => None,
    };
    let has_modes = matches!(locks, Some(Locks::Semaphore(_) | Locks::ReadWriteLock));
    let has_holders = locks.is_some_and(|locks| locks != Locks::Mutex);
    let unclear: Vec<&UnclearField> = fields
        .iter()
        .filter(|field| {
            let is_ignored = ignored.iter().any(|name| **name == *field.name);
            let may_matter = match field.doubt {
                Doubt::Mode => has_modes,
                Doubt::Holder => has_holders,
                Doubt::Object | Doubt::Order => true,
            };
            may_matter && !is_ignored
        })
        .unique_by(|field| &field.name)
        .collect();
    let Some(first) = unclear.first() else {
        return Ok(());
    };
    let name = &first.name;
    let problem = match (first.doubt, locks) {
        (Doubt::Order, _) => format!(
            "the events are not in the order of `{name}`. If this is their order, rename it to `index` or `time`"
        ),
        (_, Some(Locks::Semaphore(_))) => {
            format!("`{name}` may be the number of permits. If it is, rename it to `permits`")
        }
        (_, Some(Locks::ReadWriteLock)) => format!(
            "`{name}` may say how the lock is held. If it does, write it as \"mode\": \"shared\" or \"exclusive\""
        ),
        (_, Some(_)) => format!(
            "`{name}` may name the lock or its holder. If it does, rename it to `key` or `owner`"
        ),
        (_, None) => {
            format!("`{name}` may name what the operation uses. If it does, rename it to `key`")
        }
    };
    let names = unclear.iter().map(|field| &field.name).join(",");
    let line = first.line;
    Err(anyhow!(
        "line {line}: {problem}. Otherwise, add --ignore {names}"
    ))
}

/// Refuses values that may matter but that the models ignore: the argument of a read, and the answer to a change.
pub(super) fn refuse_ignored_values(history: &History, model: &str) -> Result<()> {
    for operation in history.operations() {
        let (function, input) = (&*operation.function, &operation.input);
        let (request, answer) = (history.event(operation.invocation), operation.answer());
        if answer == Some(input) {
            continue;
        }
        if matches!(function, "read" | "get" | "dequeue") {
            if !input.is_nil() && answer.is_some() {
                bail!(
                    "line {}: `{function}` takes no value, but has {input}. If this names what it reads, write it as `key`",
                    request.line
                );
            }
            continue;
        }
        let (Some(answer), Some(event)) = (answer, history.completion(operation)) else {
            continue;
        };
        let line = event.line;
        let says_no = match answer {
            // A set answers `false` if it already had the element.
            Value::Bool(false) => model != "set",
            Value::Text(words) | Value::Keyword(words) => !words.is_empty() && is_nothing(answer),
            _ => function == "cas" && answer.as_list().is_some(),
        };
        if says_no {
            bail!(
                "line {line}: `{function}` is `ok`, and returns {answer}. If it changed nothing, write `fail` in place of `ok`"
            );
        }
        if model == "counter" && answer.as_integer().is_some() {
            bail!(
                "line {line}: `{function}` returns {answer}, but only `read` returns the sum. Write null as its result"
            );
        }
    }
    Ok(())
}

/// Refuses lock operations that lack a field that the model checks. Without the field, `valid` would mean nothing.
pub(super) fn refuse_incomplete_locks(history: &History, model: Locks) -> Result<()> {
    let mut reader = LockReader::new(history);
    // How many acquires of a holder have not been released.
    let mut acquired: HashMap<(Holder, Value), u32> = HashMap::new();
    let mut names: HashSet<Value> = HashSet::new();
    let mut releases: Vec<(u64, Value)> = Vec::new();
    for operation in history.operations() {
        let read = reader.read(operation)?;
        let Some(read) = read else { continue };
        let request = history.event(operation.invocation).line;
        let locks = read.locks.iter().map(|lock| lock.name.clone());
        match read.function {
            LockFunction::Acquire => names.extend(locks),
            LockFunction::Release => releases.extend(locks.map(|name| (request, name))),
            _ => {}
        }
        let (Some(answer), LockAnswer::Ok { .. }) = (history.completion(operation), &read.answer)
        else {
            continue;
        };
        let is_acquire = read.function == LockFunction::Acquire;
        match model {
            Locks::FencedMutex
                if is_acquire && read.locks.iter().any(|lock| lock.token.is_none()) =>
            {
                bail!(
                    "line {}: `acquire` returns {} and no fencing token, which this model checks: `{{\"token\": 7}}`, or 7 alone. \
                     Without tokens, use owner-mutex",
                    answer.line,
                    answer.value
                );
            }
            Locks::LeaseLock if is_acquire && read.ttl_ms.is_none() => {
                bail!(
                    "line {request}: `acquire` has no `ttl_ms`, the milliseconds after which its lease may expire"
                );
            }
            Locks::Semaphore(_) => {
                for lock in read.locks {
                    let has_permits = lock.mode.is_some();
                    let count = acquired
                        .entry((read.holder.clone(), lock.name))
                        .or_default();
                    if is_acquire {
                        *count += 1;
                    } else if *count > 1 && !has_permits {
                        bail!(
                            "line {request}: `release` does not say how many `permits` it releases, after {count} acquires"
                        );
                    } else {
                        *count = 0;
                    }
                }
            }
            _ => {}
        }
    }
    let unknown = releases.iter().find(|(_, name)| !names.contains(name));
    match unknown.filter(|_| !names.is_empty()) {
        Some((line, name)) => Err(anyhow!(
            "line {line}: `release` names the lock {name}, which no `acquire` names. Name it in the same way in both"
        )),
        None => Ok(()),
    }
}

/// Another way to interpret a history. `problem` is the error to show if this interpretation changes the verdict.
pub(super) struct OtherReading {
    pub(super) model: AnyModel,
    pub(super) history: History,
    pub(super) problem: String,
}

/// Reads each `ok` answer that may be a refusal as a refusal: the `acquire` failed, or the released lock was not held.
pub(super) fn with_refusals(
    model: &AnyModel,
    history: &History,
    ignored: &[String],
) -> Option<OtherReading> {
    let refusal = |event: &Event| {
        let name = event.refusal.clone()?;
        (!ignored.iter().any(|ignored| **ignored == *name)).then_some(name)
    };
    let is_release = |event: &Event| &*event.function == "release";
    let events = history.events().iter();
    let (first, name) = events.clone().find_map(|it| Some((it, refusal(it)?)))?;
    let problem = if is_release(first) {
        format!(
            "the `release` is `ok`, but its `{name}` may say that the lock was not held. If it does, write \"was_held\": false"
        )
    } else {
        format!(
            "the operation is `ok`, but its `{name}` may say that it failed. If it did, write `fail` in place of `ok`"
        )
    };
    let names = events.filter_map(refusal).unique().join(",");
    let as_refused = |event: &Event| {
        refusal(event)?;
        let (kind, value) = if is_release(event) {
            let was_held = ("was_held".into(), Value::Bool(false));
            (EventKind::Ok, Value::map([was_held]))
        } else {
            (EventKind::Fail, Value::Nil)
        };
        Some(Event {
            kind,
            value,
            ..event.clone()
        })
    };
    let problem = format!("{problem}. Otherwise, add --ignore {names}");
    read_again(model, history, as_refused, &problem)
}

/// Returns a copy of the history with `change` applied to its events, or `None` if no event changes.
fn read_again(
    model: &AnyModel,
    history: &History,
    change: impl Fn(&Event) -> Option<Event>,
    problem: &str,
) -> Option<OtherReading> {
    let changed = |event: &Event| change(event).map(|_| event.line);
    let line = history.events().iter().find_map(changed)?;
    let events = history
        .events()
        .iter()
        .map(|event| change(event).unwrap_or_else(|| event.clone()));
    Some(OtherReading {
        model: model.clone(),
        history: history.with_events(events).ok()?,
        problem: format!("line {line}: {problem}"),
    })
}

/// If an error contains one of these words, the operation may still have had its effect.
const UNCERTAIN_ERRORS: [&str; 9] = [
    "timeout",
    "timed out",
    "timed-out",
    "reset",
    "closed",
    "broken pipe",
    "eof",
    "disconnect",
    "interrupt",
];

/// Returns other interpretations of an invalid history. Each corrects a common mistake of programs that record histories.
pub(super) fn find_other_readings(
    model: &AnyModel,
    history: &History,
    violation: &Violation,
) -> Vec<OtherReading> {
    let mut readings = Vec::new();
    let stuck = history.operation(violation.stuck);
    let answer = history.completion(stuck);
    if let (AnyModel::Data(data), Some(answer)) = (model, answer)
        && let Some((data, number)) = data.with_initial_value_seen(history, violation)
    {
        let name = model.name();
        readings.push(OtherReading {
            model: AnyModel::Data(data),
            history: history.clone(),
            problem: format!(
                "line {}: this saw {number}, which nobody had written. If the registers began at {number}, use --model \
                 {name}:{number}. If they began empty, use --model {name}:nil",
                answer.line
            ),
        });
    }
    if let AnyModel::Locks(Locks::Mutex | Locks::OwnerMutex | Locks::FencedMutex) = model {
        readings.extend(without_nested_acquires(model, history));
    }
    let without_outcome = |event: &Event| {
        let error = event.error.as_ref()?.to_string().to_lowercase();
        let is_open = UNCERTAIN_ERRORS.iter().any(|words| error.contains(words));
        (event.kind == EventKind::Fail && is_open).then(|| Event {
            kind: EventKind::Info,
            ..event.clone()
        })
    };
    readings.extend(read_again(
        model,
        history,
        without_outcome,
        "the operation is `fail`, but after such an error it may have taken effect, which would explain this history: write \
         `info` in place of `fail`",
    ));
    if &*stuck.function == "dequeue"
        && matches!(&stuck.outcome, OperationOutcome::Ok(Value::Integer(0 | -1)))
    {
        let enqueued: HashSet<&Value> = history
            .operations()
            .iter()
            .filter(|operation| &*operation.function == "enqueue")
            .map(|operation| &operation.input)
            .collect();
        let without_element = |event: &Event| {
            let is_empty = event.kind == EventKind::Ok
                && &*event.function == "dequeue"
                && matches!(event.value, Value::Integer(0 | -1))
                && !enqueued.contains(&event.value);
            is_empty.then(|| Event {
                value: Value::Nil,
                ..event.clone()
            })
        };
        readings.extend(read_again(
            model,
            history,
            without_element,
            "`dequeue` returns a number that was not in the queue. If it means that the queue was empty, write null",
        ));
    }
    readings
}

/// Reads the history as if the lock were reentrant: removes the inner acquires and releases of each process.
fn without_nested_acquires(model: &AnyModel, history: &History) -> Option<OtherReading> {
    let mut reader = LockReader::new(history);
    let mut depths: HashMap<(u64, Value), u32> = HashMap::new();
    let mut nested: HashSet<EventIndex> = HashSet::new();
    let mut line = None;
    for operation in history.operations() {
        let read = reader
            .read(operation)
            .ok()
            .flatten()
            .filter(|_| operation.answer().is_some());
        let Some((function, [lock])) = read.as_ref().map(|read| (read.function, &read.locks[..]))
        else {
            continue;
        };
        let held = (operation.client, lock.name.clone());
        let depth = depths.entry(held).or_default();
        let is_nested = match function {
            LockFunction::Acquire => {
                *depth += 1;
                *depth > 1
            }
            LockFunction::Release => {
                *depth = depth.saturating_sub(1);
                *depth > 0
            }
            _ => false,
        };
        if is_nested {
            line.get_or_insert(history.event(operation.invocation).line);
            nested.extend(operation.events());
        }
    }
    let line = line?;
    let events = indexed_events(history)
        .filter(|(index, _)| !nested.contains(index))
        .map(|(_, event)| event.clone());
    Some(OtherReading {
        model: model.clone(),
        history: history.with_events(events).ok()?,
        problem: format!(
            "line {line}: the process acquires a lock that it holds. If the lock is reentrant, leave out all but its first \
             `acquire` and its last `release`. Otherwise, this is a violation"
        ),
    })
}
