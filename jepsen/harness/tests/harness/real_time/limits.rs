//! Tests that a run ends in time, whatever its nodes and its adapter do.

use std::time::{Duration, Instant};

use super::*;

/// Runs the example adapter after changing one of its files, and asserts that the run takes at most `seconds`.
fn run_for_at_most(seconds: u64, file: &str, pieces: &[(&str, &str)], arguments: &str) -> Run {
    let folder = fixed_adapter();
    edit(&folder.path().join(file), pieces);
    let began = Instant::now();
    let run = run_adapter(folder.path(), &format!("--seed 1 --clients 3 {arguments}"));
    let taken = began.elapsed();
    assert!(
        taken < Duration::from_secs(seconds),
        "{taken:?}: {}",
        run.words()
    );
    run
}

#[test]
#[ignore = "real time: `make campaigns` runs it"]
fn within_holds_if_nodes_ignore_sigterm() {
    let stubborn = "import signal\nsignal.signal(signal.SIGTERM, signal.SIG_IGN)\nmain(";
    let arguments = "--within 34s --nemesis restart-rolling";
    let run = run_for_at_most(34, "kv_server.py", &[("\nmain(", stubborn)], arguments);
    run.must_end(2, "timed out during `restart-rolling`");
    assert_eq!(run.json("results.json")["faults"][0]["indeterminate"], 1);
}

#[test]
#[ignore = "real time: `make campaigns` runs it"]
fn within_holds_if_clients_hang() {
    let hangs = "for number, line in enumerate(sys.stdin):\n            import time; time.sleep(300 * (number > 20))";
    let pieces = [("for line in sys.stdin:", hangs)];
    run_for_at_most(34, "my-adapter", &pieces, "--within 34s --nemesis none").must_end(2, "hangs");
}

#[test]
#[ignore = "real time: `make campaigns` runs it"]
fn within_holds_if_info_hangs() {
    let pieces = [(
        "    return {\n",
        "    import time; time.sleep(300)\n    return {\n",
    )];
    let run = run_for_at_most(25, "my-adapter", &pieces, "--within 25s");
    run.must_end(3, "asking the system what it offers takes too long");
}

#[test]
#[ignore = "real time: `make campaigns` runs it"]
fn within_ends_a_run_that_blocks() {
    let folder = temporary_folder();
    let binary = replace_palisaded(folder.path(), "exec sleep 300");
    let run = Run::within(folder.path(), &format!("--within 25s {binary}"));
    run.must_end(3, "no verdict after 25 s");
}

#[test]
#[ignore = "real time: `make campaigns` runs it"]
fn time_holds_if_a_new_member_never_serves() {
    let folder = temporary_folder();
    let script = format!(
        "case \"$*\" in *--join*) exec sleep 300;; esac; exec '{}' \"$@\"",
        palisaded().display()
    );
    let binary = replace_palisaded(folder.path(), &script);
    let arguments = format!("--nemesis membership --time 2s --seed 1 {binary}");
    let run = Run::within(folder.path(), &arguments);
    run.must_end(2, "n4 does not serve");
    let faults = std::fs::read_to_string(run.folder.path().join("nemesis.jsonl")).unwrap();
    let fault: Value = serde_json::from_str(faults.lines().next().unwrap()).unwrap();
    let taken_ns = fault["end_ns"].as_u64().unwrap() - fault["begin_ns"].as_u64().unwrap();
    assert!(taken_ns < 15_000_000_000, "{fault}");
}

#[test]
#[ignore = "real time: `make campaigns` runs it"]
fn coverage_names_missing_faults_once() {
    let arguments = "--nemesis partition,kill,pause,restart,links --within 25s";
    let run = run_adapter(fixed_adapter().path(), arguments);
    run.must_end(2, "the planned faults `");
    let report = std::fs::read_to_string(run.folder.path().join("report.html")).unwrap();
    // In the reason for the verdict, and in the check.
    assert_eq!(report.matches("the planned faults `").count(), 2);
}
