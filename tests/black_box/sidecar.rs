//! `palisade sidecar`: which candidate leads after a kill, a resignation, a failover, a pause or a network cut, and
//! what the sidecar answers without a cluster.
//!
//! A leadership has a TTL that outlasts the test, except in `real_time`. There, the time to the next leader is
//! measured in cluster time.

use std::process::Stdio;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use axum::Router;
use axum::http::StatusCode;
use axum::routing::get;
use nix::sys::signal::Signal;
use serde_json::{Value, json};
use tests::measure::{is_alive, memory_kib};
use tests::{
    Acquire, Authority, Cluster, Http, NodeCertificate, SendAcquire, eventually, holder, others,
    patiently, queue, until,
};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::{Child, Command};

/// A running sidecar process, which is killed when this value is dropped.
struct Sidecar {
    child: Child,
    http: Http,
    said: Arc<Mutex<String>>,
}

impl Sidecar {
    async fn start(cluster: &Cluster, id: &str, options: &[&str]) -> Self {
        Self::start_at(&cluster.endpoints(), id, options).await
    }

    async fn start_at(endpoints: &[String], id: &str, options: &[&str]) -> Self {
        Self::start_with(tests::palisade_command(), endpoints, id, options).await
    }

    async fn start_with(
        mut palisade: Command,
        endpoints: &[String],
        id: &str,
        options: &[&str],
    ) -> Self {
        let unless_given = |option: [&'static str; 2]| {
            let is_given = options.contains(&option[0]);
            option.into_iter().filter(move |_| !is_given)
        };
        let mut child = palisade
            .args("sidecar --election e --http 127.0.0.1:0".split(' '))
            .args(unless_given(["--ttl", "10m"]))
            .args(unless_given(["--stop-time", "500ms"]))
            .args(["--id", id])
            .args(options)
            .env("PALISADE_ENDPOINTS", endpoints.join(","))
            .spawn()
            .expect("palisade starts");
        let mut lines = BufReader::new(child.stderr.take().unwrap()).lines();
        let first = patiently("it says where", lines.next_line())
            .await
            .unwrap()
            .expect("a line");
        let (_, base) = first.split_once("serving ").expect("an address");
        let http = Http::new(base);
        // Keep reading the sidecar's standard error, or the sidecar would block when it writes.
        let id = id.to_owned();
        let said = Arc::new(Mutex::new(String::new()));
        let heard = Arc::clone(&said);
        tokio::spawn(async move {
            while let Ok(Some(line)) = lines.next_line().await {
                eprintln!("{id}: {line}");
                heard.lock().unwrap().push_str(&(line + "\n"));
            }
        });
        Self { child, http, said }
    }

    fn pid(&self) -> u32 {
        self.child.id().expect("it runs")
    }

    fn send(&self, signal: Signal) {
        tests::send_signal(self.pid(), signal);
    }

    fn kill_watchdog(&self) {
        let pid = self.pid();
        let children = std::fs::read_to_string(format!("/proc/{pid}/task/{pid}/children")).unwrap();
        let watchdog = children.split_whitespace().next().expect("a child");
        tests::send_signal(watchdog.parse().unwrap(), Signal::SIGKILL);
    }

    async fn leads(&self) -> bool {
        self.http.get("/is-leader").await.status == 200
    }

    async fn wait_to_lead(&self) -> Value {
        until("it leads", async || self.leads().await).await;
        self.http.get("/leader").await.expect(200)
    }

    async fn wait_for_end(&mut self) -> Option<i32> {
        let end = patiently("the sidecar ends", self.child.wait()).await;
        end.unwrap().code()
    }
}

/// Starts a process that plays the sidecar's app.
fn app() -> Child {
    let mut app = Command::new("sleep");
    app.arg("600").kill_on_drop(true).spawn().unwrap()
}

/// Starts a leader and a second candidate, which waits.
async fn start_pair(cluster: &Cluster, options: &[&str]) -> (Sidecar, Sidecar) {
    let leader = Sidecar::start(cluster, "one", options).await;
    leader.wait_to_lead().await;
    (leader, waiter(cluster).await)
}

async fn waiter(cluster: &Cluster) -> Sidecar {
    let waiter = Sidecar::start(cluster, "two", &[]).await;
    wait_for_queue(cluster, 1).await;
    waiter
}

