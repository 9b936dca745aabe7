//! Tests `palisade lock` as its users see it: the command's environment, exit statuses and signals.

use std::collections::HashSet;
use std::fs::Permissions;
use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::ExitStatusExt;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use nix::fcntl::{FcntlArg, OFlag, fcntl};
use nix::sys::signal::Signal;
use serde_json::json;
use test_support::blocking::until;
use test_support::skip;

use crate::fake_server::{
    FakeServer, Reaction, Request, TOKEN, cluster_with_handlers, granted, healthy, problem,
    problem_with, queued, renewed,
};
use crate::support::{
    Family, assert_ends, descendants, is_alive, lock, palisade, send, start, stderr, stdout,
};

#[test]
fn lock_gives_the_command_its_environment() {
    let server = healthy();
    let print = "echo $PALISADE_LOCK $PALISADE_FENCING_TOKEN $PALISADE_ENDPOINTS; exit 7";
    let output = lock(&server, &[], &["sh", "-c", print]);
    assert_ends(&output, 7, &[]);
    assert_eq!(stdout(&output), format!("a {TOKEN} {}\n", server.endpoint));
    assert_eq!(stderr(&output), "");
    assert_eq!(server.requests("/v1/release")[0].body["token"], TOKEN);
    let acquire = &server.requests("/v1/acquire")[0].body;
    assert_eq!(acquire["ttl_ms"], 15_000);
    assert_eq!(acquire["wait_ms"], 30_000);
}

#[test]
fn lock_is_held_until_a_reader_of_the_output_has_finished() {
    let server = healthy();
    let script = "echo data > >(cat; sleep 0.5; echo end)";
    let output = lock(&server, &["--linger", "10m"], &["bash", "-c", script]);
    assert_ends(&output, 0, &[]);
    assert_eq!((&*stdout(&output), &*stderr(&output)), ("data\nend\n", ""));
}

#[test]
fn lock_fails_if_it_stops_an_unfinished_step() {
    for (script, linger, status) in [("sleep 1000 &", "1ms", 70), ("sleep 0.2 &", "10m", 0)] {
        let output = lock(&healthy(), &["--linger", linger], &["sh", "-c", script]);
        assert_ends(&output, status, &[]);
    }
}

#[test]
fn only_hooks_need_a_shell() {
    let server = healthy();
    for (line, status, words) in [
        (
            "lock a --on-lost true -- /bin/true",
            2,
            "--on-lost needs `sh`",
        ),
        (
            "sidecar --election a --id one --on-leader true",
            2,
            "--on-leader needs `sh`",
        ),
        ("lock a -- /bin/true", 0, ""),
    ] {
        assert!(server.requests("/v1/acquire").is_empty());
        let mut palisade = Command::new(env!("CARGO_BIN_EXE_palisade"));
        palisade.args(line.split(' ')).env("PATH", "/nowhere");
        let output = palisade
            .env("PALISADE_ENDPOINTS", &server.endpoint)
            .output();
        assert_ends(&output.unwrap(), status, &[words]);
    }
}

#[test]
fn lock_fails_if_it_cuts_off_a_reader_but_not_for_background_processes() {
    for (script, status) in [
        (
            "exec 3> >(read; touch ready; exec sleep 1000); echo >&3",
            70,
        ),
        ("(touch ready; exec sleep 1000) &", 0),
        (
            "exec 2> >(exec cat >&2); (touch ready; exec sleep 1000) &",
            0,
        ),
        ("sleep 1000 | (touch ready; exec sleep 1000) &", 0),
    ] {
        let (server, folder) = (healthy(), tempfile::tempdir().unwrap());
        let folder = folder.path().display();
        let script = format!("cd {folder}; {script}\nuntil [ -e ready ]; do sleep 0.01; done");
        let output = lock(&server, &["--linger", "0"], &["bash", "-c", &script]);
        assert_ends(
            &output,
            status,
            &["are still running; stopping ", "--linger"],
        );
    }
}

