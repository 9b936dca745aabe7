//! Starts the built `palisade` against a scripted server, and inspects the processes that it creates.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Output, Stdio};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::{Value, json};
use test_support::blocking::until;

use crate::fake_server::FakeServer;

/// Builds a command that runs `palisade` with no signal ignored, even if `nohup` has started these tests.
pub fn palisade(endpoint: &str) -> Command {
    let mut command = Command::new("env");
    command
        .args(["--default-signal", env!("CARGO_BIN_EXE_palisade")])
        .env("PALISADE_ENDPOINTS", endpoint)
        .stdin(Stdio::null());
    command.stdout(Stdio::piped()).stderr(Stdio::piped());
    command
}

/// Builds a `palisade` command for a user with this home directory and without `PALISADE_ENDPOINTS`.
pub fn palisade_of(home: &Path) -> Command {
    let mut palisade = palisade("");
    palisade.env_remove("PALISADE_ENDPOINTS").env("HOME", home);
    palisade.env_remove("XDG_CONFIG_HOME");
    palisade
}

/// Runs `palisade` with the arguments in `line`, and waits for its end.
pub fn run(server: &FakeServer, line: &str) -> Output {
    let mut palisade = palisade(&server.endpoint);
    palisade.args(line.split_whitespace()).output().unwrap()
}

/// The lock `a` as `GET /v1/locks` shows it, held by these owners under fencing token 7.
pub fn held_by(owners: &[&str]) -> Value {
    let holders: Value = owners.iter().enumerate().map(|(number, owner)| {
        json!({"owner": owner, "lease_id": format!("{number:032x}"), "mode": "shared", "token": 7,
               "value": null, "age_ms": 4_200, "remaining_ms": 3_000_000})
    }).collect();
    json!({"lock": "a", "holders": holders, "queue": [], "position": "9.0"})
}

/// What `GET /v1/cluster` returns for a cluster of these voters, of which the first leads.
pub fn cluster_of(names: &[&str]) -> Value {
    let id = |name: &str| format!("{name:0>12}");
    let members = names.iter().map(|name| {
        json!({"node_id": id(name), "name": name, "voter": true, "reachable": true,
               "http_address": "h:1", "peer_address": "p:1"})
    });
    json!({
        "cluster_id": "c0".repeat(16), "answered_by": id(names[0]), "term": 3,
        "leader": {"node_id": id(names[0]), "name": names[0]}, "members": members.collect::<Value>(),
        "verdict": {"made_by": id(names[0]), "can_grant": true,
                    "may_fail": (names.len() - 1) / 2, "voters": names.len(),
                    "working_voters": names.len(), "findings": [], "stops": []},
    })
}

/// Runs `palisade lock a OPTIONS -- COMMAND` to its end.
pub fn lock(server: &FakeServer, options: &[&str], command: &[&str]) -> Output {
    start(server, options, command).wait_with_output()
}

/// Starts `palisade lock a OPTIONS -- COMMAND`.
pub fn start(server: &FakeServer, options: &[&str], command: &[&str]) -> Running {
    let mut palisade = palisade(&server.endpoint);
    palisade
        .args(["lock", "a"])
        .args(options)
        .arg("--")
        .args(command);
    Running(Some(palisade.spawn().unwrap()))
}

/// A running `palisade`. Dropping this value kills the process, so it does not outlive a test that fails.
pub struct Running(Option<Child>);

impl Running {
    pub fn new(child: Child) -> Self {
        Self(Some(child))
    }

    pub fn id(&self) -> u32 {
        self.0.as_ref().unwrap().id()
    }