async fn wait_for_queue(cluster: &Cluster, candidates: usize) {
    let waits = async || queue(&cluster.http(0).lock("e").await).len() == candidates;
    until("the candidates wait", waits).await;
}

#[tokio::test]
async fn sidecars_name_the_same_leader() {
    let cluster = Cluster::pooled().await;
    let (one, two) = start_pair(&cluster, &["--value", "10.0.0.1:80"]).await;
    for sidecar in [&one, &two] {
        let name = sidecar.http.get("/").await.expect(200);
        assert_eq!(name, json!({"name": "one"}), "like leader-elector");
        let leader = sidecar.http.get("/leader").await.expect(200);
        assert_eq!(leader["value"], "10.0.0.1:80");
        assert!(leader["token"].as_u64().unwrap() > 0);
        assert!(leader["age_ms"].is_u64() && leader["since"].is_u64());
    }
    let token = &two.http.get("/leader").await.expect(200)["token"];
    let own = one.http.get("/is-leader").await.expect(200);
    assert_eq!(own, json!({"is_leader": true, "token": token}));
    let other = two.http.get("/is-leader").await.expect(503);
    assert_eq!(other, json!({"is_leader": false}));

    for sidecar in [&one, &two] {
        for _ in 0..200 {
            sidecar.http.get("/leader").await.expect(200);
        }
        let peak = memory_kib(sidecar.pid(), "VmHWM");
        // The code of a debug build is larger, and counts too.
        assert!(peak < 20_000 || cfg!(debug_assertions), "{peak} KiB");
    }
}

#[tokio::test]
async fn sidecar_hands_over_at_sigterm() {
    let cluster = Cluster::pooled().await;
    let folder = tempfile::tempdir().unwrap();
    let file = |name: &str| folder.path().join(name).display().to_string();
    let elected = format!("echo $PALISADE_FENCING_TOKEN > {}", file("elected"));
    let lost = format!("echo $PALISADE_ID > {}", file("lost"));
    let leader = file("leader");
    let commands = ["--on-elected", &elected, "--on-lost", &lost];
    let options = [&commands[..], &["--leader-file", &leader]].concat();
    let (mut one, two) = start_pair(&cluster, &options).await;
    let token = one.wait_to_lead().await["token"].to_string();
    let read = |name: &str| std::fs::read_to_string(file(name)).ok();
    eventually("--on-elected has run, and the file is there", async || {
        let is_told = read("elected")?.trim() == token;
        (is_told && read("leader").is_some()).then_some(())
    })
    .await;
    one.send(Signal::SIGTERM);
    two.wait_to_lead().await;
    assert_eq!(read("lost").unwrap().trim(), "one", "--on-lost ended first");
    assert_eq!(one.wait_for_end().await, Some(0));
    assert_eq!(read("leader"), None);
    assert_eq!(two.http.get("/").await.expect(200)["name"], "two");
}

#[tokio::test]
async fn sidecar_and_lock_command_outlive_the_rotation_of_their_ca() {
    let folder = tempfile::tempdir().unwrap();
    let files = NodeCertificate::below(folder.path());
    let rotate = || {
        let ca = Authority::create();
        ca.issue("node", "IP:127.0.0.1").install(&files);
    };
    rotate();
    let [certificate, key, ca] =
        [&files.certificate, &files.key, &files.ca].map(|path| path.to_str().unwrap());
    let mut cluster = Cluster::builder(3)
        .arguments(["--http-cert", certificate, "--http-key", key])
        .prepare();
    cluster.restart_all();
    let url = format!("https://{}", cluster.http_address(0));
    let command = |line: &str| {
        let mut command = tests::palisade_command();
        command.args(["--endpoints", &url, "--ca", ca]);
        command.args(line.split(' '));
        command
    };
    let sidecar = Sidecar::start_at(std::slice::from_ref(&url), "one", &["--ca", ca]).await;
    sidecar.wait_to_lead().await;
    let mut waiter = command("lock e --wait 10m --ttl 10m --owner waiter -- true")
        .spawn()
        .unwrap();
    until("the command waits", async || {
        let shown = command("locks --json").output().await.unwrap().stdout;
        String::from_utf8_lossy(&shown).contains("waiter")
    })
    .await;

    cluster.terminate(0).await;
    rotate();
    cluster.restart(0);
    until("the node serves", async || {
        command("locks").output().await.unwrap().status.success()
    })
    .await;
    // The command can run only if the sidecar has reached the node to resign.
    sidecar.send(Signal::SIGTERM);
    let end = patiently("the command ends", waiter.wait()).await;
    assert_eq!(end.unwrap().code(), Some(0));
}

