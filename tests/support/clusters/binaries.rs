//! Runs the built programs.

use std::path::PathBuf;
use std::process::{Command, Stdio};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use test_support::patiently;
use test_support::programs::bin_dir;

/// The variable, and its value, that gives the nodes of tests a long election timeout. A flag overrides it.
///
/// With 2 s, followers begin an election only after 6 s of silence, so a busy machine causes none. They still replace a
/// killed leader at once, because its port refuses connections. A longer timeout would do harm: heartbeats come every
/// quarter of it, and a node reports no leader after one second without them. Also, a cluster whose nodes all start again
/// waits for this timeout.
pub const ELECTION_TIMEOUT: (&str, &str) = ("PALISADE_ELECTION_TIMEOUT_MS", "2000");

/// The folder of an older build's programs, from which clusters are upgraded: `PALISADE_OLD_BIN_DIR`.
pub fn old_bin_dir() -> PathBuf {
    let folder = std::env::var_os("PALISADE_OLD_BIN_DIR");
    folder
        .expect(
            "PALISADE_OLD_BIN_DIR is not set; run tests/compatibility/test-upgrade, which sets it",
        )
        .into()
}

/// Returns a command for `palisaded`, with the long [`ELECTION_TIMEOUT`]. It inherits no `PALISADE_` or `OTEL_` variable
/// except `PALISADE_LOG`.
pub fn palisaded() -> Command {
    let mut command = Command::new(bin_dir().join("palisaded"));
    for (name, _) in std::env::vars_os() {
        let name = name.to_string_lossy();
        let is_setting = name.starts_with("PALISADE_") || name.starts_with("OTEL_");
        if is_setting && name != "PALISADE_LOG" {
            command.env_remove(&*name);
        }
    }
    command.envs([ELECTION_TIMEOUT]);
    command
}

/// Runs `palisaded` with the words of `line` as arguments. See [`run_to_end`].
pub async fn run_palisaded(line: &str, status: i32) -> (String, String) {
    let mut command = tokio::process::Command::from(palisaded());
    let palisaded = command.args(line.split_whitespace()).kill_on_drop(true);
    run_to_end(palisaded, status).await
}

pub fn palisade() -> PathBuf {
    bin_dir().join("palisade")
}

/// Waits for the end of a command, which must have this status. Returns its standard output and standard error.
pub async fn run_to_end(command: &mut tokio::process::Command, status: i32) -> (String, String) {
    let ended = patiently(&format!("{command:?} ends"), command.output()).await;
    let output = ended.unwrap_or_else(|error| panic!("{command:?}: {error}"));
    let text = |bytes| String::from_utf8(bytes).expect("text");
    let (printed, said) = (text(output.stdout), text(output.stderr));
    let code = output.status.code();
    assert_eq!(code, Some(status), "{command:?}: {printed}{said}");
    (printed, said)
}

pub fn send_signal(pid: u32, signal: Signal) {
    kill(Pid::from_raw(pid.cast_signed()), signal).expect("a signal to a process of the test");
}

/// Returns a command for `palisade` with captured output. The process is killed when the test drops it.
pub fn palisade_command() -> tokio::process::Command {
    // Reset the signals: `nohup` and scripts start these tests with ignored signals, which a child would inherit.
    let mut command = tokio::process::Command::new("env");
    command
        .arg("--default-signal")
        .arg(palisade())
        .env_remove("PALISADE_LOG")
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true);
    command
}
