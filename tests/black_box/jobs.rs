//! Tests jobs over HTTP and with `palisade`. The model's scripts cover their rules, the simulation their faults, and the
//! handbook the recipes.

use std::process::Stdio;
use std::time::UNIX_EPOCH;

use lock_api::path;
use nix::sys::signal::Signal;
use serde_json::{Value, json};
use tests::{
    Acquire, Cluster, Scrape, SendAcquire, holder, patiently, queue, run_to_end, send_signal, until,
};
use tokio::process::{Child, Command};

fn job(cluster: &Cluster, options: &str, script: &str) -> Command {
    let mut command = cluster.palisade(&format!("lock job --ttl 10m {options} -- sh -c"));
    command.arg(script);
    command
}

fn spawn(mut command: Command) -> Child {
    let command = command.stdin(Stdio::piped()).stdout(Stdio::piped());
    command.spawn().unwrap()
}

/// Returns the exit status, and standard output.
async fn end_of(child: Child) -> (Option<i32>, String) {
    let output = patiently("palisade ends", child.wait_with_output()).await;
    let output = output.unwrap();
    (
        output.status.code(),
        String::from_utf8(output.stdout).unwrap(),
    )
}

async fn until_queued(cluster: &Cluster, count: usize) {
    let is_queued = async || queue(&cluster.http(0).lock("job").await).len() == count;
    until("the candidates wait", is_queued).await;
}

/// Its latest run is long ago, and the next one is far away.
const LEAP_DAY: &str = "0 0 29 2 *";
const HOUR_MS: u64 = 3_600_000;

fn scheduled(cluster: &Cluster, script: &str) -> Command {
    let mut command = cluster.palisade("lock job --ttl 10m --retry-failed --schedule");
    command.args([LEAP_DAY, "--", "sh", "-c", script]);
    command.env("TZ", "Asia/Tokyo");
    command
}

/// A scheduled time, in milliseconds since 1970.
fn minutes_ago(minutes: u64) -> u64 {
    (UNIX_EPOCH.elapsed().unwrap().as_secs() / 60 - minutes) * 60_000
}

/// A quiet job that runs each day at the hour and minute of `time`.
fn daily(cluster: &Cluster, time: u64, options: &str, script: &str) -> Command {
    let schedule = format!("{} {} * * *", time / 60_000 % 60, time / HOUR_MS % 24);
    let mut command = cluster.palisade(&format!(
        "lock job --ttl 10m --quiet --time-zone UTC {options} --schedule"
    ));
    command.args([&schedule, "--", "sh", "-c", script]);
    command
}

/// Records the success of a daily run over HTTP.
async fn succeed_daily(cluster: &Cluster, time: u64) {
    let start = json!({
        "lock": "job", "once": time.to_string(), "scheduled_unix_ms": time,
        "next_scheduled_unix_ms": time + 24 * HOUR_MS, "next_due_unix_ms": time + 25 * HOUR_MS,
    });
    succeed(cluster, start).await;
}

/// Runs `palisade`, and returns standard output.
async fn print(cluster: &Cluster, line: &str, status: i32) -> String {
    run_to_end(&mut cluster.palisade(line), status).await.0
}

/// Records a success over HTTP.
async fn succeed(cluster: &Cluster, start: Value) {
    let grant = cluster.http(0).post(path::START, &start).await.expect(200);
    let finish = json!({"lock": grant["lock"], "lease": grant["lease"], "token": grant["token"], "result": "succeeded"});
    cluster
        .http(0)
        .post(path::FINISH, &finish)
        .await
        .expect(200);
}

async fn results(cluster: &Cluster) -> Vec<Value> {
    let history = cluster.http(0).get("/v1/history?lock=job").await;
    let holds = history.expect(200)["holds"].take();
    let holds = holds.as_array().unwrap().iter().rev();
    holds.map(|hold| hold["result"].clone()).collect()
}

