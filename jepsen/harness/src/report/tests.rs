use std::fs;

use super::*;
use crate::gap::GapKind;
use serde_json::json;

/// The tests put this into every text from outside. If it were not escaped, the page would have a second script.
const MARKUP: &str = "<script>alert('x')</script>\"'&";
const SECOND_NS: u64 = 1_000_000_000;

/// Writes the folder of a run with `grants` grants. A finding names the last two grants.
fn run_folder(verdict: &str, grants: u64) -> tempfile::TempDir {
    let folder = tempfile::tempdir().unwrap();
    let write = |name, text: String| fs::write(folder.path().join(name), text).unwrap();
    let mut history = String::new();
    for number in 0..grants {
        let (process, lock) = (number % 7, format!("lock/{}", number / 40));
        let begin_ns = number * SECOND_NS / 10;
        let end_ns = begin_ns + SECOND_NS / 20;
        let asked = json!({"lease": format!("l{number}"), "ttl_ms": 50});
        let answer = json!({"token": number, "value": MARKUP});
        for (kind, time_ns, value) in [("invoke", begin_ns, asked), ("ok", end_ns, answer)] {
            let event = json!({"process": process, "type": kind, "f": "acquire", "key": lock, "value": value, "time": time_ns});
            history += &format!("{event}\n");
        }
    }
    write(HISTORY, history);
    let fault = |number: u64, outcome: &str| {
        json!({"number": number, "fault": "kill-one", "group": "kill", "target": MARKUP, "nodes": ["n1"], "outcome": outcome,
            "begin_ns": SECOND_NS * number, "end_ns": SECOND_NS * (number + 1), "reason": MARKUP})
    };
    let (installed, skipped) = (fault(0, "installed"), fault(1, "skipped"));
    write(NEMESIS, format!("{installed}\n{skipped}\n"));
    let samples = (0..10).map(|number| {
        let node = json!({"node": "n1", "process": "running", "reachable": true, "leads": true, "term": number / 5});
        format!("{}\n", json!({"time_ns": number * SECOND_NS / 4, "nodes": [node]}))
    });
    write(CLUSTER, samples.collect());
    fs::create_dir_all(folder.path().join("nodes/n1")).unwrap();
    let run = json!({"format": "palisade-jepsen-run", "version": 1, "system": "palisade", "system_version": MARKUP,
        "binary": "palisaded", "workload": "lock", "nemeses": ["kill"], "nodes": ["n1"], "clients": 7, "seed": 4_717,
        "rate": 100.0, "time_ms": 10_000, "recovery_ms": 9_000, "environment": [format!("CONFIGURATION={MARKUP}")],
        "command": format!("palisade-jepsen run --seed 4717 {MARKUP}"), "harness_version": "0.1.0",
        "started_unix_ms": 1_795_269_190_000_u64, "left_out": [MARKUP]});
    write(RUN, run.to_string());
    let check = |name: &str, verdict: &str, lines: &[u64]| {
        json!({"check": name, "promise": format!("the promise of {name}"), "verdict": verdict, "counts": true, "examined": 9,
            "explanation": format!("summary {MARKUP}\nmore"),
            "findings": [{"words": format!("found {MARKUP}"), "lines": lines}]})
    };
    let fencing = check("fencing", verdict, &[grants * 2 - 2, grants * 2]);
    let results = json!({"verdict": verdict, "why": MARKUP, "checks": [check("nodes", "valid", &[]), fencing], "judged_ms": 5,
        "operations": [{"workload": "lock", "function": "acquire", "ok": grants, "fail": 0, "info": 0}],
        "faults": [{"fault": "kill-one", "group": "kill", "installed": 1, "skipped": 1, "indeterminate": 0}]});
    write(RESULTS, results.to_string());
    folder
}

fn page(folder: &tempfile::TempDir) -> String {
    let path = write(&RunDirectory::open(folder.path())).unwrap();
    fs::read_to_string(path).unwrap()
}

#[track_caller]
fn assert_order(page: &str, texts: &[&str]) {
    let places = texts.iter().map(|text| {
        let place = page.find(text);
        place.unwrap_or_else(|| panic!("{text:?} is not on the page"))
    });
    assert!(places.is_sorted(), "{texts:?}");
}

