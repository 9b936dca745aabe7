//! Removes what an adapter's releases claim about the past, before the search for a linearization.
//!
//! Libraries report `was_held` inaccurately: `false` if they have retried their own release, or `true` for every call. So
//! the lock model only learns that a release has freed the lock if its lease still held it.

use std::collections::{HashMap, HashSet};

use jepsen_checker::lock_operation::{
    Holder, LockAnswer, LockFunction, LockOperation, LockReader, shortest_life_ns,
};
use jepsen_checker::{EventKind, History, Malformed, Value};

use crate::history::indexed_events;

pub(super) fn ignore_was_held(history: &History) -> Result<History, Malformed> {
    let mut reader = LockReader::new(history);
    let operations = history.operations().iter();
    let operations: Vec<LockOperation> = operations
        .filter_map(|it| reader.read(it).transpose())
        .collect::<Result<_, _>>()?;
    let deadlines_ns = find_deadlines_ns(history, &operations);
    let mut events: Vec<_> = indexed_events(history)
        .map(|it| Some(it.1.clone()))
        .collect();
    let mut released = HashSet::new();
    for release in &operations {
        if release.function != LockFunction::Release
            || matches!(release.answer, LockAnswer::Failed { .. })
        {
            continue;
        }
        let (is_first, deadline_ns) = (
            released.insert(&release.holder),
            deadlines_ns.get(&release.holder).copied(),
        );
        if deadline_ns.is_some() && history.time_ns(release.invoked) > deadline_ns {
            // The model lets the lease expire instead, which leaves the search fewer choices.
            for at in history.operation(release.id).events() {
                events[at.0 as usize] = None;
            }
        } else if let (LockAnswer::Ok { .. }, Some(at)) = (&release.answer, release.completed)
            && let Some(response) = &mut events[at.0 as usize]
        {
            response.value = Value::Nil;
            if !is_first || response.time_ns >= deadline_ns {
                response.kind = EventKind::Info;
            }
        }
    }
    History::new(events.into_iter().flatten(), history.fail_meaning())
}

/// Returns the time until which each granted lease was certainly alive.
fn find_deadlines_ns<'o>(
    history: &History,
    operations: &'o [LockOperation],
) -> HashMap<&'o Holder, u64> {
    let mut deadlines_ns = HashMap::new();
    for it in operations {
        if let (LockFunction::Acquire | LockFunction::Renew, LockAnswer::Ok { .. }, Some(sent_ns)) =
            (it.function, &it.answer, history.time_ns(it.invoked))
        {
            let deadline_ns: &mut u64 = deadlines_ns.entry(&it.holder).or_default();
            *deadline_ns = sent_ns
                .saturating_add(shortest_life_ns(it.ttl_ms))
                .max(*deadline_ns);
        }
    }
    deadlines_ns
}

#[cfg(test)]
mod tests {
    use itertools::Itertools;
    use jepsen_checker::Budget;
    use jepsen_checker::models::{AnyModel, Locks};

    use super::super::test_histories::story;
    use super::*;

    #[test]
    fn an_inaccurate_was_held_is_no_violation_and_hides_none() {
        let expand = |(process, word): (usize, &str)| match word {
            "x" | "y" | "z" => {
                format!(r#"{process} n1 acquire {{"lease":"{word}","ttl_ms":4000}} -> null"#)
            }
            "true" | "false" => {
                format!(r#"{process} n1 release {{"lease":"x"}} -> {{"was_held":{word}}}"#)
            }
            "lost" => format!(r#"{process} n1 release {{"lease":"x"}} -> info"#),
            "busy" => format!(r#"{process} n1 acquire {{"lease":"w"}} -> lock_held"#),
            _ => "wait".to_owned(),
        };
        for (words, is_valid) in [
            ("x false y", true),
            ("x true true y", true),
            ("x lost y true", true),
            ("x - - - y true", true),
            ("x - - - y true z", false),
            ("x y false", false),
            ("x true busy", false),
        ] {
            let history = story("a", &words.split(' ').enumerate().map(expand).join("\n"));
            let history = ignore_was_held(&history).unwrap();
            let report = AnyModel::Locks(Locks::LeaseLock).check(&history, &Budget::GENEROUS);
            assert_eq!(report.unwrap().verdict.is_valid(), is_valid, "{words}");
        }
    }
}