    pub fn wait_with_output(mut self) -> Output {
        let child = self.0.as_mut().unwrap();
        until("palisade ends", || child.try_wait().unwrap().is_some());
        self.0.take().unwrap().wait_with_output().unwrap()
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        if let Some(child) = &mut self.0 {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

/// Sends `GET /`, and returns the whole response with its headers.
pub fn http_get(address: &str) -> String {
    let mut connection = TcpStream::connect(address).unwrap();
    let request = format!("GET / HTTP/1.1\r\nhost: {address}\r\nconnection: close\r\n\r\n");
    connection.write_all(request.as_bytes()).unwrap();
    let mut answer = String::new();
    connection.read_to_string(&mut answer).unwrap();
    answer
}

/// The exit status as a shell shows it.
pub fn exit_status(status: ExitStatus) -> Option<i32> {
    status.code().or_else(|| Some(128 + status.signal()?))
}

/// Checks the exit status, as a shell shows it, and that the messages contain these words.
#[track_caller]
pub fn assert_ends(output: &Output, status: i32, words: &[&str]) {
    let said = stderr(output);
    assert_eq!(exit_status(output.status), Some(status), "{said}");
    for words in words {
        assert!(said.contains(words), "{words}: {said}");
    }
}

pub fn stderr(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

pub fn stdout(output: &Output) -> String {
    String::from_utf8_lossy(&output.stdout).into_owned()
}

pub fn send(signal: Signal, pid: u32) {
    kill(Pid::from_raw(pid.cast_signed()), signal).unwrap();
}

/// Whether a process exists and is not a zombie.
pub fn is_alive(pid: u32) -> bool {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    let state = stat.rsplit(") ").next().unwrap_or_default();
    !state.is_empty() && !state.starts_with(['Z', 'X'])
}

pub fn children(pid: u32) -> Vec<u32> {
    let path = format!("/proc/{pid}/task/{pid}/children");
    let children = std::fs::read_to_string(path).unwrap_or_default();
    children
        .split_whitespace()
        .map(|pid| pid.parse().unwrap())
        .collect()
}

pub fn descendants(pid: u32) -> Vec<u32> {
    children(pid)
        .into_iter()
        .flat_map(|child| [vec![child], descendants(child)].concat())
        .collect()
}

pub fn command_line(pid: u32) -> String {
    let line = std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    String::from_utf8_lossy(&line).replace('\0', " ")
}

/// A command of two processes: a shell and its child. It writes both process ids into files. Then both
/// processes append the time to files again and again. They can be made to ignore SIGTERM.
pub struct Family {
    folder: tempfile::TempDir,
}

impl Family {
    /// Starts the command under a lock. Returns `palisade` and the two process ids once both run.
    pub fn start(
        server: &FakeServer,
        options: &[&str],
        ignores_sigterm: bool,
    ) -> (Self, Running, [u32; 2]) {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().display();
        let trap = if ignores_sigterm {
            "trap '' TERM INT HUP;"
        } else {
            ""
        };
        let beat =
            |name: &str| format!("while :; do date +%s%N >> {path}/{name}.beat; sleep 0.01; done");
        let script = format!(
            "{trap} ({}) & echo $! > {path}/grandchild.tmp; mv {path}/grandchild.tmp {path}/grandchild;
             echo $$ > {path}/child.tmp; mv {path}/child.tmp {path}/child; {}",
            beat("grandchild"),
            beat("child")
        );
        let family = Self { folder };
        let palisade = start(server, options, &["sh", "-c", &script]);
        let pids = family.pids();
        (family, palisade, pids)
    }

    fn file(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    /// Waits until both processes run, and returns their ids.
    fn pids(&self) -> [u32; 2] {
        let beats = |name: &str| beats(&self.file(&format!("{name}.beat"))).len();
        until("both run", || beats("child") > 0 && beats("grandchild") > 0);
        ["child", "grandchild"].map(|name| {
            let pid = std::fs::read_to_string(self.file(name)).unwrap();
            pid.trim().parse().unwrap()
        })
    }

    /// Returns the last time that either process wrote, in nanoseconds of the wall clock.
    pub fn last_beat(&self) -> u128 {
        let last = |name| *beats(&self.file(name)).last().unwrap();
        last("child.beat").max(last("grandchild.beat"))
    }
}

impl Drop for Family {
    /// Kills the two processes, so that they do not outlive a test that fails.
    fn drop(&mut self) {
        for name in ["child", "grandchild"] {
            let Ok(pid) = std::fs::read_to_string(self.file(name)) else {
                continue;
            };
            let pid: u32 = pid.trim().parse().unwrap();
            let folder = self.folder.path().display().to_string();
            if is_alive(pid) && command_line(pid).contains(&folder) {
                send(Signal::SIGKILL, pid);
            }
        }
    }
}

fn beats(path: &Path) -> Vec<u128> {
    let text = std::fs::read_to_string(path).unwrap_or_default();
    text.lines().filter_map(|line| line.parse().ok()).collect()
}

/// Returns the wall-clock time in nanoseconds, like `date +%s%N`.
#[expect(
    clippy::disallowed_methods,
    reason = "compared with what `date` prints in the same test"
)]
pub fn wall_clock() -> u128 {
    std::time::SystemTime::now()
        .duration_since(std::time::UNIX_EPOCH)
        .unwrap()
        .as_nanos()
}