#[tokio::test]
async fn sidecar_resigns_without_its_watchdog() {
    let cluster = Cluster::pooled().await;
    let folder = tempfile::tempdir().unwrap();
    let lost = folder.path().join("lost");
    let on_lost = format!("echo lost >> {}", lost.display());
    let (one, two) = start_pair(&cluster, &["--on-lost", &on_lost]).await;
    one.kill_watchdog();
    two.wait_to_lead().await;
    assert_eq!(std::fs::read_to_string(&lost).unwrap(), "lost\n");
}

#[tokio::test]
async fn sidecar_resigns_after_a_failed_on_elected() {
    let cluster = Cluster::pooled().await;
    let one = Sidecar::start(&cluster, "one", &["--on-elected", "exit 3"]).await;
    until("the failure is reported", async || {
        let said = one.said.lock().unwrap();
        said.contains("--on-elected failed (exit status: 3)") && said.contains("resigned")
    })
    .await;
    one.send(Signal::SIGTERM);
    let options = ["--on-elected", "false || kill $PPID"];
    let mut two = Sidecar::start(&cluster, "two", &options).await;
    assert_eq!(two.wait_for_end().await, Some(0));
}

#[tokio::test]
async fn on_leader_runs_for_a_value_with_nul() {
    let cluster = Cluster::pooled().await;
    let request = json!({"lock": "e", "ttl_ms": 600_000, "value": "a\0b"});
    cluster
        .http(0)
        .post("/v1/acquire", &request)
        .await
        .expect(200);
    let folder = HookFolder::new();
    let hook = folder.hook(r#"echo "$PALISADE_LEADER_VALUE" > log"#);
    let _one = Sidecar::start(&cluster, "one", &["--on-leader", &hook]).await;
    until("the hook has run", async || folder.read("log") == "a b\n").await;
}

#[tokio::test]
async fn sidecar_resigns_when_its_app_ends() {
    let cluster = Cluster::pooled().await;
    let mut app = app();
    let pid = app.id().unwrap().to_string();
    let (mut one, two) = start_pair(&cluster, &["--pid", &pid]).await;
    app.kill().await.unwrap();
    assert_eq!(one.wait_for_end().await, Some(70));
    two.wait_to_lead().await;
}

/// Serves a health check. Returns its URL, and the switch that makes it pass or fail.
async fn health_check() -> (String, tokio::sync::watch::Sender<bool>) {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}/health", listener.local_addr().unwrap());
    let (well, is_well) = tokio::sync::watch::channel(true);
    let health = get(async move || {
        if *is_well.borrow() {
            StatusCode::OK
        } else {
            StatusCode::INTERNAL_SERVER_ERROR
        }
    });
    let app = Router::new().route("/health", health);
    tokio::spawn(axum::serve(listener, app).into_future());
    (url, well)
}

#[tokio::test]
async fn sidecar_leads_only_for_a_healthy_app() {
    let cluster = Cluster::pooled().await;
    let (url, well) = health_check().await;
    let options = ["--health-url", &url, "--health-timeout", "3m"];
    let (one, two) = start_pair(&cluster, &options).await;
    well.send_replace(false);
    two.wait_to_lead().await;
    assert!(!one.leads().await);
    well.send_replace(true);
    wait_for_queue(&cluster, 1).await;
    two.send(Signal::SIGTERM);
    one.wait_to_lead().await;
}

/// Options with a stop time that is much longer than a hand-over.
const SLOW_APP: [&str; 2] = ["--stop-time", "2s"];

/// Checks that `two` leads no earlier than the stop time of [`SLOW_APP`] after `one` last said that it leads.
async fn assert_stop_time_between(one: &Sidecar, two: &Sidecar, mut last_led: Instant) {
    until("two leads", async || {
        let asked = Instant::now();
        let answer = one.http.try_get("/is-leader").await;
        if answer.is_ok_and(|answer| answer.status == 200) {
            last_led = asked;
        }
        two.leads().await
    })
    .await;
    let gap = last_led.elapsed();
    assert!(gap >= Duration::from_secs(2), "{gap:?}");
}

