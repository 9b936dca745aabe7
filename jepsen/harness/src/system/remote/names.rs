//! Gives a run keys, locks and lists that nobody else uses, not even an earlier run with the same seed.
//!
//! Names are changed only on the way to the system and back. Workloads, the history and the checks see `lock/7`.

use jepsen_checker::Value;

use crate::history::{Completion, Invocation, with_field};

/// How many lists of transactions a run can have.
const LISTS_OF_RUN: i64 = 1_000_000;
/// The numbers of all lists stay below 2^53, so that every language reads them exactly.
const MAX_RUNS: i64 = 9_000_000_000;

#[derive(Debug)]
pub(crate) struct Names {
    prefix: Option<String>,
    /// Random digits.
    run: String,
    /// Lists have numbers instead of keys. This number is added to them.
    first_list: i64,
}

impl Names {
    pub(super) fn new(prefix: Option<&str>) -> Self {
        Names {
            prefix: prefix.map(String::from),
            run: format!("{:012x}", rand::random::<u64>() >> 16),
            first_list: rand::random_range(1..MAX_RUNS) * LISTS_OF_RUN,
        }
    }

    /// Returns the system's name for a key of the history. Without a prefix, the key still begins with its workload,
    /// because adapters may choose the data type by it.
    pub(crate) fn key(&self, key: &str) -> String {
        let run = &self.run;
        match &self.prefix {
            Some(prefix) => format!("{prefix}{run}/{key}"),
            None => key.replacen('/', &format!("/{run}-"), 1),
        }
    }

    /// Returns a pattern that matches the keys of a workload, for people.
    pub(crate) fn describe_keys(&self, workload: &str) -> String {
        match self.prefix {
            Some(_) => self.key("*"),
            None => self.key(&format!("{workload}/*")),
        }
    }

    /// Describes the numbers of the lists, for people.
    pub(crate) fn describe_lists(&self) -> String {
        let last = self.first_list + LISTS_OF_RUN - 1;
        format!("lists {} to {last}", self.first_list)
    }

    pub(crate) fn rename_request(&self, request: &Invocation) -> Invocation {
        let value = match request.function {
            "txn" => shift_lists(&request.value, self.first_list),
            _ => rename_locks(&request.value, |name| self.key(name)),
        };
        Invocation {
            key: request.key.as_deref().map(|key| self.key(key)),
            value,
            ..request.clone()
        }
    }

    pub(crate) fn rename_answer(&self, request: &Invocation, answer: Completion) -> Completion {
        let value = match request.function {
            "txn" => shift_lists(&answer.value, -self.first_list),
            // Only Palisade has requests for several locks, and its names always have a prefix.
            _ => rename_locks(&answer.value, |name| {
                name.strip_prefix(&self.key("")).unwrap_or(name).to_owned()
            }),
        };
        Completion { value, ..answer }
    }
}

/// Adds `offset` to the list of each step of a transaction: `["append", LIST, 3]`.
fn shift_lists(steps: &Value, offset: i64) -> Value {
    let shift = |step: &Value| match step.as_list() {
        Some([function, Value::Integer(list), value]) => {
            let list = Value::Integer(list.saturating_add(offset));
            Value::list([function.clone(), list, value.clone()])
        }
        _ => step.clone(),
    };
    match steps.as_list() {
        Some(steps) => Value::list(steps.iter().map(shift)),
        None => steps.clone(),
    }
}

/// Changes each name in `{"locks": [{"name": NAME}]}`.
fn rename_locks(value: &Value, rename: impl Fn(&str) -> String) -> Value {
    let Some(locks) = value.field("locks").and_then(Value::as_list) else {
        return value.clone();
    };
    let rename_lock = |lock: &Value| match lock.field("name").and_then(Value::as_str) {
        Some(name) => with_field(lock, "name", Value::text(&rename(name))),
        None => lock.clone(),
    };
    with_field(value, "locks", Value::list(locks.iter().map(rename_lock)))
}

#[cfg(test)]
mod tests {
    use jepsen_checker::format::read_json_value;

    use super::*;

    #[test]
    fn key_differs_between_runs() {
        let [one, other] = [(); 2].map(|()| Names::new(None).key("set/7"));
        assert_ne!(one, other);
        assert!(one.starts_with("set/") && one.ends_with("-7"), "{one}");
        let key = Names::new(Some("team/")).key("set/7");
        assert!(key.starts_with("team/") && key.ends_with("/set/7"), "{key}");
    }

    #[test]
    fn rename_answer_undoes_rename_request() {
        let names = Names::new(Some("team/"));
        for (function, value) in [
            ("txn", r#"[["append",7,3],["r",9,[1]]]"#),
            (
                "acquire",
                r#"{"lease":"a","locks":[{"name":"lock/1","token":5}]}"#,
            ),
        ] {
            let request = Invocation::new(function, None, read_json_value(value).unwrap());
            let sent = names.rename_request(&request);
            assert_ne!(sent.value, request.value);
            let answer = names.rename_answer(&request, Completion::ok(sent.value));
            assert_eq!(answer.value, request.value);
        }
    }
}