#[tokio::test]
async fn one_waiter_takes_over_from_a_job_that_was_told_to_stop() {
    let cluster = Cluster::pooled().await;
    let folder = tempfile::tempdir().unwrap();
    let mut first = job(
        &cluster,
        "--once v1",
        "trap 'exit 0' TERM; touch began; while sleep 0.1; do :; done",
    );
    first.current_dir(&folder);
    let first = spawn(first);
    until("it runs", async || folder.path().join("began").exists()).await;
    let script = "echo $PALISADE_RUN $PALISADE_ATTEMPT $PALISADE_PREVIOUS_ATTEMPT";
    let second = spawn(job(&cluster, "--once v1", script));
    until_queued(&cluster, 1).await;
    let third = spawn(job(&cluster, "--once v1", script));
    until_queued(&cluster, 2).await;

    send_signal(first.id().unwrap(), Signal::SIGTERM);
    assert_eq!(end_of(second).await, (Some(0), "v1 2 unfinished\n".into()));
    assert_eq!(end_of(third).await, (Some(0), String::new()));
    assert_eq!(results(&cluster).await, [Value::Null, json!("succeeded")]);
    assert_eq!(end_of(first).await.0, Some(143));
    let history = print(&cluster, "history job", 0).await;
    assert!(
        history.contains("unfinished: palisade was stopped by SIGTERM"),
        "{history}"
    );
}

#[tokio::test]
async fn attempts_are_bounded() {
    let cluster = Cluster::pooled().await;
    let options = "--once v1 --retry-failed --max-attempts 2";
    for status in [3, 3, 76] {
        run_to_end(&mut job(&cluster, options, "exit 3"), status).await;
    }
    assert_eq!(results(&cluster).await, ["failed", "failed"]);
    let (_, said) = run_to_end(&mut job(&cluster, "--once v1", "true"), 76).await;
    assert!(said.contains("needs --retry-failed"), "{said}");
}

#[tokio::test]
async fn job_whose_processes_are_stopped_has_failed() {
    let cluster = Cluster::pooled().await;
    for (options, status) in [("--once v1 --linger 1ms", 70), ("--once v2 --linger 0", 0)] {
        run_to_end(&mut job(&cluster, options, "sleep 600 &"), status).await;
    }
    assert_eq!(results(&cluster).await, ["failed", "succeeded"]);
}

#[tokio::test]
async fn command_that_cannot_run_is_no_attempt() {
    let cluster = Cluster::pooled().await;
    let mut missing = cluster.palisade("lock job --once v1 --max-attempts 1 -- no-such-program");
    let (_, said) = run_to_end(&mut missing, 127).await;
    assert_eq!(said.lines().count(), 1, "{said}");
    run_to_end(&mut job(&cluster, "--once v1 --max-attempts 1", "true"), 0).await;
}

#[tokio::test]
async fn release_frees_the_lock_even_if_its_result_cannot_be_recorded() {
    let cluster = Cluster::pooled().await;
    let (hold, _) = run_to_end(&mut cluster.palisade("acquire job"), 0).await;
    for words in ["acquire --record", "already released"] {
        let mut release = cluster.palisade("release --result succeeded");
        let (_, said) = run_to_end(release.env("PALISADE_HOLD", hold.trim()), 0).await;
        assert!(said.contains(words), "{said}");
    }
    run_to_end(&mut job(&cluster, "--try", "true"), 0).await;
}

#[tokio::test]
async fn release_takes_the_words_of_ci_systems() {
    let cluster = Cluster::pooled().await;
    for word in ["success", "FAILURE", "canceled"] {
        let hold = print(&cluster, "acquire job --try --record --reason repair", 0).await;
        let mut release = cluster.palisade(&format!("release --result {word}"));
        run_to_end(release.env("PALISADE_HOLD", hold.trim()), 0).await;
    }
    assert_eq!(
        results(&cluster).await,
        [json!("succeeded"), json!("failed"), Value::Null]
    );
    let history = print(&cluster, "history job", 0).await;
    assert_eq!(history.matches(": repair\n").count(), 3, "{history}");
}