#[tokio::test]
async fn sidecar_waits_for_the_stop_time_at_maximum_hold() {
    let cluster = Cluster::pooled().await;
    let options = [&SLOW_APP[..], &["--maximum-hold", "3s"]].concat();
    // Both candidates wait behind this holder, so that none of the maximum hold passes while they start.
    let first = Acquire::new("e").granted(&cluster.http(0)).await;
    let one = Sidecar::start(&cluster, "one", &options).await;
    wait_for_queue(&cluster, 1).await;
    let two = Sidecar::start(&cluster, "two", &[]).await;
    wait_for_queue(&cluster, 2).await;
    let started = Instant::now();
    first.release(&cluster.http(0)).await.expect(200);
    assert_stop_time_between(&one, &two, started).await;
}

#[tokio::test]
async fn sidecar_waits_for_the_stop_time_at_sigterm() {
    let cluster = Cluster::pooled().await;
    // This hook only tells the app, and does not wait for it.
    let options = [&SLOW_APP[..], &["--on-lost", "true"]].concat();
    let (one, two) = start_pair(&cluster, &options).await;
    let signalled = Instant::now();
    one.send(Signal::SIGTERM);
    assert_stop_time_between(&one, &two, signalled).await;
}

#[tokio::test]
async fn sidecar_waits_for_the_stop_time_of_an_unhealthy_app() {
    let cluster = Cluster::pooled().await;
    let (url, well) = health_check().await;
    let options = [
        &SLOW_APP[..],
        &["--health-url", &url, "--health-timeout", "3m"],
    ]
    .concat();
    let (one, two) = start_pair(&cluster, &options).await;
    let unhealthy_since = Instant::now();
    well.send_replace(false);
    assert_stop_time_between(&one, &two, unhealthy_since).await;
}

/// The folder in which hooks run, and in which they write lines to the file `log`.
struct HookFolder(tempfile::TempDir);

impl HookFolder {
    fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    /// Returns a hook that runs a script here. In the script, `until_file NAME` waits for a file, and gives up when the
    /// test has ended.
    fn hook(&self, script: &str) -> String {
        format!(
            "cd {} || exit; until_file() {{ while [ -d $PWD ] && [ ! -e $1 ]; do sleep 0.02; done; }}; {script}",
            self.0.path().display()
        )
    }

    fn create(&self, name: &str) {
        std::fs::write(self.0.path().join(name), "").unwrap();
    }

    fn read(&self, name: &str) -> String {
        std::fs::read_to_string(self.0.path().join(name)).unwrap_or_default()
    }

    async fn process_id(&self, name: &str) -> u32 {
        eventually(name, async || self.read(name).trim().parse().ok()).await
    }
}

#[tokio::test]
async fn on_lost_waits_for_on_elected() {
    for signal in [Signal::SIGTERM, Signal::SIGKILL] {
        let cluster = Cluster::pooled().await;
        let folder = HookFolder::new();
        let elected = folder.hook("echo $$ > id; until_file go; sleep 0.7; echo start >> log");
        let lost = folder.hook("echo stop >> log");
        let options = ["--on-elected", &elected, "--on-lost", &lost];
        let one = Sidecar::start(&cluster, "one", &options).await;
        folder.process_id("id").await;
        one.send(signal);
        folder.create("go");
        until("--on-lost has run", async || {
            folder.read("log").contains("stop")
        })
        .await;
        assert_eq!(folder.read("log"), "start\nstop\n", "{signal}");
    }
}

