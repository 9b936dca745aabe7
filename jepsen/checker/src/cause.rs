//! Classifies an answer that no order of operations explains, and finds the change that the answer contradicts.

use std::collections::BTreeSet;

use strum::Display;

use crate::{History, Operation, OperationId, OperationOutcome, Value};

#[derive(Clone, Copy, Debug, Display, PartialEq, Eq)]
#[strum(serialize_all = "lowercase")]
pub enum Mistake {
    /// The answer lacks a change that had succeeded. Later answers of every node lack the change too.
    Lost,
    /// The answer lacks a change that had succeeded, but a later answer contains the change.
    Stale,
    /// The answer lacks a change that had succeeded, and later answers do not show whether the change is lost. It is
    /// displayed as `stale`, because `lost` could be a false accusation.
    #[strum(to_string = "stale")]
    Missing,
    /// The answer contains a value that nobody wrote.
    #[strum(to_string = "out of thin air")]
    OutOfThinAir,
    /// The answer shows that one change took effect twice.
    #[strum(to_string = "applied twice")]
    AppliedTwice,
}

/// A mistake, and the change that the answer contradicts, if there is one.
pub type Cause = (Mistake, Option<OperationId>);

/// Classifies the wrong answer of an operation on a register, set, list or queue. `None` if no [`Mistake`] fits.
pub fn cause(history: &History, wrong: OperationId) -> Option<Cause> {
    let wrong = history.operation(wrong);
    let answer = wrong.answer()?;
    let object = Object {
        history,
        key: &wrong.key,
    };
    match (&*wrong.function, answer) {
        ("read", Value::List(elements)) if object.changes(&["add", "append"]).next().is_some() => {
            object.collection(wrong, elements)
        }
        ("read", _) if object.changes(&["add", "append"]).next().is_none() => {
            object.register(wrong, answer)
        }
        ("cas", _) => object.register(wrong, wrong.input.as_list()?.first()?),
        ("dequeue", answer) if !answer.is_nil() => object.queue(wrong, answer),
        _ => None,
    }
}

struct Object<'h> {
    history: &'h History,
    key: &'h Option<Value>,
}

/// Whether `one` succeeded before `other` began.
fn is_before(one: &Operation, other: &Operation) -> bool {
    one.completion.is_some_and(|end| end < other.invocation) && one.answer().is_some()
}

/// The value that a `write` or `cas` stores in the register.
fn written_value(change: &Operation) -> Option<&Value> {
    match &*change.function {
        "cas" => change.input.as_list()?.get(1),
        _ => Some(&change.input),
    }
}

impl<'h> Object<'h> {
    fn operations(&self) -> impl Iterator<Item = &'h Operation> {
        self.history
            .operations()
            .iter()
            .filter(|operation| operation.key == *self.key)
    }

    /// The operations of this object that call one of `functions` and did not fail.
    fn changes<'f>(&self, functions: &'f [&str]) -> impl Iterator<Item = &'h Operation> {
        self.operations().filter(|operation| {
            let failed = matches!(operation.outcome, OperationOutcome::Fail(_));
            functions.contains(&&*operation.function) && !failed
        })
    }

    /// The successful reads that began after the operation `than` had ended, with their answers.
    fn later_reads(&self, than: &'h Operation) -> impl Iterator<Item = (&'h Operation, &'h Value)> {
        let is_later = move |read: &&Operation| &*read.function == "read" && is_before(than, read);
        let later = self.operations().filter(is_later);
        later.filter_map(|read| Some((read, read.answer()?)))
    }

    /// Decides whether the change that `wrong` lacks is lost, or only missing from an old copy. `shows` returns whether
    /// a later answer contains this change or a newer change, or `None` if that answer does not tell.
    fn lost_or_stale(
        &self,
        wrong: &'h Operation,
        shows: impl Fn(&Value) -> Option<bool>,
    ) -> Mistake {
        let node = |operation| self.history.node(operation);
        let mut nodes_without = BTreeSet::new();
        for (read, answer) in self.later_reads(wrong) {
            match shows(answer) {
                Some(true) => return Mistake::Stale,
                Some(false) => drop(nodes_without.insert(node(read))),
                None => {}
            }
        }
        if nodes_without.is_empty() {
            return Mistake::Missing;
        }
        nodes_without.insert(node(wrong));
        // One node may have an old copy. The change is lost only if every node that clients asked lacks it.
        let asked = self.history.operations().iter().map(node).collect();
        if nodes_without == asked {
            Mistake::Lost
        } else {
            Mistake::Missing
        }
    }

    fn register(&self, wrong: &'h Operation, seen: &Value) -> Option<Cause> {
        let writes = || self.changes(&["write", "cas"]);
        let of_seen = writes().find(|write| written_value(write) == Some(seen));
        if !seen.is_nil() && of_seen.is_none_or(|write| wrong.completion < Some(write.invocation)) {
            return Some((Mistake::OutOfThinAir, None));
        }
        // The last write that succeeded before `wrong` began, and that replaced the value that `wrong` saw.
        let replaces = |write: &&Operation| of_seen.is_none_or(|of_seen| is_before(of_seen, write));
        let missed = writes()
            .filter(|write| is_before(write, wrong))
            .filter(replaces)
            .max_by_key(|write| write.completion)?;
        // A newer value proves nothing: it has replaced the missed value, whether that value was lost or not.
        let mistake = self.lost_or_stale(wrong, |later| match later {
            later if Some(later) == written_value(missed) => Some(true),
            later if later == seen => Some(false),
            _ => None,
        });
        Some((mistake, Some(missed.id)))
    }

    fn collection(&self, wrong: &'h Operation, elements: &[Value]) -> Option<Cause> {
        let additions = || self.changes(&["add", "append"]);
        for (at, element) in elements.iter().enumerate() {
            let mut of_element = additions().filter(|addition| addition.input == *element);
            let first = of_element.next();
            match first {
                Some(first) if elements[..at].contains(element) && of_element.next().is_none() => {
                    return Some((Mistake::AppliedTwice, Some(first.id)));
                }
                Some(first) if Some(first.invocation) < wrong.completion => {}
                _ => return Some((Mistake::OutOfThinAir, None)),
            }
        }
        let mut earlier = additions().filter(|addition| is_before(addition, wrong));
        let missed = earlier.find(|addition| !elements.contains(&addition.input))?;
        let has_it = |answer: &Value| answer.as_list().unwrap_or_default().contains(&missed.input);
        let mistake = self.lost_or_stale(wrong, |later| Some(has_it(later)));
        Some((mistake, Some(missed.id)))
    }

    fn queue(&self, wrong: &Operation, answer: &Value) -> Option<Cause> {
        let mut enqueued = self
            .changes(&["enqueue"])
            .filter(|change| change.input == *answer);
        let Some(first) = enqueued.next() else {
            return Some((Mistake::OutOfThinAir, None));
        };
        let mut others = self.changes(&["dequeue"]);
        let was_dequeued =
            others.any(|other| other.id < wrong.id && other.answer() == Some(answer));
        (was_dequeued && enqueued.next().is_none())
            .then_some((Mistake::AppliedTwice, Some(first.id)))
    }
}

