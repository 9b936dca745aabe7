//! Tests runs of `lock_library.py` on a real Redis. The campaign `lock-libraries` tests published libraries.

use super::*;

fn run_library(library: &str, arguments: &str) -> Run {
    let (project, folder) = (temporary_folder(), temporary_folder());
    let adapter = project.path().join("adapter");
    let created = jepsen().args(["new", "--lock"]).arg(adapter).output();
    assert!(created.unwrap().status.success());
    let options = match ["--trial", "--repeat"].map(|it| arguments.contains(it)) {
        [true, true] => "--nemesis all",
        [true, false] => "--nemesis all --repeat 0s",
        [false, _] => "--nemesis none",
    };
    let arguments =
        format!("--system tests/harness/lock_library.py {options} --seed 1 {arguments}");
    let mut command = run_command(&arguments, folder.path());
    command.env("PYTHONPATH", project.path());
    let output = command.env("LIBRARY", library).output().unwrap();
    Run { output, folder }
}

#[test]
fn a_correct_library_passes_a_sample_of_the_trials_and_is_told_its_share() {
    let run = run_library("correct", "--time 1s --search 10s --clients 15");
    let words = run.words();
    assert_ne!(run.status(), 1, "{words}");
    for check in ["automatic renewal", "confirmed overlap", "handoff"] {
        assert_eq!(run.check(check)["verdict"], "valid", "{words}");
    }
    let trials = &run.json("results.json")["trials"];
    assert!(trials["covered"].as_u64() > Some(0), "{words}");
    assert!(words.contains("trials: they need a longer --search"));
    assert!(
        run.json("results.json")["why"]
            .to_string()
            .contains("pairs of cast, role, fault and duration")
    );
    assert_eq!(words.matches("left out").count(), 1, "{words}");
    let log = std::fs::read_to_string(run.folder.path().join("clients/0.log")).unwrap();
    assert!(log.contains("this line belongs") && !words.contains("this line belongs"));
}

#[test]
fn a_careless_library_fails_each_check_of_the_trials() {
    for (trial, check) in [
        ("holder,rival/healthy-long", "automatic renewal"),
        ("holder,rival/1.hold.1/disconnect-long", "confirmed overlap"),
        ("holder,waiter/healthy-short", "handoff"),
    ] {
        let run = run_library("careless", &format!("--trial {trial}"));
        let finding = &run.check(check)["findings"][0];
        assert_eq!(finding["trial"], trial, "{}", run.words());
    }
}