/// Starts a leader whose `--on-elected` has a step in another process group that ignores SIGTERM, and a daemon. Ends
/// the leadership. Checks that the step is gone when the next candidate leads, and the daemon too unless the hook
/// has exited. Returns whether the step ran when `--on-lost` began.
async fn end_with_step(options: &[&str], last_line: &str, end: impl FnOnce(&Sidecar)) -> bool {
    let cluster = Cluster::pooled().await;
    let folder = HookFolder::new();
    let step = r#"sh -c 'trap "" TERM; echo $$ > $0; while [ -d $PWD ]; do sleep 0.02; done'"#;
    let elected = format!("setsid {step} daemon & timeout 600 {step} step & {last_line}");
    let elected = folder.hook(&elected);
    let lost = folder.hook("grep -c 'State:.[^Z]' /proc/$(cat step)/status > log; true");
    let options = [options, &["--on-elected", &elected, "--on-lost", &lost]].concat();
    let (one, two) = start_pair(&cluster, &options).await;
    let step = folder.process_id("step").await;
    let daemon = folder.process_id("daemon").await;
    end(&one);
    two.wait_to_lead().await;
    assert!(!is_alive(step), "the step has outlived the leadership");
    assert_eq!(is_alive(daemon), last_line != "wait");
    assert!(
        folder.0.path().join("log").exists(),
        "--on-lost has not run"
    );
    folder.read("log") == "1\n"
}

#[tokio::test]
async fn sidecar_stops_on_elected_without_its_watchdog() {
    assert!(!end_with_step(&[], "wait", Sidecar::kill_watchdog).await);
}

#[tokio::test]
async fn sidecar_stops_what_on_elected_has_left_running() {
    // The step ends at the stop time, and `--on-lost` must have begun by then.
    let options = ["--stop-time", "5s"];
    assert!(end_with_step(&options, "true", |one| one.send(Signal::SIGTERM)).await);
}

#[tokio::test]
async fn sidecar_resigns_only_after_a_slow_on_lost() {
    let cluster = Cluster::pooled().await;
    let folder = HookFolder::new();
    let lost = folder.hook("sleep 2; echo stop >> log");
    let (one, two) = start_pair(&cluster, &["--on-lost", &lost]).await;
    one.send(Signal::SIGTERM);
    two.wait_to_lead().await;
    assert_eq!(folder.read("log"), "stop\n");
}

#[tokio::test]
async fn sidecar_sees_hooks_end_if_sigchld_was_ignored() {
    let cluster = Cluster::pooled().await;
    let folder = HookFolder::new();
    let elected = folder.hook("echo start >> log");
    let lost = folder.hook("echo stop >> log");
    let options = [
        "--on-elected",
        &elected,
        "--on-lost",
        &lost,
        "--maximum-hold",
        "1s",
    ];
    let mut palisade = Command::new("env");
    palisade
        .arg("--ignore-signal=CHLD")
        .arg(tests::palisade())
        .stderr(Stdio::piped())
        .kill_on_drop(true);
    let _one = Sidecar::start_with(palisade, &cluster.endpoints(), "one", &options).await;
    until("it leads again", async || {
        folder.read("log").starts_with("start\nstop\nstart\n")
    })
    .await;
}

mod real_time {
    use super::*;

    const SHORT_TTL: [&str; 2] = ["--ttl", "4s"];
    const TTL: Duration = Duration::from_secs(4);
    const STOP_TIME: Duration = Duration::from_millis(500);
    /// The promised maximum time until a new leader is elected, after the TTL has passed or the leader has resigned.
    const PROMISED: Duration = Duration::from_secs(1);

    /// The fencing token of the leader, and for how long it has led; `None` if nobody leads.
    async fn leadership(cluster: &Cluster) -> Option<(u64, Duration)> {
        let lock = cluster.http(0).lock("e").await;
        let holder = lock["holders"].get(0)?;
        let age = Duration::from_millis(holder["age_ms"].as_u64()?);
        Some((holder["token"].as_u64()?, age))
    }

    async fn wait_for_leader_after(cluster: &Cluster, token: u64) {
        until("another is granted the leadership", async || {
            let now = leadership(cluster).await;
            now.is_some_and(|(newer, _)| newer > token)
        })
        .await;
    }

    /// Acquires a lock, whose age then tells how much cluster time has passed since this moment.
    async fn mark(cluster: &Cluster) {
        Acquire::new("e-mark").granted(&cluster.http(0)).await;
    }

    /// Returns the time from [`mark`] to the grant of the current leadership. One consistent listing gives both ages.
    async fn granted_after_mark(cluster: &Cluster) -> Duration {
        let locks = cluster.http(0).list("locks").await;
        let age = |name: &str| {
            let lock = locks.iter().find(|lock| lock["lock"] == name).unwrap();
            Duration::from_millis(holder(lock)["age_ms"].as_u64().unwrap())
        };
        let later = age("e-mark").checked_sub(age("e"));
        later.expect("the leadership is newer than the mark")
    }