#[cfg(test)]
mod tests {
    use itertools::Itertools;

    use super::*;
    use crate::FailMeaning;
    use crate::format::Format;
    use crate::lock_checks::tests::history;

    /// Each row has: the calls, the mistake in the third call's answer, and the index of the contradicted call.
    const WRONG: &str = "
        write 7 -> nil, write 8 -> nil, read nil -> 7, read nil -> 8   | stale 1
        write 7 -> nil, write 8 -> nil, read nil -> 7, read nil -> 7   | lost 1
        write 7 -> nil, write 8 -> nil, read nil -> nil                | stale 1
        write 7 -> nil, write 8 -> nil, read nil -> 9                  | out of thin air
        write 7 -> nil, write 8 -> nil, read nil -> 8                  |
        append 7 -> nil, append 8 -> nil, read nil -> [7], read nil -> [7 8] | stale 1
        append 7 -> nil, append 8 -> nil, read nil -> [8], read nil -> [8]   | lost 0
        append 7 -> nil, append 8 -> nil, read nil -> [7 8 8]          | applied twice 1
        append 7 -> nil, append 8 -> nil, read nil -> [7 8 9]          | out of thin air
        enqueue 7 -> nil, dequeue nil -> 7, dequeue nil -> 7           | applied twice 0
        enqueue 7 -> nil, dequeue nil -> 7, dequeue nil -> 9           | out of thin air";

    #[test]
    fn cause_is_stale_if_a_silent_node_may_have_the_change() {
        let text = [
            ("n1", "write", "7", "ok"),
            ("n2", "read", "null", "ok"),
            ("n2", "read", "null", "ok"),
            ("n1", "read", "null", "info"),
        ]
        .iter()
        .enumerate()
        .flat_map(|(client, (node, function, value, end))| {
            let event = format!(r#""process":{client},"f":"{function}","value":{value}"#);
            [
                format!(r#"{{{event},"type":"invoke","node":"{node}"}}"#),
                format!(r#"{{{event},"type":"{end}"}}"#),
            ]
        })
        .join("\n");
        let fail = FailMeaning::DidNotHappen;
        let read = |text: &str| Format::JsonLines.read(text.as_bytes(), fail).unwrap();
        let mistake = |history| cause(&history, OperationId(1)).unwrap().0;
        assert_eq!(mistake(read(&text)), Mistake::Missing);
        assert_eq!(mistake(read(&text.replace("info", "ok"))), Mistake::Lost);
    }

    #[test]
    fn cause_names_the_contradicted_change() {
        for row in WRONG.trim().lines() {
            let (calls, expected) = row.split_once('|').unwrap();
            let call = |call: &str| call.trim().replacen(' ', " object ", 1);
            let calls = (1..).zip(calls.split(", "));
            let lines = calls.map(|(client, words)| format!("{client} {}\n", call(words)));
            let found = cause(&history(&lines.collect::<String>()), OperationId(2)).map_or(
                String::new(),
                |(mistake, contradicted)| {
                    let contradicted = contradicted.map(|id| format!(" {}", id.0));
                    format!("{mistake}{}", contradicted.unwrap_or_default())
                },
            );
            assert_eq!(found, expected.trim(), "{row}");
        }
    }
}