#[test]
fn a_trial_hits_its_round_trip_and_tells_the_story() {
    let trial = "--trial holder,rival/1.release.2/delay-long";
    let run = run_library("two-steps", trial);
    run.must_end(1, "delayed in round trip 2 of its release");
    run.must_end(1, "cause: a late release by client 0");
    run.must_end(
        1,
        r#"To replay this trial: LIBRARY="${LIBRARY?}" palisade-jepsen"#,
    );
    run.must_end(1, "faults: 1 delay-long\n");
    assert_eq!(run.json("results.json")["faults"][0]["counted"], 1);
    let page = std::fs::read_to_string(run.folder.path().join("report.html")).unwrap();
    for part in [
        "<dt>faults</dt><dd>delay-long</dd>",
        "<td>delay-long</td>",
        "class=\"fault installed\"",
    ] {
        assert!(page.contains(part), "{part}");
    }
    let buttons = page.matches(r#"</code></pre><button type="button" data-tool="copy">"#);
    assert_eq!(buttons.count(), page.matches(r#"class="command""#).count());
    run_library("two-steps", &trial.replace('2', "1")).must_end(0, "1 of 1 trials");
    let missed = run_library("plain", trial);
    missed.must_end(2, "too few round trips");
    missed.must_end(2, "faults: none");
    run_library("plain", "--trial holder").must_end(3, "there is no trial");
}

#[test]
fn an_accepted_finding_is_reported_but_does_not_fail_the_run() {
    let folder = temporary_folder();
    let junit = folder.path().join("junit.xml");
    let accept = "--accept linearizability,expiry";
    let trial = "--trial holder,rival/1.hold.1/kill-short";
    let run = run_library(
        "stuck",
        &format!("{trial} {accept} --junit {}", junit.display()),
    );
    run.must_end(
        0,
        "accepted findings: expiry; 1 of 1 runs of the trial failed",
    );
    run.must_end(0, "invalid  expiry (accepted)");
    run.must_end(0, &format!("{accept} {trial}\n"));
    let junit = std::fs::read_to_string(junit).unwrap();
    assert!(
        junit.contains(r#"name="expiry"><skipped message="accepted: "#),
        "{junit}"
    );
    run_library("stuck", "--accept stuck").must_end(3, "one of these checks: holder overlap");
}

#[test]
fn a_library_may_give_up_a_lock_if_it_tells_the_holder() {
    run_library("correct", "--trial holder,rival/1.renew.1/reset-short")
        .must_end(0, "1 of 1 trials");
}

#[test]
fn a_correct_library_passes_a_reset_and_a_crash_of_its_server() {
    for fault in ["reset-short", "kill-server-long"] {
        let run = run_library(
            "plain",
            &format!("--trial holder,rival/1.release.1/{fault}"),
        );
        run.must_end(0, "1 of 1 trials");
        let history = std::fs::read_to_string(run.folder.path().join("history.jsonl")).unwrap();
        assert!(history.contains("ConnectionResetError"), "{history}");
    }
}

#[test]
fn a_lock_that_lasts_as_long_as_its_process_is_freed_by_killing_the_client() {
    let run = run_library("secretive", "--time 3s --workload late-holders --clients 4");
    assert_ne!(run.status(), 1, "{}", run.words());
    assert_eq!(run.check("expiry")["verdict"], "valid", "{}", run.words());
}

#[test]
fn a_stuck_lock_is_invalid_whatever_its_rejections_are_called() {
    let run = run_library(
        "stuck",
        "--trial holder,rival/1.hold.1/kill-short --accept handoff",
    );
    run.must_end(1, "failed: expiry");
}

#[test]
fn a_stuck_lock_with_a_long_ttl_is_invalid() {
    let run = run_library("stuck-long", "--time 1s --search 1s --clients 4");
    assert_eq!(run.check("expiry")["verdict"], "invalid", "{}", run.words());
}

#[test]
fn a_logger_that_is_bound_to_stdout_does_not_corrupt_the_responses() {
    let python = "import logging, sys, lock_adapter
logging.basicConfig(stream=sys.stdout, format='%(message)s')
log = lambda *_: logging.error('noise')
lock_adapter.serve(connect=log, acquire=log, release=log)";
    let node = r"const { log } = console;
const connect = () => process.stdout.write('noise\n');
require('./lock-adapter.cjs').serve({ connect, acquire: () => log('noise') });";
    let request = r#"{"f":"acquire","key":"a","value":{"ttl_ms":2000,"wait_ms":0},"node":"unused:1","timeout_ms":60000}"#;
    for (language, program, source) in [("python", "python3", python), ("node", "node", node)] {
        if Command::new(program).arg("--version").output().is_err() {
            return test_support::skip(&format!("{program} is not installed"));
        }
        let project = temporary_folder();
        let [adapter, input] = ["adapter", "input"].map(|name| project.path().join(name));
        let created = jepsen()
            .args(["new", "--lock", "--language", language])
            .arg(&adapter)
            .output();
        assert!(created.unwrap().status.success());
        std::fs::write(&adapter, source).unwrap();
        std::fs::write(&input, format!("{request}\n")).unwrap();
        let input = std::fs::File::open(input).unwrap();
        let output = Command::new(program)
            .arg(adapter)
            .arg("client")
            .stdin(input)
            .output()
            .unwrap();
        let log = String::from_utf8_lossy(&output.stderr);
        assert_eq!(log.matches("noise\n").count(), 2, "{language}: {log}");
        let response: Value = serde_json::from_slice(&output.stdout).unwrap();
        assert_eq!(response["error"], "not_acquired", "{language}");
    }
}

#[test]
fn a_mistake_in_the_adapter_stops_the_run_and_is_quoted() {
    let run = run_library("misspelled", "--time 1s --clients 3");
    run.must_end(2, "of the adapter: AttributeError");
    run.must_end(2, "`acquire` never succeeded. Its first error");
}

mod real_time {
    use super::*;

    #[test]
    #[ignore = "real time: `make campaigns` runs it"]
    fn a_replay_counts_all_of_its_failed_runs() {
        let run = run_library(
            "two-steps",
            "--trial holder,rival/1.release.2/delay-long --repeat 20s --clients 60",
        );
        let runs = &run.json("results.json")["runs"];
        // A check keeps only 25 findings.
        assert!(runs["failed"].as_u64() > Some(25), "{}", run.words());
        assert_eq!(runs["failed"], runs["total"], "{}", run.words());
    }

    #[test]
    #[ignore = "real time: `make campaigns` runs it"]
    fn a_lock_fails_only_if_its_renewals_add_up() {
        let trial = "--trial dead,waiter,waiter/healthy-long --repeat 2s";
        run_library("adding", trial).must_end(1, "a renewal adds to the remaining time");
        run_library("subscribing", trial).must_end(0, "; 0 of ");
    }

    #[test]
    #[ignore = "real time: `make campaigns` runs it"]
    fn a_search_waits_for_a_slow_start_or_says_why_it_could_not() {
        run_library("slow", "--time 1s --search 5s --clients 6").must_end(0, "; covered ");
        let run = run_library("rejecting", "--time 1s --clients 3");
        assert!(
            run.words().contains("the search could not start, because"),
            "{}",
            run.words()
        );
        assert!(!run.words().contains("longer --search"), "{}", run.words());
    }
}
