//! Runs hooks: the shell commands that the user gives with options such as `--on-lost`.

use std::io;
use std::process::Stdio;
use std::time::Duration;

use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use tokio::process::{Child, Command};

use crate::exit::say;

/// Starts `sh -c COMMAND` in its own process group, with these variables. The command keeps running even if this
/// process exits or drops the child.
pub(crate) fn start_hook(command: &str, environment: &[(&str, String)]) -> io::Result<Child> {
    Command::new("sh")
        .args(["-c", command])
        .envs(environment.iter().map(|(name, value)| (*name, value)))
        .stdin(Stdio::null())
        .process_group(0)
        .spawn()
}

/// Runs the command, and returns whether it succeeded. Kills its process group after `timeout`. Reports a failure under
/// the name of `option`.
pub(crate) async fn run_hook(
    option: &str,
    command: &str,
    environment: &[(&str, String)],
    timeout: Option<Duration>,
) -> bool {
    let run = async {
        let mut child = start_hook(command, environment)?;
        let in_time = tokio::time::timeout(timeout.unwrap_or(Duration::MAX), child.wait()).await;
        if in_time.is_err()
            && let Some(id) = child.id()
        {
            say(format_args!("{option} timed out"));
            killpg(Pid::from_raw(id.cast_signed()), Signal::SIGKILL)?;
        }
        child.wait().await
    };
    match run.await {
        Ok(status) if status.success() => return true,
        Ok(status) => say(format_args!("{option} failed ({status})")),
        Err(error) => say(format_args!("cannot run {option}: {error}")),
    }
    false
}
