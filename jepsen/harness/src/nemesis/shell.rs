//! Runs the user's commands with a time limit, and keeps what they print.

use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use hyper::Uri;
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use tokio::process::{Child, Command};

use crate::command::message;
use crate::run_directory::{COMMANDS_LOG, RunDirectory};
use crate::system::remote::Remote;

/// How much of the end of a command's output is kept.
const MAX_OUTPUT_BYTES: u64 = 64 << 10;

pub(super) struct Shell<'r> {
    remote: &'r Remote,
    log: PathBuf,
    limit: Duration,
}

/// Kills a command and its children when it is dropped, unless the command has ended. A command that has ended may
/// leave children on purpose, such as a node that it has started again.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        // There is an id only until somebody has waited for the child, so the id cannot belong to another process.
        if let Some(pid) = self.0.id() {
            // This fails only if all processes of the group have just ended.
            let _ = killpg(Pid::from_raw(pid.cast_signed()), Signal::SIGKILL);
        }
    }
}

impl<'r> Shell<'r> {
    pub(super) fn new(remote: &'r Remote, directory: &RunDirectory, limit: Duration) -> Self {
        let log = directory.path(COMMANDS_LOG);
        Shell { remote, log, limit }
    }

    /// Runs a command, whose environment names the endpoint with the index `node`. Cancelling kills the command.
    pub(super) async fn run(&self, command: &str, node: usize) -> Result<()> {
        let shown = self.remote.hide_token(command);
        let (ended, output) = self
            .run_with_limit(command, node)
            .await
            .with_context(|| format!("`{shown}` cannot be run"))?;
        let end = match ended {
            Some(status) => format!("exited with {status}"),
            None => format!("was killed after {:?}, the --command-timeout", self.limit),
        };
        let output = self.remote.hide_token(&output);
        // A log that cannot be written must not keep a fault from being healed.
        let logged = File::options()
            .create(true)
            .append(true)
            .open(&self.log)
            .and_then(|mut log| {
                writeln!(log, "$ {shown}\n{output}(FAULT_NODE={}: {end})", node + 1)
            });
        if let Err(error) = logged {
            message(&format!("{COMMANDS_LOG} cannot be written: {error}"));
        }
        if ended.is_some_and(|status| status.success()) {
            return Ok(());
        }
        let last = output
            .lines()
            .rfind(|line| !line.trim().is_empty())
            .map(|line| format!(": {line}"))
            .unwrap_or_default();
        Err(anyhow!("`{shown}` {end}{last}"))
    }

    /// Returns the exit status, or `None` after the time limit, and the last lines of the output.
    async fn run_with_limit(
        &self,
        command: &str,
        node: usize,
    ) -> io::Result<(Option<ExitStatus>, String)> {
        let endpoint = &self.remote.endpoints[node];
        let url = endpoint.parse::<Uri>().ok();
        let host = url.as_ref().and_then(Uri::host).unwrap_or(endpoint);
        // Children that stay could not write to a pipe after the run. The file has no name, as it may get secrets.
        let output = tempfile::tempfile()?;
        let mut running = Command::new("sh")
            .args(["-c", command])
            .env("FAULT_NODE", (node + 1).to_string())
            .env("FAULT_ENDPOINT", endpoint)
            .env("FAULT_HOST", host.trim_matches(['[', ']']))
            .stdin(Stdio::null())
            .stdout(output.try_clone()?)
            .stderr(output.try_clone()?)
            // Ctrl-C must not reach a command that heals.
            .process_group(0)
            .spawn()
            .map(Running)?;
        let ended = tokio::time::timeout(self.limit, running.0.wait()).await;
        drop(running);
        Ok((ended.ok().transpose()?, read_end(&output)?))
    }
}

/// Reads the last lines of a file. A line that would be cut is left out, because it could have half a secret.
fn read_end(file: &File) -> io::Result<String> {
    let length = file.metadata()?.len();
    let start = length.saturating_sub(MAX_OUTPUT_BYTES);
    let mut end = vec![0; (length - start) as usize];
    file.read_exact_at(&mut end, start)?;
    Ok(String::from_utf8_lossy(&end)
        .lines()
        .skip(usize::from(start > 0))
        .flat_map(|line| [line, "\n"])
        .collect())
}
