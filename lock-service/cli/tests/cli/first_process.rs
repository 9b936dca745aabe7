//! Tests `palisade` as the first process of a container, which gets only the signals that it catches.

use std::process::{Command, Stdio};

use nix::sys::signal::Signal;
use test_support::blocking::{eventually, until};
use test_support::skip;

use crate::fake_server::{FakeServer, Reaction, healthy};
use crate::support::{Running, assert_ends, children, is_alive, send};

/// Starts `palisade`, and returns its process id as this test sees it. `None` if the test must be skipped.
fn start(server: &FakeServer, words: &[&str]) -> Option<(Running, u32)> {
    let running = spawn(server, words)?;
    let first = eventually(|| children(running.id()).pop().ok_or("no process".to_owned()));
    Some((running, first))
}

/// For a command that may exit before the test has seen its process.
fn spawn(server: &FakeServer, words: &[&str]) -> Option<Running> {
    let container = || {
        let mut command = Command::new("unshare");
        command.args(["--map-root-user", "--pid", "--kill-child", "--mount-proc"]);
        command.args(["env", "--default-signal"]);
        command
    };
    if !container()
        .arg("true")
        .status()
        .is_ok_and(|it| it.success())
    {
        skip("this user cannot make namespaces");
        return None;
    }
    let mut command = container();
    command.args([
        env!("CARGO_BIN_EXE_palisade"),
        "--endpoints",
        &server.endpoint,
    ]);
    command
        .args(words)
        .stdin(Stdio::piped())
        .stderr(Stdio::piped());
    Some(Running::new(command.spawn().unwrap()))
}

#[test]
fn signal_ends_a_command_that_waits_for_the_cluster() {
    for (signal, status) in [
        (Signal::SIGTERM, 143),
        (Signal::SIGINT, 130),
        (Signal::SIGHUP, 129),
    ] {
        let server = FakeServer::start(|_| Reaction::Hang);
        let Some((running, first)) = start(&server, &["history", "a"]) else {
            return;
        };
        until("it asks", || {
            !server.requests("/v1/history?lock=a").is_empty()
        });
        send(signal, first);
        assert_ends(&running.wait_with_output(), status, &[]);
    }
}

#[test]
fn signal_ends_a_command_that_waits_for_input() {
    let server = healthy();
    let Some((running, first)) = start(&server, &["login", &server.endpoint]) else {
        return;
    };
    until("it reads its input", || {
        let state = std::fs::read_to_string(format!("/proc/{first}/stat"));
        state.unwrap().contains("(palisade) S")
    });
    send(Signal::SIGTERM, first);
    until("it has ended", || !is_alive(first));
    assert_ends(&running.wait_with_output(), 143, &[]);
}

#[test]
fn lock_still_passes_a_signal_on_and_releases() {
    let server = healthy();
    let script = "trap 'exit 5' TERM; kill 1; while :; do sleep 0.01; done";
    let Some(running) = spawn(&server, &["lock", "a", "--", "sh", "-c", script]) else {
        return;
    };
    assert_ends(&running.wait_with_output(), 5, &[]);
    assert_eq!(server.requests("/v1/release").len(), 1);
}