#[test]
fn wait_that_was_asked_for_lasts_through_outages_and_reloads() {
    let is_back = Arc::new(AtomicBool::new(false));
    let is_seen_back = Arc::clone(&is_back);
    let acquire = move |request: &Request| {
        if is_seen_back.load(Ordering::SeqCst) {
            granted(request, true)
        } else {
            Reaction::Drop
        }
    };
    let server = cluster_with_handlers(acquire, |_| renewed(15_000));
    let standby = start(&server, &["--wait", "1h"], &["echo", "active"]);
    let count_leases = || {
        let requests = server.requests("/v1/acquire");
        requests
            .iter()
            .map(|it| it.body["lease"].to_string())
            .collect::<HashSet<_>>()
            .len()
    };
    until("it waits", || count_leases() > 0);
    send(Signal::SIGUSR1, standby.id());
    until("it has given up a request", || count_leases() > 1);
    is_back.store(true, Ordering::SeqCst);
    let output = standby.wait_with_output();
    assert_ends(&output, 0, &["until the wait times out"]);
    assert_eq!(stdout(&output), "active\n");
}

#[test]
fn one_of_reads_quoted_lists() {
    for (list, names) in [
        ("\"a, b\"\r", json!(["a", "b"])),
        ("\u{feff}'a','b'", json!(["a", "b"])),
        ("a,\r\nb\nc\n", json!(["a", "b", "c"])),
        ("room 1,room 2", json!(["room 1", "room 2"])),
    ] {
        let server = cluster_with_handlers(|_| problem("lock_held"), |_| renewed(15_000));
        let arguments = ["lock", "--try", "--one-of", list, "--", "true"];
        let output = palisade(&server.endpoint).args(arguments).output().unwrap();
        assert_eq!(server.requests("/v1/acquire")[0].body["one_of"], names);
        assert_ends(&output, 75, &["free"]);
    }
}

#[test]
fn lock_refuses_wrong_metadata_and_value_files() {
    let server = healthy();
    for (options, words) in [
        ("--metadata zone", "KEY=VALUE"),
        ("--metadata =b", "--metadata"),
        ("--metadata a=1 --metadata a=2", "twice"),
        ("--value-file /", "not a regular file"),
    ] {
        let options: Vec<_> = options.split(' ').collect();
        assert_ends(&lock(&server, &options, &["true"]), 2, &[words]);
    }
    assert!(server.requests("/v1/acquire").is_empty());
}

#[test]
fn lock_gives_the_command_its_open_files() {
    let server = healthy();
    let script = r#""$0" lock a -- sh -c 'cat <&3' 3<<< given"#;
    let output = Command::new("bash")
        .args(["-c", script, env!("CARGO_BIN_EXE_palisade")])
        .env("PALISADE_ENDPOINTS", &server.endpoint)
        .output();
    assert_eq!(stdout(&output.unwrap()), "given\n");
}

#[test]
fn lock_works_with_a_closed_stderr() {
    let gone = || {
        let (reader, writer) = std::io::pipe().unwrap();
        drop(reader);
        Stdio::from(writer)
    };
    let full = || Stdio::from(std::fs::File::create("/dev/full").unwrap());
    // A pipe whose buffer is full, and which nobody reads.
    let (stopped, mut writer) = std::io::pipe().unwrap();
    fcntl(&writer, FcntlArg::F_SETFL(OFlag::O_NONBLOCK)).unwrap();
    while writer.write(&[b'x'; 4096]).is_ok() {}
    fcntl(&writer, FcntlArg::F_SETFL(OFlag::empty())).unwrap();
    let is_stopped = || Stdio::from(writer.try_clone().unwrap());
    let held = cluster_with_handlers(|_| problem("lock_held"), |_| renewed(15_000));
    let ended = cluster_with_handlers(|request| granted(request, true), |_| problem("lease_ended"));
    // The command leaves a process behind, which palisade reports.
    let leaves = ["sh", "-c", "sleep 1000 >/dev/null 2>&1 & exit 7"];
    for stderr in [&gone as &dyn Fn() -> Stdio, &full, &is_stopped] {
        for (server, command, status) in [
            (&healthy(), &leaves[..], 7),
            (&held, &["true"], 75),
            (&ended, &["sleep", "1000"], 70),
            (&healthy(), &["sh", "-c", "kill -KILL $$"], 137),
        ] {
            let mut palisade = palisade(&server.endpoint);
            palisade.args(["lock", "a", "--try", "--ttl", "3s", "--linger=0", "--"]);
            let output = palisade.args(command).stderr(stderr()).output();
            assert_eq!(output.unwrap().status.code(), Some(status));
        }
    }
    drop(stopped);
}

