//! Tests runs of `lock_library.py` on a real Redis. The campaign `lock-libraries` tests published libraries.

use super::*;

const SCENARIO_CHECKS: [&str; 3] = ["automatic renewal", "confirmed overlap", "handoff"];

fn run_library(library: &str, arguments: &str) -> Run {
    let (project, folder) = (temporary_folder(), temporary_folder());
    let adapter = project.path().join("adapter");
    let created = jepsen().args(["new", "--lock"]).arg(adapter).output();
    assert!(created.unwrap().status.success());
    let arguments =
        format!("--system tests/harness/lock_library.py --nemesis none --seed 1 {arguments}");
    let mut command = run_command(&arguments, folder.path());
    command.env("PYTHONPATH", project.path());
    let output = command.env("LIBRARY", library).output().unwrap();
    Run { output, folder }
}

#[test]
fn a_correct_library_passes_the_scenarios_and_is_told_what_was_skipped() {
    let run = run_library("correct", "--time 1s --clients 15");
    let words = run.words();
    assert_ne!(run.status(), 1, "{words}");
    for check in SCENARIO_CHECKS {
        assert_eq!(run.check(check)["verdict"], "valid", "{words}");
    }
    assert!(words.contains("read-write: needs `shared`"), "{words}");
    let log = std::fs::read_to_string(run.folder.path().join("clients/0.log")).unwrap();
    assert!(log.contains("this line belongs") && !words.contains("this line belongs"));
}

#[test]
fn a_careless_library_fails_each_scenario_check() {
    let run = run_library("careless", "--time 1s --clients 15");
    for check in SCENARIO_CHECKS {
        assert_eq!(run.check(check)["verdict"], "invalid", "{}", run.words());
    }
    run.must_end(1, "although its holder was running and connected");
}

#[test]
fn a_lock_that_lasts_as_long_as_its_process_is_freed_by_killing_the_client() {
    let run = run_library("secretive", "--time 3s --workload late-holders --clients 4");
    assert_ne!(run.status(), 1, "{}", run.words());
    assert_eq!(run.check("expiry")["verdict"], "valid", "{}", run.words());
}

#[test]
fn a_stuck_lock_is_invalid_whatever_its_rejections_are_called() {
    let run = run_library("stuck", "--time 1s");
    assert_eq!(run.check("expiry")["verdict"], "invalid", "{}", run.words());
}

#[test]
fn a_stuck_lock_with_a_long_ttl_is_invalid() {
    let run = run_library("stuck-long", "--time 1s --clients 21");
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
