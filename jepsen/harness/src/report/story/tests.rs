use jepsen_checker::format::Format;
use jepsen_checker::lock_checks::{GrantHistory, early_expiry, holder_overlap};
use jepsen_checker::{Event, EventKind, FailMeaning, Process};
use serde_json::json;

use super::*;
use crate::run_directory::RunVerdict;

/// Reads operations of the form `MILLISECOND CLIENT FUNCTION OUTCOME`, separated by commas. Each takes 2 ms, or 1 s if `slow`, and each
/// client has one lease with a TTL of 2 s.
fn history(operations: &str) -> History {
    let mut events = Vec::new();
    for operation in operations.split(',') {
        let (ms, client, f, outcome) = operation.split_whitespace().collect_tuple().unwrap();
        let (ms, client): (u64, u64) = (ms.parse().unwrap(), client.parse().unwrap());
        let request = json!({"lease": format!("l{client}"), "ttl_ms": 2000, "auto_renew": outcome == "renewing",
            "killed": outcome == "killed"});
        let (kind, value, error) = match outcome {
            "ok" | "renewing" => ("ok", json!(null), None),
            "true" | "false" => ("ok", json!({"was_held": outcome == "true"}), None),
            "slow" => ("ok", json!({"was_held": true}), None),
            "bare" => ("info", json!(null), Some("no `was_held`")),
            "timeout" | "killed" => ("info", json!(null), Some(outcome)),
            error => ("fail", json!(null), Some(error)),
        };
        let end_ms = ms + if outcome == "slow" { 1_000 } else { 2 };
        for (ms, kind, value, error) in
            [(ms, "invoke", request, None), (end_ms, kind, value, error)]
        {
            let event = json!({"process": client, "type": kind, "f": f, "key": "a", "value": value, "error": error,
                "time": ms * 1_000_000});
            events.push((ms, event));
        }
    }
    events.sort_by_key(|(ms, _)| *ms);
    let text = events.iter().map(|(_, event)| event).join("\n");
    let history = Format::JsonLines.read(text.as_bytes(), FailMeaning::Observation);
    history.unwrap()
}

fn tell(
    name: &str,
    history: &History,
    found: &[Vec<OperationId>],
    faults: &[FaultRecord],
) -> Story {
    let mut check = CheckResult::new(name, "", RunVerdict::Invalid, String::new());
    for operations in found {
        let events = operations
            .iter()
            .flat_map(|id| history.operation(*id).events());
        check.findings.push(FindingRecord {
            trial: (name == "confirmed overlap").then(String::new),
            words: format!("{} is wrong", operation_name(history, operations[0])),
            lines: events.map(|event| history.event(event).line).collect(),
        });
    }
    Story::new(&check, history, faults, 10).unwrap()
}

fn tell_overlap(operations: &str, faults: &[FaultRecord]) -> Story {
    let history = history(operations);
    let record = GrantHistory::read(&history).unwrap();
    let mut reports = [holder_overlap(&record), early_expiry(&record)].into_iter();
    let report = reports.find(|it| !it.findings.is_empty()).unwrap();
    let found = report.findings.into_iter().map(|it| it.operations);
    tell(report.name, &history, &found.collect_vec(), faults)
}

fn sentences(story: &Story) -> Vec<String> {
    let steps = story.steps.iter();
    steps
        .map(|it| format!("{} {}", it.actor, it.text))
        .collect()
}

/// Client 2 takes the lock over after the TTL of client 1.
const TAKEOVER: &str = "0 1 acquire ok, 1999 2 acquire ok";
const NO_CAUSE: &str = "The history does not show why.";

#[test]
fn late_release_is_five_steps() {
    let story = tell_overlap(
        &format!("{TAKEOVER}, 2100 1 release bare, 2200 3 acquire ok"),
        &[],
    );
    let expected = [
        r#"client 1 acquires "a" (TTL 2 s)"#,
        "client 1 lets its TTL expire",
        r#"client 2 acquires "a" (TTL 2 s)"#,
        r#"client 1 releases "a""#,
        r#"client 3 acquires "a" (TTL 2 s)"#,
    ];
    assert_eq!(sentences(&story), expected);
    assert_eq!(story.steps.iter().position(|it| it.is_blamed), Some(3));
    let bars = story
        .rows()
        .into_iter()
        .map(|(_, cells)| cells.iter().map(|cell| u8::from(cell.held_after)).join(""));
    assert_eq!(bars.collect_vec(), ["10000", "00111", "00001"]);
}