#[test]
fn lock_waits_for_a_lock_with_another_limit() {
    let count = AtomicUsize::new(0);
    let server = cluster_with_handlers(
        move |request| match count.fetch_add(1, Ordering::SeqCst) {
            0 | 1 => problem("mode_mismatch"),
            _ => granted(request, true),
        },
        |_| renewed(15_000),
    );
    let options = ["--permits", "1", "--limit", "3", "--wait", "60s"];
    assert_ends(&lock(&server, &options, &["true"]), 0, &[]);
    assert_eq!(server.requests("/v1/acquire").len(), 3);
}

#[test]
fn maximum_hold_stops_a_command_that_runs_too_long() {
    let server = healthy();
    let output = lock(&server, &["--maximum-hold", "1s"], &["sleep", "1000"]);
    assert_ends(&output, 70, &["--maximum-hold"]);
    assert_eq!(server.requests("/v1/release").len(), 1);
}

#[test]
fn lock_reports_a_command_that_cannot_run() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("script");
    let script = file.to_str().unwrap();
    for (command, text, mode, status, said) in [
        (
            "/nonexistent/command",
            "",
            0o755,
            127,
            "/nonexistent/command",
        ),
        (script, "#!/bin/sh\n", 0o644, 126, script),
        (script, "#!/bin/sh\r\ntrue\r\n", 0o755, 127, "CRLF"),
        (
            script,
            "#! /no/such/shell -e\n",
            0o755,
            127,
            "interpreter /no/such/shell does not exist",
        ),
    ] {
        std::fs::write(&file, text).unwrap();
        std::fs::set_permissions(&file, Permissions::from_mode(mode)).unwrap();
        let server = healthy();
        assert_ends(&lock(&server, &[], &[command]), status, &[said]);
        // A cancel also ends a minimum hold.
        assert_eq!(server.requests("/v1/cancel").len(), 1);
    }
}

#[test]
fn lock_explains_a_refusal() {
    let limits = "`field`: it must be 2000 to 3600000 ms";
    let limits_of = |setting: &str| format!("{limits} (the setting `{setting}`)");
    let holder = json!({
        "holder_owner": "billing-7", "holder_lease_id": "0123456789abcdef0123456789abcdef",
    });
    let waited = |reason: &str| json!({"reason": reason, "retry_after_ms": 59_000});
    let held_by = "held by billing-7 (lease 0123456789abcdef";
    for (option, code, fields, status, said) in [
        (
            "--ttl=2h",
            "invalid_request",
            json!({"field": "ttl_ms", "detail": limits_of("ttl_max_ms")}),
            2,
            ["it must be 2.0s to 60m0s", "settings ttl_max_ms=2h"],
        ),
        (
            "--ttl=2h",
            "invalid_request",
            json!({"field": "ttl_ms", "detail": limits}),
            2,
            ["it must be 2.0s to 60m0s", "`palisade settings`"],
        ),
        (
            "--at-least=7h",
            "invalid_request",
            json!({"field": "minimum_hold_ms", "detail": limits_of("lock_delay_max_ms")}),
            2,
            ["--at-least", "palisade settings lock_delay_max_ms=7h"],
        ),
        ("--try", "lock_held", holder, 75, [held_by, "--wait"]),
        (
            "--wait=500ms",
            "wait_timeout",
            waited("delayed"),
            75,
            ["its lock delay lasts another 59.0s", "wait longer"],
        ),
        (
            "--wait=500ms",
            "wait_timeout",
            waited("restored"),
            69,
            ["the cluster was restored from a backup", "end-restore-hold"],
        ),
    ] {
        let refused = move |_: &_| problem_with(code, fields.clone());
        let server = cluster_with_handlers(refused, |_| renewed(15_000));
        assert_ends(&lock(&server, &[option], &["true"]), status, &said);
        let quiet = lock(&server, &[option, "--quiet"], &["true"]);
        assert_ends(&quiet, status, &[]);
        // `--quiet` hides the message only if `--try` finds that somebody else has the lock.
        let is_hidden = (option, status) == ("--try", 75);
        assert_eq!(stderr(&quiet).is_empty(), is_hidden, "{option}");
        let wait = &server.requests("/v1/acquire")[0].body["wait_ms"];
        assert_eq!(*wait == 0, option == "--try", "{option}: {wait}");
    }
}

#[test]
fn lock_renews_a_grant_of_unknown_age_before_the_command() {
    let count = AtomicUsize::new(0);
    let server = cluster_with_handlers(
        move |request| match count.fetch_add(1, Ordering::SeqCst) {
            0 => queued(request),
            1 => Reaction::Drop,
            _ => granted(request, false),
        },
        |_| problem("lease_ended"),
    );
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("ran");
    let output = lock(&server, &[], &["touch", file.to_str().unwrap()]);
    assert_ends(&output, 75, &[]);
    assert!(!file.exists(), "it ran under a lock that had ended");
    assert_eq!(server.requests("/v1/renew").len(), 1);
}