    #[tokio::test]
    #[ignore = "real time: `make campaigns` runs it"]
    async fn sidecar_leads_a_stop_time_after_the_leader_got_sigterm() {
        let cluster = Cluster::pooled().await;
        let (one, two) = start_pair(&cluster, &["--on-lost", "true"]).await;
        mark(&cluster).await;
        one.send(Signal::SIGTERM);
        two.wait_to_lead().await;
        let later = granted_after_mark(&cluster).await;
        assert!(later <= STOP_TIME + PROMISED, "{later:?}");
    }

    #[tokio::test]
    #[ignore = "real time: `make campaigns` runs it"]
    async fn sidecar_leads_a_ttl_after_the_leader_was_killed() {
        let cluster = Cluster::pooled().await;
        let mut app = app();
        let pid = app.id().unwrap().to_string();
        let (mut one, two) = start_pair(&cluster, &[SHORT_TTL, ["--pid", &pid]].concat()).await;
        let older = one.wait_to_lead().await["token"].as_u64();
        mark(&cluster).await;
        one.child.start_kill().unwrap();
        app.start_kill().unwrap();
        let newer = two.wait_to_lead().await["token"].as_u64();
        let later = granted_after_mark(&cluster).await;
        assert!(later <= TTL + PROMISED, "{later:?}");
        assert!(newer > older);
        one.child.wait().await.unwrap();
        app.wait().await.unwrap();
    }

