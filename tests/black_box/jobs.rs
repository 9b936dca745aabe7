//! Tests jobs over HTTP and with `palisade`. The model's scripts cover their rules, the simulation their faults, and the
//! handbook the recipes.

use std::process::Stdio;
use std::time::UNIX_EPOCH;

use lock_api::path;
use nix::sys::signal::Signal;
use serde_json::{Value, json};
use tests::{Cluster, Scrape, holder, patiently, queue, run_to_end, send_signal, until};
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
        (json!({"lock": "job", "mode": "shared"}), "mode"),
    ] {
        let refused = http.post(path::START, &body).await;
        let problem = refused.expect_problem(400, "invalid_request");
        assert_eq!(problem["field"], field, "{body}");
    }
    for (options, words) in [
        ("--once=", "--once"),
        ("--once v1 --once-per 1d", "cannot be used with"),
        ("--once v1 --shared", "cannot be used with"),
        ("--once-per 7h", "divides a day"),
        ("--once-per 1d --time-zone Mars", "--time-zone"),
        ("--retry-failed", "--once"),
    ] {
        let (_, said) = run_to_end(&mut job(&cluster, options, "true"), 2).await;
        assert!(said.contains(words), "{options}: {said}");
    }
    assert!(http.list("histories").await.is_empty());
    let (_, said) = run_to_end(&mut job(&cluster, "--once 1d --quiet", "true"), 0).await;
    assert!(said.contains("use --once-per 1d"), "{said}");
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
    assert!(said.contains("carries a hold of job"), "{said}");

    step("force-release job --now --yes", 0).await;
    for line in ["renew", "release"] {
        let (_, said) = step(line, 70).await;
        assert!(said.contains("LOCK LOST"), "{line}: {said}");
    }
    assert!(!file.exists());
}