#[test]
fn lock_keeps_the_exit_status_if_the_release_fails() {
    let server = FakeServer::start(|request| match request.path.as_str() {
        "/v1/acquire" => granted(request, true),
        "/v1/release" => problem("token_stale"),
        other => panic!("nobody should ask for {other}"),
    });
    let output = lock(&server, &[], &["sh", "-c", "exit 3"]);
    assert_ends(&output, 3, &["cannot release"]);
}

#[test]
fn lock_ends_the_group_before_the_release() {
    let server = healthy();
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("pid");
    let script = format!("sleep 1000 >/dev/null 2>&1 & echo $! > {}", file.display());
    let output = lock(&server, &["--linger=0"], &["sh", "-c", &script]);
    assert_ends(&output, 0, &["are still running"]);
    let pid = std::fs::read_to_string(&file).unwrap();
    let is_alive = is_alive(pid.trim().parse().unwrap());
    assert!(!is_alive, "the lock was released over a living process");
    assert_eq!(server.requests("/v1/release").len(), 1);
}

#[test]
fn lock_passes_signals_to_the_command() {
    for (signal, name) in [
        (Signal::SIGTERM, "TERM"),
        (Signal::SIGINT, "INT"),
        (Signal::SIGHUP, "HUP"),
        (Signal::SIGUSR1, "USR1"),
    ] {
        let server = healthy();
        let folder = tempfile::tempdir().unwrap();
        let ready = folder.path().join("ready");
        let script = format!(
            "trap 'exit 9' {name}; : > {}; while :; do sleep 0.01; done",
            ready.display()
        );
        let child = start(&server, &[], &["sh", "-c", &script]);
        until("the command runs", || ready.exists());
        send(signal, child.id());
        assert_ends(&child.wait_with_output(), 9, &[]);
        assert_eq!(server.requests("/v1/release").len(), 1);
    }
}

/// A process that the kernel shows as `systemd`, and that sends signals to other processes.
struct ServiceManager(Child);

impl ServiceManager {
    fn start() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let program = folder.path().join("systemd");
        std::os::unix::fs::symlink("/bin/sh", &program).unwrap();
        let mut builder = Command::new(program);
        let shell = builder.args([
            "-c",
            "while read pids; do kill -TERM $pids 2>/dev/null; done",
        ]);
        Self(shell.stdin(Stdio::piped()).spawn().unwrap())
    }

    /// Sends SIGTERM to these processes, in this order.
    fn terminate(&mut self, pids: &[u32]) {
        let pids = pids.iter().map(u32::to_string).collect::<Vec<_>>();
        writeln!(self.0.stdin.as_ref().unwrap(), "{}", pids.join(" ")).unwrap();
    }
}

impl Drop for ServiceManager {
    fn drop(&mut self) {
        drop(self.0.stdin.take());
        let _ = self.0.wait();
    }
}

#[test]
fn lock_passes_a_sigterm_of_systemd_once() {
    for is_sent_to_all in [true, false] {
        let server = healthy();
        let folder = tempfile::tempdir().unwrap();
        let [got, exit] = ["got", "exit"].map(|name| folder.path().join(name));
        let script = format!(
            "trap 'echo TERM >> {0}' TERM; : > {0}; while [ ! -e {1} ]; do sleep 0.01; done",
            got.display(),
            exit.display()
        );
        let palisade = start(&server, &[], &["sh", "-c", &script]);
        until("the command runs", || got.exists());
        let mut systemd = ServiceManager::start();
        if is_sent_to_all {
            systemd.terminate(&[vec![palisade.id()], descendants(palisade.id())].concat())
        } else {
            systemd.terminate(&[palisade.id()])
        }
        let received = || std::fs::read_to_string(&got).unwrap();
        until("the command gets the signal", || !received().is_empty());
        // Wait, because a wrong second SIGTERM would come with a delay.
        std::thread::sleep(Duration::from_millis(500));
        assert_eq!(received(), "TERM\n", "sent to all: {is_sent_to_all}");
        // A later SIGTERM is passed on too.
        systemd.terminate(&[palisade.id()]);
        until("it gets the next", || received() == "TERM\nTERM\n");
        std::fs::write(&exit, "").unwrap();
        assert_ends(&palisade.wait_with_output(), 0, &[]);
    }
}