#[tokio::test]
async fn history_says_why_an_attempt_has_no_result() {
    let cluster = Cluster::pooled().await;
    print(&cluster, "lock job --once v1 -- no-such-program", 127).await;
    run_to_end(&mut job(&cluster, "--record", "kill -KILL $$"), 137).await;
    run_to_end(
        &mut job(&cluster, "--once v1 --maximum-hold 1ms", "sleep 600"),
        70,
    )
    .await;
    let history = print(&cluster, "history job", 0).await;
    run_to_end(&mut job(&cluster, "--once v2", "no-such-program"), 127).await;
    assert!(
        print(&cluster, "history job --run v2", 0)
            .await
            .contains("command not found")
    );
    let (_, said) = run_to_end(&mut job(&cluster, "--once v2", "true"), 76).await;
    assert!(
        said.ends_with("another attempt needs --retry-failed\n"),
        "{said}"
    );
    let reasons = [
        "longer than --maximum-hold",
        "unfinished: killed by SIGKILL",
        "not started: cannot run no-such-program",
    ];
    for (row, reason) in reasons.iter().enumerate() {
        assert!(
            history.lines().nth(row + 1).unwrap().contains(reason),
            "{history}"
        );
    }
}

#[tokio::test]
async fn quiet_does_not_hide_a_timeout() {
    let cluster = Cluster::pooled().await;
    print(&cluster, "acquire job", 0).await;
    for (options, is_silent) in [
        ("--quiet --try", true),
        ("--quiet --once v1 --wait 100ms", false),
    ] {
        let (_, said) = run_to_end(&mut job(&cluster, options, "true"), 75).await;
        assert_eq!(said.is_empty(), is_silent, "{options}: {said}");
    }
}

#[tokio::test]
async fn job_is_overdue_until_its_scheduled_run_succeeds() {
    let cluster = Cluster::pooled().await;
    let (run, _) = run_to_end(&mut scheduled(&cluster, "echo $PALISADE_RUN; exit 3"), 3).await;
    assert!(run.ends_with("-02-28T15:00Z\n"), "{run}");
    let (list, said) = run_to_end(&mut cluster.palisade("history"), 1).await;
    assert!(
        list.contains("overdue") && list.contains("-02-28T16:00:00Z"),
        "{list}"
    );
    assert_eq!(said, "palisade: overdue: \"job\"\n");
    succeed(&cluster, json!({"lock": "other"})).await;
    print(&cluster, "history --prefix other", 0).await;
    let (_, said) = run_to_end(&mut cluster.palisade("history --prefix ohter"), 1).await;
    assert!(said.contains("Check --prefix"), "{said}");

    for output in [run.as_str(), ""] {
        assert_eq!(
            run_to_end(&mut scheduled(&cluster, "echo $PALISADE_RUN"), 0)
                .await
                .0,
            output
        );
    }
    assert!(print(&cluster, "history", 0).await.contains("on time"));
}

#[tokio::test]
async fn quiet_job_warns_if_another_schedule_has_done_its_run() {
    let cluster = Cluster::pooled().await;
    let (run, _) = run_to_end(
        &mut job(&cluster, "--schedule @yearly", "echo $PALISADE_RUN"),
        0,
    )
    .await;
    let mut again = job(&cluster, "--schedule @yearly --quiet", "true");
    let (_, said) = run_to_end(&mut again, 0).await;
    assert!(!said.contains("another schedule"), "{said}");
    print(&cluster, "forget job --all", 0).await;
    let start = json!({
        "lock": "job", "once": run.trim(), "scheduled_unix_ms": 300_000 * HOUR_MS,
        "next_scheduled_unix_ms": 300_001 * HOUR_MS, "next_due_unix_ms": 300_002 * HOUR_MS,
    });
    succeed(&cluster, start).await;
    let (_, said) = run_to_end(&mut again, 0).await;
    assert!(said.contains("another schedule"), "{said}");
}