#[test]
fn cause_is_named_only_if_the_history_supports_it() {
    for (rest, expected) in [
        (
            "2100 1 release true, 2200 3 acquire ok",
            "Cause: a late release by client 1",
        ),
        (
            "2100 1 release bare, 2200 3 acquire ok",
            "Likely cause: a late release by client 1",
        ),
        ("2100 1 renew ok", "Cause: a late renewal by client 1"),
        ("2100 1 release false, 2200 3 acquire ok", NO_CAUSE),
        ("2100 1 release not_owner, 2200 3 acquire ok", NO_CAUSE),
        ("2100 1 release killed, 2200 3 acquire ok", NO_CAUSE),
        ("2200 3 acquire ok, 2300 1 release true", NO_CAUSE),
        // The release was in time, although its response arrived after the next grant.
        ("2000 1 release true, 2200 3 acquire ok", NO_CAUSE),
        (
            "2000 1 release bare, 2200 3 acquire ok",
            "Likely cause: a late release by client 1",
        ),
        (
            "2000 1 release bare, 2200 3 acquire ok",
            "changed hands after this release had started",
        ),
        ("1500 1 release slow, 2600 3 acquire ok", "a late release"),
        ("2100 2 renew timeout, 2200 3 acquire ok", "renewal by"),
        // The lock was still held after the release.
        (
            "2100 1 release bare, 2150 4 acquire busy, 2200 3 acquire ok",
            NO_CAUSE,
        ),
        // Most overlaps occur without a late release.
        (
            "2100 1 release bare, 2200 3 acquire ok, 9000 4 acquire ok, 9100 5 acquire ok, 9200 6 acquire ok",
            NO_CAUSE,
        ),
        // Overlaps that follow from the first one do not count against its cause.
        (
            "2100 1 release bare, 2200 3 acquire ok, 2210 5 acquire busy, 2220 3 release ok, 2300 4 acquire ok",
            "precedes 1 of 1",
        ),
        (
            "2100 1 renew ok, 2110 1 release true, 2200 3 acquire ok",
            "Cause: a late renewal by client 1",
        ),
        // The renewal was in time.
        ("2200 3 acquire ok, 2300 2 renew ok", NO_CAUSE),
        (
            "2000 3 acquire ok",
            "Concurrent acquires by client 3 and client 2",
        ),
    ] {
        let conclusion = tell_overlap(&format!("{TAKEOVER}, {rest}"), &[]).conclusion;
        assert!(conclusion.contains(expected), "{rest}: {conclusion}");
    }
}

#[test]
fn unexplained_overlap_points_to_one_with_a_proven_cause() {
    let unexplained = "0 4 acquire ok, 1 5 acquire ok, 100 4 release true, 110 5 release false";
    let proven = "1000 1 acquire ok, 2999 2 acquire ok, 3100 1 release true, 3200 3 acquire ok";
    let conclusion = tell_overlap(&format!("{unexplained}, {proven}"), &[]).conclusion;
    let expected =
        r#"Another overlap, of "a" at 3.202 s, has proof. Cause: a late release by client 1"#;
    assert!(
        conclusion.contains(&format!("{NO_CAUSE} {expected}")),
        "{conclusion}"
    );
}

#[test]
fn fault_is_a_step_and_casts_doubt_on_a_late_release() {
    let kill = json!({"number": 0, "fault": "kill-all", "group": "kill", "target": "n1", "nodes": ["n1"],
        "outcome": "installed", "begin_ns": 2_120_000_000_u64, "end_ns": 2_150_000_000_u64});
    let operations = format!("{TAKEOVER}, 2100 1 release bare, 2200 3 acquire ok");
    let story = tell_overlap(&operations, &[serde_json::from_value(kill).unwrap()]);
    assert_eq!(
        sentences(&story)[1],
        "the tester injects kill-all (n1) for 30 ms"
    );
    assert!(story.conclusion.ends_with(NO_CAUSE), "{}", story.conclusion);
}

/// Adds a trial's fault after the first operation.
fn history_with_fault(operations: &str, key: &str, words: &str) -> History {
    let mut events = history(operations).events().to_vec();
    let nemesis = Process::Named("nemesis".into());
    let mut fault = Event::new(nemesis, EventKind::Info, "trial-fault", words.into());
    (fault.key, fault.time_ns) = (Some(key.into()), Some(9_000_000));
    events.insert(2, fault);
    History::new(events, FailMeaning::Observation).unwrap()
}

#[test]
fn holder_is_blamed_for_its_belief_only_if_it_can_have_lost_the_lock() {
    for (acquire, fault, blamed) in [
        ("renewing", "client 2 is paused", "client 2"),
        ("renewing", "client 1 is paused", "client 1"),
        ("renewing", "client 2 sees the server crash", "client 1"),
        ("ok", "client 2 is paused", "client 1"),
    ] {
        let operations = format!("0 1 acquire {acquire}, 3000 2 acquire ok, 9000 1 check ok");
        let history = history_with_fault(&operations, "a", fault);
        let found = [[0, 1, 2].map(OperationId).to_vec()];
        let story = tell("confirmed overlap", &history, &found, &[]);
        let step = story.steps.iter().find(|it| it.is_blamed).unwrap();
        assert_eq!(step.actor, blamed, "{acquire}, {fault}");
    }
}

#[test]
fn client_fault_is_a_step_only_in_the_story_of_its_lock() {
    for (key, expected) in [("a", true), ("b", false)] {
        let history = history_with_fault(TAKEOVER, key, "client 1 is paused");
        let story = tell("any", &history, &[vec![OperationId(1)]], &[]);
        let is_told = sentences(&story)[1] == "client 1 is paused";
        assert_eq!(is_told, expected);
    }
}

#[test]
fn expiry_is_a_step_only_if_nothing_can_have_prevented_it() {
    for (before, expected) in [
        ("0 1 acquire ok", "acquire, TTL expires, acquire"),
        (
            "0 1 acquire ok, 100 1 renew ok",
            "acquire, renew, TTL expires, acquire",
        ),
        ("0 1 acquire ok, 1500 1 renew ok", "acquire, renew, acquire"),
        ("0 1 acquire ok, 1500 1 renew timeout", "acquire, acquire"),
        (
            "0 1 acquire ok, 1500 1 release true",
            "acquire, release, acquire",
        ),
        (
            "0 1 acquire ok, 100 1 release killed",
            "acquire, killed, acquire",
        ),
        ("0 1 acquire renewing", "acquire, acquire"),
    ] {
        let history = history(&format!("{before}, 3000 2 acquire busy"));
        let rejected = history.operations().last().unwrap().id;
        let story = tell("expiry", &history, &[vec![rejected]], &[]);
        assert_eq!(story.steps.iter().map(|it| &it.label).join(", "), expected);
        assert_eq!(
            story.conclusion,
            format!("step {} is wrong", story.steps.len())
        );
    }
}
