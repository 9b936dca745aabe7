//! Tests the most important promise: if the lock is lost or palisade dies, all processes of the command end
//! before the cluster may grant the lock to another client.

use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use lock_api::path::REVOKE_LEASE;
use nix::sys::signal::Signal;
use test_support::blocking::until;
use test_support::skip;

use crate::fake_server::{FakeServer, Reaction, TOKEN, cluster, granted, problem, renewed};
use crate::support::{
    Family, Running, assert_ends, command_line, is_alive, lock, palisade, send, start, wall_clock,
};

const TTL_MS: u64 = 5_000;
const OPTIONS: [&str; 4] = ["--ttl", "5s", "--grace", "500ms"];

/// Starts a cluster that grants at once, answers nothing else, and records when the acquire arrived. A real cluster
/// would keep the lock for one TTL after this time, which is later than the time when the acquire was sent.
fn deaf_cluster() -> (FakeServer, Arc<Mutex<u128>>) {
    let came = Arc::new(Mutex::new(0));
    let note = Arc::clone(&came);
    let server = FakeServer::start(move |request| {
        if request.path != "/v1/acquire" {
            return Reaction::Hang;
        }
        *note.lock().unwrap() = wall_clock();
        granted(request, true)
    });
    (server, came)
}

/// Starts a cluster that renews the lease until the test sets the flag.
fn revocable_cluster() -> (FakeServer, Arc<AtomicBool>) {
    let is_revoked = Arc::new(AtomicBool::new(false));
    let shared = Arc::clone(&is_revoked);
    let server = cluster(move |_| {
        if shared.load(Ordering::SeqCst) {
            problem("lease_ended")
        } else {
            renewed(TTL_MS)
        }
    });
    (server, is_revoked)
}

/// Lets a group that ignores SIGTERM lose its lock. Returns how long it ran after the acquire, in milliseconds.
fn lose_with_a_stubborn_group(is_palisade_stopped: bool) -> u128 {
    let (server, came) = deaf_cluster();
    let (family, child, pids) = Family::start(&server, &OPTIONS, true);
    if is_palisade_stopped {
        // Then the watchdog kills the group.
        send(Signal::SIGSTOP, child.id());
        until("the group is dead", || pids.map(is_alive) == [false, false]);
        send(Signal::SIGCONT, child.id());
    }
    assert_ends(&child.wait_with_output(), 70, &["LOCK LOST"]);
    assert_eq!(pids.map(is_alive), [false, false]);
    assert!(server.requests("/v1/release").is_empty());
    assert!(!server.requests(REVOKE_LEASE).is_empty());
    (family.last_beat() - *came.lock().unwrap()) / 1_000_000
}

#[test]
fn loss_kills_a_stubborn_group() {
    lose_with_a_stubborn_group(false);
}

#[test]
fn lost_lease_is_revoked_only_after_on_lost_has_ended() {
    let folder = tempfile::tempdir().unwrap();
    let endless = format!(
        "exec >/dev/null 2>&1; while [ -d {} ]; do sleep 0.1; done",
        folder.path().display()
    );
    let started = std::time::Instant::now();
    let runs = [("sleep 0.2", true), (&endless, false)].map(|(hook, is_revoked)| {
        let (server, _) = deaf_cluster();
        let options = ["--ttl", "10s", "--grace", "5s", "--on-lost", hook];
        let child = start(&server, &options, &["sleep", "600"]);
        (server, child, is_revoked)
    });
    for (server, child, is_revoked) in runs {
        assert_ends(&child.wait_with_output(), 70, &["LOCK LOST"]);
        assert_eq!(!server.requests(REVOKE_LEASE).is_empty(), is_revoked);
        assert!(
            started.elapsed().as_secs() >= 8,
            "the grace period was cut short"
        );
    }
}

#[test]
fn on_lost_runs_only_after_a_loss() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("lost");
    let on_lost = format!(
        "echo $PALISADE_LOCK $PALISADE_FENCING_TOKEN > {}",
        file.display()
    );
    let options = [&OPTIONS[..], &["--on-lost", &on_lost]].concat();
    let well = cluster(|_| renewed(TTL_MS));
    assert_ends(&lock(&well, &options, &["true"]), 0, &[]);
    assert!(!file.exists(), "nothing was lost");

    let (ended, is_revoked) = revocable_cluster();
    let (_family, child, pids) = Family::start(&ended, &options, true);
    is_revoked.store(true, Ordering::SeqCst);
    assert_ends(&child.wait_with_output(), 70, &["lease_ended"]);
    assert_eq!(pids.map(is_alive), [false, false]);
    assert!(ended.requests(REVOKE_LEASE).is_empty());
    // Palisade waits for --on-lost only during the grace period.
    until("--on-lost has run", || {
        std::fs::read_to_string(&file).is_ok_and(|text| text == format!("a {TOKEN}\n"))
    });
}