#[tokio::test]
async fn only_a_start_near_its_time_is_silent() {
    let cluster = Cluster::pooled().await;
    for (minutes, lines) in [(20, 0), (360, 1)] {
        let mut line = daily(&cluster, minutes_ago(minutes), "", "true");
        assert_eq!(run_to_end(&mut line, 0).await.1, "");
        let (_, said) = run_to_end(&mut line, 0).await;
        assert_eq!(said.lines().count(), lines, "{said}");
        print(&cluster, "forget job --all", 0).await;
    }
}

#[tokio::test]
async fn quiet_try_is_silent_only_if_the_holder_does_the_same_run() {
    let cluster = Cluster::pooled().await;
    let time = minutes_ago(5);
    let first = spawn(daily(&cluster, time, "", "cat"));
    until("it runs", async || !results(&cluster).await.is_empty()).await;
    assert_eq!(
        run_to_end(&mut daily(&cluster, time, "--try", "true"), 75)
            .await
            .1,
        ""
    );
    assert_eq!(end_of(first).await.0, Some(0));

    print(&cluster, "forget job --all", 0).await;
    print(&cluster, "acquire job", 0).await;
    let (_, said) = run_to_end(&mut daily(&cluster, time, "--try", "true"), 75).await;
    assert!(said.contains("is not free"), "{said}");
}

#[tokio::test]
async fn run_that_was_not_announced_runs_with_a_warning() {
    let cluster = Cluster::pooled().await;
    run_to_end(&mut daily(&cluster, minutes_ago(60), "", "true"), 0).await;
    let (output, said) = run_to_end(&mut daily(&cluster, minutes_ago(0), "", "echo ran"), 0).await;
    assert_eq!(output, "ran\n");
    assert!(said.contains("time zones differ"), "{said}");
}

#[tokio::test]
async fn start_in_another_time_zone_is_rejected_unless_it_moves_the_job() {
    let cluster = Cluster::pooled().await;
    for calendar in ["--schedule @daily", "--once-per 1d"] {
        // These zones are 25 hours apart, so they never have the same date.
        let start = async |options: &str, status| {
            run_to_end(
                &mut job(&cluster, &format!("{calendar} {options}"), "echo ran"),
                status,
            )
            .await
        };
        assert_eq!(start("--time-zone Pacific/Kiritimati", 0).await.0, "ran\n");
        assert_eq!(start("--time-zone Etc/GMT-14", 0).await.0, "");
        let (output, said) = start("--time-zone Pacific/Pago_Pago", 2).await;
        assert!(
            output.is_empty() && said.contains("--time-zone Pacific/Kiritimati"),
            "{said}"
        );
        start("--time-zone Pacific/Pago_Pago --change-time-zone", 0).await;
        start("--time-zone Pacific/Pago_Pago", 0).await;
        start("--time-zone Pacific/Kiritimati", 2).await;
        print(&cluster, "forget job --all", 0).await;
    }
}

#[tokio::test]
async fn waiter_in_another_time_zone_is_rejected_without_using_an_attempt() {
    let cluster = Cluster::pooled().await;
    let pause = Acquire::new("job")
        .ttl_ms(600_000)
        .granted(&cluster.http(0))
        .await;
    let start = |options| {
        job(
            &cluster,
            &format!("--schedule @yearly --wait 10m {options}"),
            "echo $PALISADE_ATTEMPT",
        )
    };
    let first = spawn(start("--time-zone UTC"));
    until_queued(&cluster, 1).await;
    let second = spawn(start("--time-zone Asia/Tokyo"));
    until_queued(&cluster, 2).await;
    pause.release(&cluster.http(0)).await.expect(200);
    assert_eq!(end_of(first).await, (Some(0), "1\n".into()));
    assert_eq!(end_of(second).await, (Some(2), String::new()));
    let moved = spawn(start("--time-zone Asia/Tokyo --change-time-zone"));
    assert_eq!(end_of(moved).await, (Some(0), "1\n".into()));
}

