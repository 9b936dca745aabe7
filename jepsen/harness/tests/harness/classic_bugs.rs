//! Tests runs of `jepsen/adapters/classic-bugs`. The campaign `classic-bugs` tries all its bugs with the default command.

use super::*;

fn begin(bug: &str, start_seconds: &str, arguments: &str) -> Watched {
    let folder = temporary_folder();
    let arguments = format!("--system ../adapters/classic-bugs --seed 1 {arguments}");
    let mut command = run_command(&arguments, folder.path());
    command.envs([("BUG", bug), ("START_SECONDS", start_seconds)]);
    Watched::start(command, folder)
}

/// Kills a server that starts slowly, and interrupts the run when the nemesis has gone on twice.
fn run_under_slow_restarts(bug: &str, workload: &str) -> Run {
    let arguments = format!("--workload {workload} --clients 4 --nemesis kill-all --time 1h");
    let run = begin(bug, "3", &arguments);
    run.until_recorded("history.jsonl", 3, |event| event["f"] == "kill-all");
    run.press_ctrl_c();
    run.finish()
}

#[test]
fn run_waits_for_a_grant_of_the_same_lock_after_a_slow_restart() {
    let run = run_under_slow_restarts("tokens-restart", "lock");
    run.must_end(1, "invalid  fencing");
    let faults = &run.json("results.json")["faults"];
    assert!(faults[0]["counted"].as_u64() >= Some(2), "{faults}");
}

#[test]
fn run_notices_a_hold_that_a_slow_restart_has_lost() {
    // An interrupted run has no time for the control, which would make the verdict invalid.
    let run = run_under_slow_restarts("forgets-holders", "long-holds");
    run.must_end(2, "a long hold was lost");
}

#[test]
fn run_releases_late_by_default_and_names_two_holders() {
    let run = begin(
        "anybody-releases",
        "0",
        "--clients 9 --nemesis none --search 1s --time 1h",
    );
    run.until_recorded("history.jsonl", 20, |event| {
        let key = event["key"].as_str().unwrap_or_default();
        key.starts_with("late-holders/") && event["f"] == "release" && event["type"] == "ok"
    });
    run.press_ctrl_c();
    let run = run.finish();
    run.must_end(
        1,
        "(fenced-counter, lease-churn, election): they need more --clients",
    );
    let why = run.json("results.json")["why"].to_string();
    assert!(why.contains("held the lock"), "{why}");
    let findings = run.check("holder overlap")["findings"].to_string();
    assert!(findings.contains("late-holders/"), "{findings}");
    let report = std::fs::read_to_string(run.folder.path().join("report.html")).unwrap();
    assert!(report.contains(">Two "), "the headline names the holders");
    run.must_end(1, "Cause: a late release by client ");
    assert!(report.contains("Cause: a late release by client "));
}

#[test]
fn run_gives_one_lock_the_grants_before_and_after_a_restart() {
    let run = begin(
        "last-token-again",
        "0",
        "--workload long-holds --clients 4 --nemesis kill-all --time 1h",
    );
    run.until_recorded("history.jsonl", 4, |event| event["f"] == "kill-all");
    run.press_ctrl_c();
    run.finish()
        .must_end(1, "; a fencing token was missing, duplicated");
}

#[test]
fn run_says_that_no_abandoned_lock_became_free() {
    let run = begin(
        "never-expires",
        "0",
        "--workload lock --clients 4 --nemesis none --time 1h",
    );
    run.until_further_grants();
    run.press_ctrl_c();
    run.must_be_unknown_as("expiry: nothing to check: no abandoned lock that became free again");
}

mod real_time {
    use super::*;

    #[test]
    #[ignore = "real time: `make campaigns` runs it"]
    fn run_gives_a_slow_system_fewer_faults() {
        let run = begin("none", "20", "--search 1s --time 40s").finish();
        run.must_end(0, "checks passed under");
    }

    #[test]
    #[ignore = "real time: `make campaigns` runs it"]
    fn run_goes_on_until_a_lock_must_have_expired() {
        let run = begin("never-expires", "0", "--nemesis none --search 1s --time 5s").finish();
        run.must_end(1, "; an abandoned lock never became free");
    }

    #[test]
    #[ignore = "real time: `make campaigns` runs it"]
    fn run_lets_the_clock_of_a_running_node_jump() {
        let run = begin(
            "wall-clock",
            "2",
            "--nemesis kill,pause,clock --search 1s --time 1s",
        )
        .finish();
        run.must_end(1, " held the lock ");
    }
}
