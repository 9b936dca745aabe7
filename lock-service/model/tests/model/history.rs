//! Tests the limits of a history, which scripts and random logs do not reach.

use data_encoding::HEXLOWER;
use lock_model::{HOLDS_MAX, RUNS_MAX};

use crate::checked::encode;
use crate::commands::lock;
use crate::scripts::Runner;

#[test]
fn history_keeps_only_its_last_runs_before_model_version_13() {
    let mut runner = Runner::default();
    runner.run("bootstrap version=12 events_max=0 tombstone_ttl_ms=1");
    let mut run = |number: usize, result: &str| {
        let (now, token) = (number * 10, number + 1);
        let started = runner.run(&format!("now={now} start A job as=r once=v{number}"));
        assert!(started[0].contains("Granted"), "{started:?}");
        runner.run(&format!("finish A job {token} {result}"));
        let history = runner.checked.table.history(&lock("job")).unwrap().clone();
        (history, runner.run("start B job as=r once=v0").remove(0))
    };
    run(0, "succeeded");
    for number in 1..RUNS_MAX - 1 {
        run(number, "failed");
    }
    let (history, answer) = run(RUNS_MAX - 1, "failed");
    assert!(answer.contains("has succeeded"), "{answer}");
    assert_eq!(history.holds.len(), HOLDS_MAX);
    assert_eq!(history.last_success.unwrap().token.0, 1);
    let (history, answer) = run(RUNS_MAX, "failed");
    assert!(answer.contains("Granted"), "{answer}");
    assert_eq!(history.runs.len(), RUNS_MAX);
}

/// Runs jobs on one lock, each with a new lease.
struct Jobs {
    runner: Runner,
    now: u64,
}

impl Jobs {
    /// Returns the refusal, or else the history's attempt. Without a result, the attempt is unfinished.
    fn run(&mut self, options: &str, result: &str) -> String {
        self.now += 10;
        let line = format!("now={} start A job as=r by=ci {options}", self.now);
        let answer = self.runner.run(&line).remove(0);
        if answer.contains("refused") {
            return answer;
        }
        let token = self.runner.checked.table.token_counter();
        self.runner.run(&match result {
            "" => format!("release A {token}"),
            result => format!("finish A job {token} {result}"),
        });
        let history = self.runner.checked.table.history(&lock("job")).unwrap();
        let attempt = history.holds.back().unwrap().attempt.as_ref().unwrap();
        format!(
            "attempt {}, follows a failure: {}",
            attempt.number, attempt.follows_failure
        )
    }

    #[track_caller]
    fn expect(&mut self, options: &str, words: &str) {
        let answer = self.run(options, "succeeded");
        assert!(answer.contains(words), "{options}: {answer}");
    }
}

#[test]
fn old_runs_keep_their_results_until_their_retention_is_over() {
    let (runner, now) = (Runner::default(), 0);
    let mut jobs = Jobs { runner, now };
    jobs.runner.run("bootstrap events_max=0 tombstone_ttl_ms=1");
    for (run, result) in [
        ("done", "succeeded"),
        ("forgotten", "succeeded"),
        ("failed", "failed"),
        ("lost", ""),
        ("lost", ""),
    ] {
        jobs.run(&format!("once={run}"), result);
    }
    for number in 0..RUNS_MAX {
        jobs.expect(&format!("once=v{number}"), "attempt 1,");
    }
    // This is a disk format: the SHA-256 of `done`, then a success in the first attempt.
    let snapshot = HEXLOWER.encode(&encode(&jobs.runner.checked.table));
    assert!(snapshot.contains("a4c3ed04a95a3da14a9d2381"));

    jobs.runner.run("restore");
    jobs.expect("once=done", "attempt 1 of the run has succeeded");
    jobs.expect("once=failed", "attempt 1 of the run has failed");
    jobs.expect("once=failed retry=1", "attempt 2, follows a failure: true");
    jobs.expect(
        "once=lost attempts=2",
        "attempt 2 of the run did not finish",
    );
    jobs.expect("once=lost", "attempt 3, follows a failure: false");
    jobs.runner.run("forget job lost");
    jobs.expect("once=lost", "attempt 1,");
    jobs.runner.run("forget job forgotten");
    jobs.expect("once=forgotten", "attempt 1,");

    const DAY_MS: u64 = 86_400_000;
    jobs.now += 399 * DAY_MS;
    jobs.expect("once=done", "has succeeded");
    jobs.now += DAY_MS;
    jobs.expect("once=done", "attempt 1,");
    jobs.expect("once=v999", "has succeeded");
    assert!(jobs.runner.checked.table.old_run_bytes(None) > 0);
    jobs.runner.run("forget job");
    assert_eq!(jobs.runner.checked.table.old_run_bytes(None), 0);
}