#[test]
fn each_violation_has_one_story_even_if_it_is_accepted() {
    let folder = run_folder("invalid", 20);
    let directory = RunDirectory::open(folder.path());
    let mut results: Results = directory.read(RESULTS).unwrap();
    for (name, lines, accepted) in [
        ("early expiry", vec![38, 40], false),
        ("handoff", vec![2, 4], true),
    ] {
        let mut check = results.checks[1].clone();
        (check.check, check.findings[0].lines) = (name.to_owned(), lines);
        results.checks.push(CheckResult {
            accepted,
            counts: !accepted,
            ..check
        });
    }
    directory.write(RESULTS, &results).unwrap();
    let page = page(&folder);
    assert_order(
        &page,
        &["(fencing)</h2>", "(handoff)</h2>", "Accepted with --accept"],
    );
    assert_eq!(page.matches("What happened").count(), 2);
}

#[test]
fn page_begins_with_the_verdict() {
    let page = page(&run_folder("invalid", 20));
    assert_order(
        &page,
        &[
            "<span class=\"verdict invalid\">invalid</span>",
            "class=\"headline\">The check “fencing” failed: found &#60;script&#62;",
            "Next:</b> Read the evidence",
            "id=\"story\"",
            "client 4 acquires",
            "client 5 acquires",
            "class=\"diagram\"",
            "id=\"checks\"",
            "the promise of fencing",
            "the promise of nodes",
            "id=\"timeline\"",
            "class=\"fault installed\"",
            "class=\"fault skipped\"",
            ">n1, term 0</text>",
            "class=\"points ok\"",
            "class=\"hold h",
            "id=\"evidence\"",
            "fencing, at 1.950 s",
            "Leader: n1.",
            "--seed 4717",
        ],
    );
    assert_eq!(page.matches("evidence\"><td").count(), 2);
    // The timeline marks the holds that the finding names.
    assert!(page.contains(" evidence\" x="));
}

#[test]
fn violation_is_shown_once_if_several_checks_detect_it() {
    let folder = run_folder("invalid", 20);
    let directory = RunDirectory::open(folder.path());
    let mut results: Results = directory.read(RESULTS).unwrap();
    for (name, lines) in [("same", vec![40]), ("other", vec![2])] {
        let mut check = results.checks[1].clone();
        check.check = name.to_owned();
        check.findings[0].lines = lines;
        check.findings[0].words = format!("finding of {name}");
        results.checks.push(check);
    }
    directory.write(RESULTS, &results).unwrap();
    let mut printed = Vec::new();
    print_results(&mut printed, &results, &[], &directory).unwrap();
    let printed = String::from_utf8(printed).unwrap();
    assert_order(
        &printed,
        &[
            "invalid: ",
            "client 4 acquires",
            "found <",
            "invalid  same",
            "(see fencing)",
        ],
    );
    assert_eq!(printed.matches("found <").count(), 1);
    for text in [printed, page(&folder)] {
        assert!(text.contains("finding of other") && !text.contains("finding of same"));
    }
}

#[test]
fn legend_names_only_what_the_run_has() {
    let folder = run_folder("valid", 20);
    let legend = ["</i>leader", "</i>held, in", "until the lease expired"];
    let with = page(&folder);
    assert!(legend.iter().all(|words| with.contains(words)));
    fs::write(folder.path().join(HISTORY), "").unwrap();
    fs::write(folder.path().join(CLUSTER), "").unwrap();
    let without = page(&folder);
    assert!(!legend.iter().any(|words| without.contains(words)));
    assert!(without.contains("</i>skipped"));
}

#[test]
fn evidence_shows_that_a_read_returned_nothing() {
    let folder = run_folder("invalid", 1);
    let event = |kind| json!({"process": 0, "type": kind, "f": "read", "key": "register/2", "value": null, "time": 1});
    let history = format!("{}\n{}\n", event("invoke"), event("ok"));
    fs::write(folder.path().join(HISTORY), history).unwrap();
    assert!(page(&folder).contains("read register/2 → nil"));
}

#[test]
fn story_evidence_and_timeline_agree_on_the_client() {
    let folder = run_folder("invalid", 2);
    let history = fs::read_to_string(folder.path().join(HISTORY)).unwrap();
    // Of 7 clients, process 15 belongs to client 1.
    let history = history.replace("\"process\":1", "\"process\":15");
    fs::write(folder.path().join(HISTORY), history).unwrap();
    let expected = [
        "client 1 acquires",
        "class=\"hold h1 ",
        "<td>client 0</td>",
        "<td>client 1 (process 15)</td>",
    ];
    assert_order(&page(&folder), &expected);
}