#[tokio::test]
async fn run_that_is_far_ahead_of_the_nodes_is_rejected() {
    let cluster = Cluster::pooled().await;
    let time = minutes_ago(0) + HOUR_MS;
    let start = json!({
        "lock": "job", "once": "later", "scheduled_unix_ms": time,
        "next_scheduled_unix_ms": time + HOUR_MS, "next_due_unix_ms": time + HOUR_MS,
    });
    for http in cluster.each() {
        let problem = http
            .post(path::START, &start)
            .await
            .expect_problem(400, "invalid_request");
        assert_eq!(problem["field"], "scheduled_unix_ms");
    }
    succeed_daily(&cluster, minutes_ago(0) + 14 * 60_000).await;
    assert_eq!(results(&cluster).await, ["succeeded"]);
}

#[tokio::test]
async fn success_by_name_counts_for_a_failed_or_missed_run() {
    let cluster = Cluster::pooled().await;
    let time = minutes_ago(360);
    let (run, _) = run_to_end(
        &mut daily(&cluster, time, "", "echo $PALISADE_RUN; exit 3"),
        3,
    )
    .await;
    let repair = async || {
        print(&cluster, "history", 1).await;
        print(
            &cluster,
            &format!("lock job --once {} --retry-failed -- true", run.trim()),
            0,
        )
        .await;
        assert!(print(&cluster, "history", 0).await.contains("on time"));
    };
    repair().await;
    print(&cluster, "forget job --all", 0).await;
    succeed_daily(&cluster, time - 24 * HOUR_MS).await;
    repair().await;
}

#[tokio::test]
async fn late_repair_closes_its_gap_and_opens_no_other() {
    let cluster = Cluster::pooled().await;
    let today = minutes_ago(0);
    for days_ago in [3, 1, 2, 0] {
        succeed_daily(&cluster, today - days_ago * 24 * HOUR_MS).await;
    }
    let history = print(&cluster, "history job", 0).await;
    assert!(!history.contains("missed"), "{history}");
}

#[tokio::test]
async fn zone_of_a_variable_is_doubted_if_the_machines_zone_fits_better() {
    let cluster = Cluster::pooled().await;
    // A day begins earlier in this zone than in the machine's.
    for (options, is_doubted) in [("given --time-zone UTC", false), ("guessed", true)] {
        let mut command = cluster.palisade(&format!("lock {options} --schedule"));
        command.args([LEAP_DAY, "--", "true"]);
        let (_, said) = run_to_end(command.env("TZ", "Pacific/Kiritimati"), 0).await;
        assert_eq!(
            said.contains("matches the machine's zone"),
            is_doubted,
            "{said}"
        );
    }
}

#[tokio::test]
async fn missed_run_is_shown_and_a_retired_job_is_not_due() {
    let cluster = Cluster::pooled().await;
    let hour = |number: u64| (300_000 + number) * HOUR_MS;
    for number in [1, 2, 4] {
        let start = json!({
            "lock": "job", "once": format!("run-{number}"), "scheduled_unix_ms": hour(number),
            "next_scheduled_unix_ms": hour(number + 1), "next_due_unix_ms": hour(number + 3),
        });
        succeed(&cluster, start).await;
    }
    succeed(&cluster, json!({"lock": "plain"})).await;
    let history = print(&cluster, "history job", 0).await;
    let is_missed = Vec::from_iter(history.lines().map(|row| row.contains("missed")));
    assert_eq!(
        is_missed,
        [false, false, true, false, false, false],
        "{history}"
    );
    let scrape = async || {
        let text = cluster.http(0).get("/metrics/jobs?scheduled=true").await;
        text.expect(200).as_str().unwrap().to_owned()
    };
    let (text, due) = (scrape().await, hour(7) / 1_000);
    assert!(
        text.contains(&format!(
            "palisade_job_due_timestamp_seconds{{lock=\"job\"}} {due}\n"
        )),
        "{text}"
    );
    assert!(!text.contains("plain"), "{text}");

    print(&cluster, "retire unknown", 1).await;
    print(&cluster, "retire job", 0).await;
    assert!(print(&cluster, "history", 0).await.contains("retired"));
    until("the series ends", async || {
        !scrape().await.contains("lock=")
    })
    .await;
    assert_eq!(
        run_to_end(&mut job(&cluster, "--once run-4", "echo ran"), 0)
            .await
            .0,
        ""
    );
}

