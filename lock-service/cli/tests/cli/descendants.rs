//! Tests that `palisade lock` stops all descendants of its command, in whatever process group or session. It spares
//! daemons only if the command exits by itself.

use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill, killpg};
use nix::unistd::Pid;
use test_support::blocking::until;

use crate::fake_server::{FakeServer, Reaction, granted, problem, released, renewed};
use crate::support::{Running, assert_ends, children, command_line, is_alive, palisade, send};

const TTL: Duration = Duration::from_secs(5);

/// A step of a job. It notes its process id, and runs until the folder of the test is gone.
const STEP: &str =
    r#"echo $$ > "$1.new"; mv "$1.new" "$1"; while [ -e "$PWD/step" ]; do sleep 0.05; done"#;

/// Starts a step in each way that leaves the command's process group. All but the first ignore SIGTERM.
const STEPS: &str = "timeout 600 sh step timed &
    (trap '' TERM; set -m; sh step job & wait) &
    (trap '' TERM; set -m; sh step orphan &)
    (trap '' TERM; set -m; sh step stopped & until [ -e stopped ]; do sleep 0.01; done; kill -STOP $!; sleep 600) &
    (trap '' TERM; setsid sh step session &)
    (setsid sh -c \"trap '' TERM; exec sh step awaited\"; true) &
    (trap '' TERM; setsid --fork sh step daemon)
    until [ -e end ]; do sleep 0.05; done; exit $(cat end)";
const STEP_NAMES: [&str; 7] = [
    "timed", "job", "orphan", "stopped", "session", "awaited", "daemon",
];

#[derive(Default)]
struct State {
    is_revoked: bool,
    /// When the cluster last renewed the lease.
    renewed: Option<Instant>,
    /// The steps that were alive at the release.
    alive_at_release: Option<Vec<&'static str>>,
}

/// A bash script under a lock, in a folder of its own, and its cluster.
struct Job {
    folder: tempfile::TempDir,
    state: Arc<Mutex<State>>,
    palisade: Option<Running>,
    /// The id of palisade, and of its process group.
    id: u32,
}

impl Job {
    fn start(options: &[&str], script: &str) -> Self {
        let folder = tempfile::tempdir().unwrap();
        std::fs::write(folder.path().join("step"), STEP).unwrap();
        let state = Arc::new(Mutex::new(State::default()));
        let (shared, path) = (Arc::clone(&state), folder.path().to_owned());
        let server = FakeServer::start(move |request| -> Reaction {
            let mut state = shared.lock().unwrap();
            match request.path.as_str() {
                "/v1/release" => {
                    state.alive_at_release = Some(living_steps(&path));
                    released()
                }
                "/v1/renew" if state.is_revoked => problem("lease_ended"),
                path => {
                    state.renewed = Some(Instant::now());
                    match path {
                        "/v1/acquire" => granted(request, true),
                        _ => renewed(5_000),
                    }
                }
            }
        });
        let child = palisade(&server.endpoint)
            .args(["lock", "a", "--ttl", "5s", "--grace", "500ms"])
            .args(options)
            .args(["--", "bash", "-c"])
            // Steps that survive must not keep the pipes of the test open.
            .arg(format!("exec >/dev/null 2>&1; {script}"))
            .current_dir(folder.path())
            .process_group(0)
            .spawn()
            .unwrap();
        Self {
            folder,
            state,
            id: child.id(),
            palisade: Some(Running::new(child)),
        }
    }

    fn start_steps(options: &[&str]) -> Self {
        let job = Self::start(options, STEPS);
        for name in STEP_NAMES {
            until(name, || job.file(name).exists());
        }
        job
    }

    fn file(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    fn watchdog(&self) -> u32 {
        let is_watchdog = |pid: &u32| command_line(*pid).contains("__watchdog");
        children(self.id).into_iter().find(is_watchdog).unwrap()
    }

    fn signal_group(&self, signal: Signal) {
        killpg(Pid::from_raw(self.id.cast_signed()), signal).unwrap();
    }

    #[track_caller]
    fn assert_ends(&mut self, status: i32, words: &[&str]) {
        let output = self.palisade.take().unwrap().wait_with_output();
        assert_ends(&output, status, words);
    }

    #[track_caller]
    fn assert_released_after_steps(&self) {
        let alive = self.state.lock().unwrap().alive_at_release.clone();
        assert_eq!(alive, Some(Vec::new()));
    }

    /// Waits until the steps have ended. Returns for how long after the last renewal they were seen alive.
    #[track_caller]
    fn wait_for_steps(&self) -> Duration {
        let mut alive_for = Duration::ZERO;
        until("the steps end", || {
            let since_renewal = self.state.lock().unwrap().renewed.unwrap().elapsed();
            let have_ended = living_steps(self.folder.path()).is_empty();
            if !have_ended {
                alive_for = since_renewal;
            }
            have_ended
        });
        alive_for
    }
}

impl Drop for Job {
    /// The other steps end with the folder.
    fn drop(&mut self) {
        if let Some(id) = step_id(self.folder.path(), "stopped")
            && command_line(id).contains("step stopped")
        {
            let _ = kill(Pid::from_raw(id.cast_signed()), Signal::SIGKILL);
        }
    }
}

fn step_id(folder: &Path, name: &str) -> Option<u32> {
    let text = std::fs::read_to_string(folder.join(name)).ok()?;
    Some(text.trim().parse().unwrap())
}

fn living_steps(folder: &Path) -> Vec<&'static str> {
    STEP_NAMES
        .into_iter()
        .filter(|name| step_id(folder, name).is_some_and(is_alive))
        .collect()
}

#[test]
fn sigterm_stops_all_steps_before_the_release() {
    let mut job = Job::start_steps(&[]);
    send(Signal::SIGTERM, job.id);
    job.assert_ends(143, &[]);
    job.assert_released_after_steps();
}

#[test]
fn exit_of_command_spares_only_daemons() {
    for status in [0, 3] {
        let mut job = Job::start_steps(&["--linger=0"]);
        std::fs::write(job.file("end.new"), status.to_string()).unwrap();
        std::fs::rename(job.file("end.new"), job.file("end")).unwrap();
        job.assert_ends(status, &["are still running"]);
        let alive = job.state.lock().unwrap().alive_at_release.clone();
        assert_eq!(alive, Some(vec!["session", "daemon"]));
    }
}

#[test]
fn exit_that_a_loss_has_caused_spares_no_daemon() {
    let mut job = Job::start(&[], &format!("trap 'exit 0' TERM; {STEPS}"));
    for name in STEP_NAMES {
        until(name, || job.file(name).exists());
    }
    job.state.lock().unwrap().is_revoked = true;
    job.assert_ends(70, &["LOCK LOST"]);
    assert_eq!(living_steps(job.folder.path()), [""; 0]);
}

#[test]
fn watchdog_starts_on_lost_if_palisade_is_killed() {
    let job = Job::start_steps(&["--on-lost", "touch lost-$PALISADE_LOCK"]);
    send(Signal::SIGKILL, job.id);
    until("--on-lost has run", || job.file("lost-a").exists());
}

#[test]
fn watchdog_starts_on_lost_once_if_palisade_is_paused() {
    let mut job = Job::start_steps(&["--on-lost", "echo lost >>calls"]);
    let calls = job.file("calls");
    send(Signal::SIGSTOP, job.id);
    until("--on-lost has run", || calls.exists());
    send(Signal::SIGCONT, job.id);
    job.assert_ends(70, &["LOCK LOST"]);
    assert_eq!(std::fs::read_to_string(calls).unwrap(), "lost\n");
}

#[test]
fn maximum_hold_does_not_release_if_on_lost_fails() {
    let mut job = Job::start(
        &["--maximum-hold", "100ms", "--on-lost", "exit 3"],
        "sleep 600",
    );
    job.assert_ends(70, &["The lock is not released"]);
    assert_eq!(job.state.lock().unwrap().alive_at_release, None);
}

#[test]
fn killed_watchdog_stops_all_steps_before_the_release() {
    let mut job = Job::start_steps(&[]);
    send(Signal::SIGKILL, job.watchdog());
    job.assert_ends(70, &["the watchdog was killed"]);
    job.assert_released_after_steps();
}

/// The ways to lose a lock without a release. Each returns the result of [`Job::wait_for_steps`].
const LOSSES: [fn() -> Duration; 4] = [
    revoke_lease,
    kill_palisade,
    kill_group,
    stop_group_and_watchdog,
];

fn revoke_lease() -> Duration {
    let mut job = Job::start_steps(&[]);
    job.state.lock().unwrap().is_revoked = true;
    let alive_for = job.wait_for_steps();
    job.assert_ends(70, &["LOCK LOST"]);
    alive_for
}

fn kill_palisade() -> Duration {
    let job = Job::start_steps(&[]);
    send(Signal::SIGKILL, job.id);
    job.wait_for_steps()
}

fn kill_group() -> Duration {
    let job = Job::start_steps(&[]);
    job.signal_group(Signal::SIGKILL);
    job.wait_for_steps()
}

fn stop_group_and_watchdog() -> Duration {
    let mut job = Job::start_steps(&[]);
    let watchdog = job.watchdog();
    job.signal_group(Signal::SIGSTOP);
    send(Signal::SIGSTOP, watchdog);
    let alive_for = job.wait_for_steps();
    job.signal_group(Signal::SIGCONT);
    job.assert_ends(70, &["LOCK LOST"]);
    alive_for
}

#[test]
fn every_loss_stops_all_steps() {
    for lose in LOSSES {
        lose();
    }
}

#[test]
fn lock_stops_the_steps_of_a_nested_lock() {
    let inner = env!("CARGO_BIN_EXE_palisade");
    let script = format!("{inner} lock a --ttl 5s --grace 2s -- bash -c \"$STEPS\"");
    let quoted = STEPS.replace('\'', r"'\''");
    let mut job = Job::start(&[], &format!("STEPS='{quoted}'; {script} & sh step outer"));
    for name in STEP_NAMES.iter().chain(&["outer"]) {
        until(name, || job.file(name).exists());
    }
    send(
        Signal::SIGKILL,
        step_id(job.folder.path(), "outer").unwrap(),
    );
    job.assert_ends(137, &["are still running"]);
    job.assert_released_after_steps();
}

mod real_time {
    use super::*;

    /// After the TTL, a real cluster could grant the lock again.
    #[test]
    #[ignore = "real time: `make campaigns` runs it"]
    fn every_loss_stops_all_steps_within_the_ttl() {
        let alive_for = LOSSES.map(|lose| lose());
        assert!(alive_for.iter().all(|time| *time <= TTL), "{alive_for:?}");
    }

    #[test]
    #[ignore = "real time: `make campaigns` runs it"]
    fn maximum_hold_stops_all_steps_before_the_release() {
        let mut job = Job::start_steps(&["--maximum-hold", "3s"]);
        job.assert_ends(70, &["--maximum-hold"]);
        job.assert_released_after_steps();
    }

    #[test]
    #[ignore = "real time: `make campaigns` runs it"]
    fn lock_stops_a_step_that_forks_and_exits_for_ever() {
        // Each process lives for a moment only, and in a new group. All of them keep `busy` locked.
        let script = r#"exec 9> busy; flock 9; trap '' TERM
        hop() { set -m; [ -e "$PWD/step" ] && { hop & }; }
        hop; sleep 600"#;
        let mut job = Job::start(&["--maximum-hold", "1s"], script);
        job.assert_ends(70, &["--maximum-hold"]);
        let busy = std::fs::File::open(job.file("busy")).unwrap();
        assert!(busy.try_lock().is_ok(), "a process has survived");
        assert!(job.state.lock().unwrap().alive_at_release.is_some());
    }

    #[test]
    #[ignore = "real time: `make campaigns` runs it"]
    fn maximum_hold_does_not_release_while_on_lost_runs() {
        // The hook notes its id under the name of a step.
        for (on_lost, is_released) in [
            ("echo $$ > job; sleep 0.1", true),
            ("exec sh step job >/dev/null 2>&1", false),
        ] {
            let options = ["--maximum-hold", "100ms", "--on-lost", on_lost];
            let mut job = Job::start(&options, "sleep 600");
            job.assert_ends(70, &[]);
            let alive = job.state.lock().unwrap().alive_at_release.clone();
            assert_eq!(alive, is_released.then(Vec::new), "{on_lost}");
        }
    }
}
