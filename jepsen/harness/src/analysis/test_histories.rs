//! Builds small histories for the tests of the checks.

use jepsen_checker::format::Format;
use jepsen_checker::{FailMeaning, History};
use serde_json::{Value as Json, json};

use crate::run_directory::{FaultOutcome, FaultRecord};

pub(super) const SECOND_NS: u64 = 1_000_000_000;

/// Each operation has its first and last second, and the fields of its two events. By default, it is a successful
/// acquire of the lock `a` at the node `n1`.
pub(super) fn history(operations: &[(u64, u64, Json, Json)]) -> History {
    let mut events = Vec::new();
    for (process, (began, ended, request, answer)) in operations.iter().enumerate() {
        let function = request.get("f").cloned().unwrap_or(json!("acquire"));
        for (second, kind, fields) in [(began, "invoke", request), (ended, "ok", answer)] {
            let mut event = json!({"process": process, "type": kind, "f": function, "key": "a", "node": "n1",
                "time": second * SECOND_NS});
            event
                .as_object_mut()
                .unwrap()
                .extend(fields.as_object().unwrap().clone());
            events.push((second, event.to_string() + "\n"));
        }
    }
    events.sort_by_key(|(second, _)| **second);
    let text: String = events.into_iter().map(|(_, line)| line).collect();
    Format::JsonLines
        .read(text.as_bytes(), FailMeaning::Observation)
        .unwrap()
}

/// Operations on one key, one after the other, a second apart. A line is `PROCESS NODE F VALUE -> ANSWER`, with the values
/// in JSON, or else an event of the nemesis. The answers `fail` and `lock_held` are failures, and `info` is unknown.
pub(super) fn story(key: &str, lines: &str) -> History {
    let mut text = String::new();
    for (second, line) in (0..).zip(lines.trim().lines()) {
        let mut add = |process: &str, kind: &str, f: &str, node: &str, value: &str| {
            let value: Json = serde_json::from_str(value).unwrap();
            let error = (kind == "fail" && line.ends_with("lock_held")).then_some("lock_held");
            let event = json!({"process": process, "type": kind, "f": f, "key": key, "node": node, "value": value,
                "error": error, "time": second * SECOND_NS});
            text += &format!("{event}\n");
        };
        match line.split_whitespace().collect::<Vec<_>>()[..] {
            [process, node, f, value, "->", answer] => {
                add(process, "invoke", f, node, value);
                match answer {
                    "fail" | "lock_held" => add(process, "fail", f, node, "null"),
                    "info" => add(process, "info", f, node, "null"),
                    answer => add(process, "ok", f, node, answer),
                }
            }
            _ => add("nemesis", "info", line.trim(), "", "null"),
        }
    }
    Format::JsonLines
        .read(text.as_bytes(), FailMeaning::Observation)
        .unwrap()
}

/// A fault of this group, from one second to another.
pub(super) fn fault(group: &str, node: &str, began: u64, ended: u64) -> FaultRecord {
    FaultRecord {
        number: 0,
        fault: format!("{group}-one"),
        group: group.to_owned(),
        target: node.to_owned(),
        nodes: vec![node.to_owned()],
        outcome: FaultOutcome::Installed,
        begin_ns: began * SECOND_NS,
        end_ns: ended * SECOND_NS,
        reason: None,
        lost_bytes: None,
    }
}