#[tokio::test]
async fn forget_takes_old_histories_of_a_prefix_but_no_scheduled_job() {
    let cluster = Cluster::pooled().await;
    for lock in ["invoice/1", "invoice/2", "other"] {
        succeed(&cluster, json!({"lock": lock})).await;
    }
    succeed(
        &cluster,
        json!({"lock": "invoice/all", "next_due_unix_ms": 300_000 * HOUR_MS}),
    )
    .await;
    print(&cluster, "acquire invoice/3 --record", 0).await;
    let forget = "forget --prefix invoice/ --older-than";
    assert!(
        print(&cluster, &format!("{forget} 1h --yes"), 0)
            .await
            .starts_with("deleted 0 ")
    );
    let (_, said) = run_to_end(&mut cluster.palisade(&format!("{forget} 0")), 2).await;
    assert!(said.contains("Delete 2 histories"), "{said}");
    let done = print(&cluster, &format!("{forget} 0 --yes"), 0).await;
    assert!(
        done.starts_with("deleted 2 ") && done.contains("kept 1 "),
        "{done}"
    );
    let left = cluster.http(0).list("histories").await;
    assert_eq!(
        Vec::from_iter(left.iter().map(|it| &it["lock"])),
        ["invoice/3", "invoice/all", "other"]
    );
}

#[tokio::test]
async fn period_has_one_success() {
    let cluster = Cluster::pooled().await;
    // In this zone it is noon, so the day does not end during the test.
    let hour = UNIX_EPOCH.elapsed().unwrap().as_secs() / 3_600 % 24;
    let zone = format!("Etc/GMT{:+}", hour.cast_signed() - 12);
    let options = format!("--once-per 1d --time-zone {zone}");
    for output in ["ran\n", ""] {
        let mut command = job(&cluster, &options, "echo ran");
        assert_eq!(run_to_end(&mut command, 0).await.0, output);
    }
    let text = cluster.http(0).get("/metrics/jobs?prefix=j").await;
    let metrics = Scrape::parse(text.expect(200).as_str().unwrap());
    let date = metrics.get(
        "palisade_last_success_timestamp_seconds",
        &[("lock", "job")],
    );
    assert!(date > Some(0.0), "{date:?}");
}

#[tokio::test]
async fn wrong_requests_name_their_field_and_change_nothing() {
    let cluster = Cluster::pooled().await;
    let http = cluster.http(0);
    for (body, field) in [
        (json!({"lock": "job", "once": ""}), "once"),
        (json!({"lock": "job", "once": "v".repeat(129)}), "once"),
        (
            json!({"lock": "job", "once": "v1", "max_attempts": 0}),
            "max_attempts",
        ),
        (json!({"lock": "job", "retry_failed": true}), "retry_failed"),
        (
            json!({"lock": "job", "next_due_unix_ms": 1_800_000_000}),
            "next_due_unix_ms",
        ),
        (
            json!({"lock": "job", "scheduled_unix_ms": 300_000 * HOUR_MS}),
            "next_scheduled_unix_ms",
        ),
        (json!({"lock": "job", "mode": "shared"}), "mode"),
    ] {
        let refused = http.post(path::START, &body).await;
        let problem = refused.expect_problem(400, "invalid_request");
        assert_eq!(problem["field"], field, "{body}");
    }
    for (options, words) in [
        ("--once=", "--once"),
        ("--once 1d --quiet", "--once-per 1d"),
        ("--once $VERSION", "sh -c"),
        ("--once v1 --change-time-zone", "cannot be used with"),
        ("--once v1 --once-per 1d", "cannot be used with"),
        ("--once v1 --shared", "cannot be used with"),
        ("--once-per 7h", "divides a day"),
        ("--once-per 1d --time-zone Mars", "--time-zone"),
        ("--schedule @dayly", "@daily"),
        ("--schedule 03:00", "five fields"),
        ("--schedule @daily --once v1", "cannot be used with"),
        ("--once v1 --overdue-after 1h", "cannot be used with"),
        ("--retry-failed", "--once"),
    ] {
        let (_, said) = run_to_end(&mut job(&cluster, options, "true"), 2).await;
        assert!(said.contains(words), "{options}: {said}");
    }
    assert!(http.list("histories").await.is_empty());
}