#[test]
fn evidence_names_the_fault_of_a_trial_only_for_its_own_lock() {
    for (lock, is_named) in [("lock/0", true), ("lock/9", false)] {
        let folder = run_folder("invalid", 1);
        let event = |f, value| json!({"process": "nemesis", "type": "info", "f": f, "key": lock, "value": value, "time": SECOND_NS / 20});
        let mut history = fs::read_to_string(folder.path().join(HISTORY)).unwrap();
        history += &format!(
            "{}\n{}\n",
            event("trial", "holder,rival/1.hold.1/pause-long"),
            event("trial-fault", "client 0 is paused")
        );
        fs::write(folder.path().join(HISTORY), history).unwrap();
        let page = page(&folder);
        assert!(page.contains(">pause-long: client 0 is paused</text>"));
        assert_eq!(page.contains("pause-long (client 0 is paused)"), is_named);
    }
}

#[test]
fn headline_of_an_unknown_run_has_the_first_reason() {
    let folder = run_folder("unknown", 1);
    let directory = RunDirectory::open(folder.path());
    let mut results: Results = directory.read(RESULTS).unwrap();
    results.checks.push(CheckResult {
        check: "coverage".to_owned(),
        explanation: "the run was interrupted; the planned fault `kill` did not happen".to_owned(),
        gap: Some(GapKind::Interrupted),
        ..results.checks[1].clone()
    });
    directory.write(RESULTS, &results).unwrap();
    let reason = ">The verdict is unknown, because the run was interrupted.</p>";
    assert_order(
        &page(&folder),
        &[reason, "without interrupting", "id=\"checks\""],
    );
}

#[test]
fn summary_does_not_repeat_the_verdict() {
    let folder = run_folder("invalid", 20);
    let results: Results = RunDirectory::open(folder.path()).read(RESULTS).unwrap();
    let mut check = results.checks[1].clone();
    check.explanation = "invalid: no order is legal\nmore".to_owned();
    assert_eq!(check.summary(), "no order is legal");
    check.findings.clear();
    assert_eq!(check.first_finding(), "no order is legal");
}

#[test]
fn page_escapes_text_from_outside() {
    for verdict in ["valid", "invalid", "unknown"] {
        let page = page(&run_folder(verdict, 20));
        assert_eq!(page.matches("<script").count(), 1, "only the page's own");
        for reference in [
            "http:", "https:", "src=", "url(", "@import", "<link", "fetch(",
        ] {
            assert!(!page.contains(reference), "{reference}");
        }
    }
}

#[test]
fn page_hides_the_values_of_the_environment_that_an_earlier_release_stored() {
    let folder = run_folder("valid", 1);
    let directory = RunDirectory::open(folder.path());
    let mut run: RunDescription = directory.read(RUN).unwrap();
    let stored = [
        "PALISADE_PLANTED_BUG=stale",
        "DSN='Pwd=made-up; a=b'",
        "KEY=\"$KEY\"",
    ];
    run.environment = stored.map(String::from).into();
    run.command = format!("{} palisade-jepsen run --prefix=a", stored.join(" "));
    directory.write(RUN, &run).unwrap();
    let page = page(&folder).replace("&#34;", "\"");
    assert!(!page.contains("made-up"));
    let command = r#">PALISADE_PLANTED_BUG=stale DSN="${DSN?}" KEY="${KEY?}" palisade-jepsen run --prefix=a<"#;
    assert_order(&page, &[command, ">PALISADE_PLANTED_BUG, DSN, KEY<"]);
}

#[test]
fn page_of_a_killed_run_has_no_verdict() {
    let folder = run_folder("valid", 20);
    fs::remove_file(folder.path().join(RESULTS)).unwrap();
    let page = page(&folder);
    assert!(page.contains("This run was not checked."));
    assert!(page.contains("results.json cannot be read"));
    assert!(page.contains("class=\"hold h"));
}

#[test]
fn report_rejects_other_folders() {
    let folder = tempfile::tempdir().unwrap();
    let error = write(&RunDirectory::open(folder.path()))
        .unwrap_err()
        .to_string();
    assert!(error.contains("run.json cannot be read"), "{error}");
}

#[test]
fn page_of_a_long_run_is_small() {
    let page = page(&run_folder("invalid", 100_000));
    assert!(page.len() < 10_000_000, "{} bytes", page.len());
    assert!(page.contains("of 100000 holds are shown"));
    assert!(page.contains(" evidence\" x="));
}

#[test]
fn duration_text_has_three_digits() {
    let texts = [1_234_000, 45_600_000, 1_000_000, 12_345_000_000, 100_000].map(duration_text);
    assert_eq!(texts, ["1.23 ms", "45.6 ms", "1 ms", "12.3 s", "0.1 ms"]);
}
