//! Helpers that build histories and check test cases for the checks.

use std::collections::HashMap;

use crate::check_report::{CheckReport, Conclusion};
use crate::format::edn_value;
use crate::{Event, EventKind, FailMeaning, History, Process, Value};

/// Builds a history from lines of text. Each event comes one millisecond after the previous event.
///
/// ```text
/// CLIENT FUNCTION KEY ARGUMENT -> ANSWER       a call
/// CLIENT FUNCTION KEY ARGUMENT                 only the invocation; one of these three lines completes it:
/// CLIENT -> ANSWER        CLIENT fail ERROR        CLIENT info
/// wait MS                                      time passes
/// heal-all                                     an event of the nemesis
/// ```
///
/// A call may begin with `REQUEST: `, the client's id of the request. It may end with ` @POSITION`, the position of the
/// answer in the log.
pub(crate) fn history(lines: &str) -> History {
    let mut events: Vec<Event> = Vec::new();
    let mut pending: HashMap<u64, Event> = HashMap::new();
    let mut now_ms = 0;
    let value = |text: &str| edn_value(text, 0).unwrap();
    for line in lines.lines().map(str::trim).filter(|line| !line.is_empty()) {
        if let Some(ms) = line.strip_prefix("wait ") {
            now_ms += ms.parse::<u64>().unwrap();
            continue;
        }
        let mut push = |mut event: Event| {
            now_ms += 1;
            event.time_ns = Some(now_ms * 1_000_000);
            events.push(event);
        };
        if line == "heal-all" {
            let nemesis = Process::Named("nemesis".into());
            push(Event::new(nemesis, EventKind::Info, line, Value::Nil));
            continue;
        }
        let (request, line) = match line.split_once(": ") {
            Some((request, line)) => (Some(request.into()), line),
            None => (None, line),
        };
        let (line, position) = line.split_once(" @").unwrap_or((line, ""));
        let (call, answer) = match line.split_once("-> ") {
            Some((call, answer)) => (call.trim(), Some(answer)),
            None => (line, None),
        };
        let words: Vec<&str> = call.splitn(4, ' ').collect();
        let client = words[0].parse().unwrap();
        if let [_, function, key, argument] = words[..] {
            let process = Process::Client(client);
            let mut event = Event::new(process, EventKind::Invoke, function, value(argument));
            event.key = Some(Value::text(key));
            event.request = request;
            pending.insert(client, event.clone());
            push(event);
        }
        let (kind, error) = match (answer, &words[1..]) {
            (Some(_), _) => (EventKind::Ok, None),
            (None, ["fail", error]) => (EventKind::Fail, Some(Value::keyword(error))),
            (None, ["info"]) => (EventKind::Info, None),
            _ => continue,
        };
        let invocation = pending.remove(&client).unwrap();
        push(Event {
            kind,
            value: answer.map_or(invocation.value.clone(), value),
            error,
            position: position.parse().ok(),
            ..invocation
        });
    }
    History::new(events, FailMeaning::Observation).unwrap()
}

/// Runs each case through all `checks`. A case is a line `# NAME => EXPECTED`, followed by the lines of a history.
/// `EXPECTED` is `unknown`, the number that a passing check examined, or parts of the findings separated by ` | `.
/// Without `EXPECTED`, the check must pass. ` / ` separates different expectations for different checks.
#[track_caller]
pub(crate) fn check_cases(cases: &str, checks: &[&dyn Fn(&str) -> CheckReport]) {
    for case in cases.split("# ").skip(1) {
        let (title, lines) = case.split_once('\n').unwrap();
        let expected = title
            .split_once(" => ")
            .map_or("pass", |(_, expected)| expected);
        for (check, expected) in checks.iter().zip(expected.split(" / ").cycle()) {
            let report = check(lines);
            let is_right = match &report.conclusion {
                Conclusion::Pass => expected == "pass" || expected == report.examined.to_string(),
                Conclusion::Unknown(_) => expected == "unknown",
                Conclusion::Fail => {
                    let words: Vec<&str> = expected.split(" | ").collect();
                    let mut pairs = report.findings.iter().zip(&words);
                    report.findings_in_all == words.len()
                        && pairs.all(|(finding, words)| finding.words.contains(words))
                }
            };
            assert!(is_right, "{title}: {report:#?}");
        }
    }
}
