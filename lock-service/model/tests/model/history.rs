//! Tests the limits of a history, which scripts and random logs do not reach.

use lock_model::{HOLDS_MAX, RUNS_MAX};

use crate::commands::lock;
use crate::scripts::Runner;

#[test]
fn history_keeps_its_last_holds_and_runs_and_its_last_success() {
    let mut runner = Runner::default();
    runner.run("bootstrap events_max=0 tombstone_ttl_ms=1");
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