    #[tokio::test]
    #[ignore = "real time: `make campaigns` runs it"]
    async fn sidecar_keeps_leading_if_the_raft_leader_is_killed() {
        let mut cluster = Cluster::builder(3).default_timeouts().start().await;
        let (one, two) = start_pair(&cluster, &SHORT_TTL).await;
        let token = one.wait_to_lead().await["token"].clone();
        let old = cluster.leader().await;
        cluster.kill9(old);
        let left = others(old);
        let keeps_leading = async {
            loop {
                assert!(one.leads().await, "it must not lose its leadership");
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        };
        tokio::select! {
            () = keeps_leading => {}
            _ = cluster.leader_among(&left) => {}
        }
        // The sidecar's renewals now go to the new leader of the cluster. Without them, the lease would end within the TTL.
        let http = cluster.http(left[0]);
        let age_ms = async || holder(&http.lock("e").await)["age_ms"].as_u64().unwrap();
        let before = Duration::from_millis(age_ms().await);
        until("twice the TTL has passed", async || {
            assert!(one.leads().await, "it must not lose its leadership");
            Duration::from_millis(age_ms().await) > before + 2 * TTL
        })
        .await;
        let seen = two.http.get("/leader").await.expect(200);
        assert_eq!((&seen["name"], &seen["token"]), (&json!("one"), &token));
    }

    #[tokio::test]
    #[ignore = "real time: `make campaigns` runs it"]
    async fn watchdog_runs_on_lost_before_another_leads() {
        let cluster = Cluster::pooled().await;
        for signal in [Signal::SIGKILL, Signal::SIGSTOP] {
            let folder = tempfile::tempdir().unwrap();
            let lost = folder.path().join("lost");
            let on_lost = format!("echo $PALISADE_FENCING_TOKEN >> {}", lost.display());
            let (mut one, two) =
                start_pair(&cluster, &[SHORT_TTL, ["--on-lost", &on_lost]].concat()).await;
            let token = one.wait_to_lead().await["token"].as_u64().unwrap();
            // The watchdog must also know about renewals.
            let is_renewed = async || leadership(&cluster).await.unwrap().1 > TTL;
            until("it leads for longer than the TTL", is_renewed).await;
            assert!(!lost.exists(), "nothing was lost");
            one.send(signal);
            wait_for_leader_after(&cluster, token).await;
            let has_run = || std::fs::read_to_string(&lost).unwrap_or_default();
            assert_eq!(has_run(), format!("{token}\n"), "{signal}");
            if signal == Signal::SIGSTOP {
                one.send(Signal::SIGCONT);
                // This is the first answer after the pause.
                assert!(!one.leads().await, "a stale leader");
                one.send(Signal::SIGTERM);
                assert_eq!(one.wait_for_end().await, Some(0));
                assert_eq!(has_run(), format!("{token}\n"), "it had run already");
            }
            two.send(Signal::SIGTERM);
            let is_vacant = async || leadership(&cluster).await.is_none();
            until("nobody leads", is_vacant).await;
        }
    }

    #[tokio::test]
    #[ignore = "real time: `make campaigns` runs it"]
    async fn sidecar_stops_leading_in_time_when_it_is_cut_off() {
        let cluster = Cluster::pooled().await;
        let links = cluster.link_clients().await;
        let endpoints = links.endpoints();
        let folder = tempfile::tempdir().unwrap();
        let (lost, leader) = (folder.path().join("lost"), folder.path().join("leader"));
        let on_lost = format!("echo $PALISADE_FENCING_TOKEN > {}", lost.display());
        let leader_file = leader.display().to_string();
        let options = [
            SHORT_TTL,
            ["--on-lost", &on_lost],
            ["--leader-file", &leader_file],
        ]
        .concat();
        let one = Sidecar::start_at(&endpoints, "one", &options).await;
        let older = one.wait_to_lead().await["token"].as_u64().unwrap();
        let two = waiter(&cluster).await;
        let file_names = async |name: &str| {
            let text = std::fs::read_to_string(&leader).unwrap_or_default();
            serde_json::from_str::<Value>(&text).is_ok_and(|seen| seen["name"] == name)
        };
        until("the file names it", async || file_names("one").await).await;

        links.cut();
        wait_for_leader_after(&cluster, older).await;
        // Sidecar `one` must have stopped leading before the new grant, so the test checks this without waiting.
        for path in ["/is-leader", "/leader", "/"] {
            assert_eq!(one.http.get(path).await.status, 503);
        }
        let newer = two.wait_to_lead().await["token"].as_u64().unwrap();
        let told = eventually("--on-lost has run", async || {
            let text = std::fs::read_to_string(&lost).ok();
            text.filter(|text| !text.is_empty())
        });
        assert_eq!(told.await.trim(), older.to_string());
        until("the file is gone", async || !leader.exists()).await;

        // Delayed requests arrive now, and change nothing.
        links.mend();
        until("it follows the new leader", async || {
            let answer = one.http.get("/").await;
            assert!(!one.leads().await);
            answer.body["name"] == "two"
        })
        .await;
        until("the file names two", async || file_names("two").await).await;
        wait_for_queue(&cluster, 1).await;
        assert_eq!(two.wait_to_lead().await["token"].as_u64(), Some(newer));
        two.send(Signal::SIGTERM);
        let newest = one.wait_to_lead().await["token"].as_u64().unwrap();
        assert!(newest > newer);
    }

    #[tokio::test]
    #[ignore = "real time: `make campaigns` runs it"]
    async fn sidecar_stops_an_on_elected_that_never_ends() {
        assert!(!end_with_step(&SHORT_TTL, "wait", |one| one.send(Signal::SIGTERM)).await);
    }

    #[tokio::test]
    #[ignore = "real time: `make campaigns` runs it"]
    async fn watchdog_stops_on_elected_of_a_paused_sidecar() {
        assert!(!end_with_step(&SHORT_TTL, "wait", |one| one.send(Signal::SIGSTOP)).await);
    }

    #[tokio::test]
    #[ignore = "real time: `make campaigns` runs it"]
    async fn on_elected_waits_for_the_last_on_lost() {
        let cluster = Cluster::pooled().await;
        let folder = HookFolder::new();
        let elected = folder.hook("echo start >> log");
        let lost = folder.hook("until_file go; echo stop >> log");
        let hooks = ["--on-elected", &elected, "--on-lost", &lost];
        let options = [&hooks[..], &SHORT_TTL, &["--maximum-hold", "1s"]].concat();
        let one = Sidecar::start(&cluster, "one", &options).await;
        // Without --pid and --health-url, the sidecar resigns after a TTL, although the hook hangs.
        until("it has resigned", async || {
            assert!("start\n".starts_with(&folder.read("log")));
            one.said.lock().unwrap().contains("resigned")
        })
        .await;
        let two = Sidecar::start(&cluster, "two", &[]).await;
        two.wait_to_lead().await;
        folder.create("go");
        two.send(Signal::SIGTERM);
        until("it leads again", async || {
            folder.read("log").starts_with("start\nstop\nstart\n")
        })
        .await;
    }
}
