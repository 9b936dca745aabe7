//! Runs hooks: the shell commands that the user gives with options such as `--on-lost`.

use std::io;
use std::process::Stdio;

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

/// Runs the command and waits for its end. Reports a failure under the name of `option`.
pub(crate) async fn run_hook(option: &str, command: &str, environment: &[(&str, String)]) {
    let status = match start_hook(command, environment) {
        Ok(mut child) => child.wait().await,
        Err(error) => return say(format_args!("cannot start {option}: {error}")),
    };
    if let Ok(status) = status
        && !status.success()
    {
        say(format_args!("{option} failed ({status})"));
    }
}