#[test]
fn on_lost_does_not_wait_for_a_full_pipe() {
    let (server, is_revoked) = revocable_cluster();
    let folder = tempfile::tempdir().unwrap();
    let (_reader, writer) = std::io::pipe().unwrap();
    // `dd` fails when the pipe is full.
    let script = "dd if=/dev/zero of=/dev/fd/3 bs=4096 oflag=nonblock 3>&2 2>/dev/null; touch full; sleep 600";
    let mut command = palisade(&server.endpoint);
    command.args(["lock", "a"]).args(OPTIONS);
    command.args([
        "--on-lost",
        "echo stopping >&2; touch stopped",
        "--",
        "sh",
        "-c",
        script,
    ]);
    let child = command.current_dir(folder.path()).stderr(writer).spawn();
    let palisade = Running::new(child.unwrap());
    until("the pipe is full", || folder.path().join("full").exists());
    is_revoked.store(true, Ordering::SeqCst);
    until("the hook has run", || {
        folder.path().join("stopped").exists()
    });
    assert_ends(&palisade.wait_with_output(), 70, &[]);
}

#[test]
fn loss_reports_a_command_that_cannot_be_stopped() {
    if !nix::unistd::geteuid().is_root() {
        return skip("only root can start a command as another user");
    }
    let (server, is_revoked) = revocable_cluster();
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("pid");
    let script = format!(
        "echo $$ > {}; exec setpriv --reuid 65534 sleep 600 >/dev/null 2>&1",
        file.display()
    );
    // Without this capability, root may not kill another user's process, just as a user may not kill root's.
    let child = Command::new("setpriv")
        .args(["--bounding-set", "-kill", env!("CARGO_BIN_EXE_palisade")])
        .args(["lock", "a"])
        .args(OPTIONS)
        .args(["--", "sh", "-c", &script])
        .env("PALISADE_ENDPOINTS", &server.endpoint)
        .stderr(Stdio::piped())
        .spawn();
    let palisade = Running::new(child.unwrap());
    let pid = || std::fs::read_to_string(&file).ok()?.trim().parse().ok();
    until("the command has another user", || {
        pid().is_some_and(|pid| command_line(pid).starts_with("sleep"))
    });
    is_revoked.store(true, Ordering::SeqCst);
    let output = palisade.wait_with_output();
    send(Signal::SIGKILL, pid().unwrap());
    let said = ["`sudo palisade lock", "belongs to another user"];
    assert_ends(&output, 70, &said);
}

#[test]
fn stopped_command_keeps_its_lock_without_job_control() {
    let renewals = Arc::new(AtomicBool::new(false));
    let seen = Arc::clone(&renewals);
    let server = cluster(move |_| {
        seen.store(true, Ordering::SeqCst);
        renewed(15_000)
    });
    let (_family, child, pids) = Family::start(&server, &[], false);
    send(Signal::SIGSTOP, pids[0]);
    renewals.store(false, Ordering::SeqCst);
    until("a renewal after the stop", || {
        renewals.load(Ordering::SeqCst)
    });
    send(Signal::SIGCONT, pids[0]);
    send(Signal::SIGTERM, child.id());
    assert_ends(&child.wait_with_output(), 143, &[]);
}

mod real_time {
    use super::*;

    #[test]
    #[ignore = "real time: `make campaigns` runs it"]
    fn loss_kills_a_stubborn_group_before_the_ttl() {
        for is_palisade_stopped in [false, true] {
            let ran_ms = lose_with_a_stubborn_group(is_palisade_stopped);
            assert!(ran_ms < u128::from(TTL_MS), "it ran for {ran_ms} ms");
        }
    }

    #[test]
    #[ignore = "real time: `make campaigns` runs it"]
    fn loss_does_not_kill_a_command_that_obeys_sigterm() {
        let (server, _) = deaf_cluster();
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("cleaned");
        let script = format!(
            "trap ': > {}; exit 0' TERM; while :; do sleep 0.01; done",
            file.display()
        );
        let child = start(&server, &OPTIONS, &["sh", "-c", &script]);
        assert_ends(&child.wait_with_output(), 70, &[]);
        assert!(file.exists(), "it had no time to clean up");
    }

    #[test]
    #[ignore = "real time: `make campaigns` runs it"]
    fn maximum_hold_keeps_the_lock_of_an_unstoppable_command() {
        if !nix::unistd::geteuid().is_root() {
            return skip("only root can start a command as another user");
        }
        let server = cluster(|_| renewed(TTL_MS));
        let (input, end_of_input) = std::io::pipe().unwrap();
        let child = Command::new("setpriv")
            .args(["--bounding-set", "-kill", env!("CARGO_BIN_EXE_palisade")])
            .args(["lock", "a", "--maximum-hold", "1s"])
            .args(OPTIONS)
            .args(["--", "setpriv", "--reuid", "65534", "cat"])
            .env("PALISADE_ENDPOINTS", &server.endpoint)
            .stdin(input)
            .stderr(Stdio::piped())
            .spawn();
        let palisade = Running::new(child.unwrap());
        // Eight renewals take 4 s. SIGKILL has failed by then.
        until("eight renewals", || server.requests("/v1/renew").len() >= 8);
        assert!(server.requests("/v1/release").is_empty());
        drop(end_of_input);
        assert_ends(&palisade.wait_with_output(), 70, &["keeps the lock"]);
        assert_eq!(server.requests("/v1/release").len(), 1);
    }
}