#[test]
fn lock_gives_the_group_time_after_a_sigterm() {
    let server = healthy();
    let folder = tempfile::tempdir().unwrap();
    let got = folder.path().join("got");
    // The shell ends at once. Its child first does a clean-up, which a second SIGTERM would interrupt.
    let script = format!(
        "sh -c 'trap \"echo TERM >> {0}; sleep 0.5; echo clean >> {0}; exit\" TERM; : > {0}; \
                while :; do sleep 0.01; done' & wait",
        got.display()
    );
    let palisade = start(
        &server,
        &["--ttl", "5m", "--grace", "1m"],
        &["sh", "-c", &script],
    );
    until("the command runs", || got.exists());
    send(Signal::SIGTERM, palisade.id());
    assert_ends(&palisade.wait_with_output(), 143, &[]);
    assert_eq!(std::fs::read_to_string(&got).unwrap(), "TERM\nclean\n");
}

#[test]
fn lock_ends_a_stopped_group_after_a_signal() {
    for (signal, is_stopped) in [
        (Signal::SIGTERM, false),
        (Signal::SIGTERM, true),
        (Signal::SIGHUP, true),
    ] {
        let server = healthy();
        let (_family, child, pids) = Family::start(&server, &[], false);
        if is_stopped {
            send(Signal::SIGSTOP, pids[0]);
        }
        send(signal, child.id());
        let status = child.wait_with_output().status;
        assert_eq!(status.signal(), Some(signal as i32));
        assert_eq!(pids.map(is_alive), [false, false]);
        assert_eq!(server.requests("/v1/release").len(), 1);
    }
}

#[test]
fn lock_ignores_the_same_signals_as_its_command() {
    let server = healthy();
    let script = format!(
        "trap '' HUP; exec {} lock a -- sh -c 'kill -HUP $$; echo survived'",
        env!("CARGO_BIN_EXE_palisade")
    );
    let mut builder = Command::new("sh");
    let shell = builder.args(["-c", &script]);
    let output = shell.env("PALISADE_ENDPOINTS", &server.endpoint).output();
    assert_eq!(stdout(&output.unwrap()), "survived\n");
}

#[test]
fn lock_cancels_its_wait_after_a_signal() {
    for signal in [Signal::SIGINT, Signal::SIGTERM] {
        let server = cluster_with_handlers(queued, |_| renewed(15_000));
        let child = start(&server, &["--wait", "1h"], &["true"]);
        until("palisade waits", || {
            !server.requests("/v1/acquire").is_empty()
        });
        send(signal, child.id());
        let output = child.wait_with_output();
        let died_of = output.status.signal();
        assert_eq!(died_of, Some(signal as i32), "{}", stderr(&output));
        let cancels = server.requests("/v1/cancel");
        assert_eq!(cancels.len(), 1);
        let last = server.requests("/v1/acquire").pop().unwrap();
        assert_eq!(cancels[0].body["request_id"], last.body["request_id"]);
        assert_eq!(cancels[0].body["lease"], last.body["lease"]);
    }
}

#[test]
fn signal_to_the_parent_of_the_command_is_passed_on() {
    let script = "trap 'exit 5' TERM; kill $PPID; while :; do sleep 0.01; done";
    let output = lock(&healthy(), &[], &["sh", "-c", script]);
    assert_ends(&output, 5, &[]);
}

#[test]
fn lock_stops_steps_with_the_proc_of_an_outer_namespace() {
    let options = ["--map-root-user", "--pid", "--fork"];
    let tried = Command::new("unshare").args(options).arg("true").status();
    if !tried.is_ok_and(|status| status.success()) {
        return skip("this user cannot make namespaces");
    }
    let server = healthy();
    // The end of the namespace would kill the step, too. So the shell looks for it before that.
    let script = r#"
        step=$("$@" sh -c 'timeout 600 sleep 600 >/dev/null 2>&1 & echo $!') || exit
        kill -0 "$step" 2>/dev/null && echo "$step runs on" || echo stopped"#;
    let output = Command::new("unshare")
        .args(options)
        .args(["sh", "-c", script, "sh", env!("CARGO_BIN_EXE_palisade")])
        .args(["--endpoints", &server.endpoint, "lock", "a"])
        .args(["--linger=0", "--"])
        .output()
        .unwrap();
    assert_ends(&output, 0, &[]);
    assert_eq!(stdout(&output), "stopped\n");
}