#[tokio::test]
async fn later_steps_learn_that_their_hold_is_lost() {
    let cluster = Cluster::pooled().await;
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("hold");
    let step = async |line: &str, status| {
        let mut command = cluster.palisade(line);
        run_to_end(command.env("PALISADE_HOLD_FILE", &file), status).await
    };
    step("acquire job", 0).await;
    let token = holder(&cluster.http(0).lock("job").await)["token"].clone();
    assert_eq!(step("renew", 0).await.0, format!("{token}\n"));
    let (_, said) = step("acquire other", 75).await;
    assert!(said.contains("contains a handle for job"), "{said}");

    step("force-release job --now --yes", 0).await;
    for line in ["renew", "release"] {
        let (_, said) = step(line, 70).await;
        assert!(said.contains("LOCK LOST"), "{line}: {said}");
    }
    assert!(!file.exists());
}

#[tokio::test]
async fn waiting_run_does_not_replace_the_handle_of_another_run() {
    let cluster = Cluster::pooled().await;
    let folder = tempfile::tempdir().unwrap();
    let step = |line: &str, file: &str| {
        let mut command = cluster.palisade(line);
        command.env("PALISADE_HOLD_FILE", folder.path().join(file));
        command
    };
    run_to_end(&mut step("acquire job", "first"), 0).await;
    let waiter = spawn(step("acquire job --wait 10m", "shared"));
    until("the run waits", async || {
        !queue(&cluster.http(0).lock("job").await).is_empty()
    })
    .await;
    run_to_end(&mut step("acquire other", "shared"), 0).await;
    let token = run_to_end(&mut step("renew", "shared"), 0).await.0;
    run_to_end(&mut step("release", "first"), 0).await;
    assert_eq!(end_of(waiter).await.0, Some(75));
    assert_eq!(run_to_end(&mut step("renew", "shared"), 0).await.0, token);

    // `job` is free, and a later run can replace a handle that has ended.
    cluster
        .run_palisade("force-release other --now --yes", 0)
        .await;
    run_to_end(&mut step("acquire job --try", "shared"), 0).await;
}

#[tokio::test]
async fn failed_scheduled_run_is_tried_again_in_a_pod() {
    let cluster = Cluster::builder(1).start().await;
    let attempt = async |is_in_pod: bool, options: &str, script: &str, status: i32| {
        let mut command = cluster.palisade(&format!("lock job --ttl 10m {options} --schedule"));
        command.args([LEAP_DAY, "--", script]);
        command.env(
            "KUBERNETES_SERVICE_HOST",
            if is_in_pod { "10.96.0.1" } else { "" },
        );
        run_to_end(&mut command, status).await
    };
    attempt(true, "", "false", 1).await;
    attempt(false, "", "true", 76).await;
    attempt(true, "--retry-failed=false", "true", 76).await;
    let (_, said) = attempt(true, "", "true", 0).await;
    assert!(said.contains("this is attempt 2"), "{said}");
}
