//! Starts hooks: the shell commands that the user gives with options such as `--on-lost`.

use std::io;
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};

use nix::sys::signal::SigSet;
use nix::unistd::Pid;

use crate::exit::Failure;
use crate::log;

/// Returns the command `sh -c SCRIPT`.
#[expect(
    unsafe_code,
    reason = "a hook must not inherit a watchdog's blocked signals"
)]
pub(crate) fn shell(script: &str) -> Command {
    let mut shell = Command::new("sh");
    shell.args(["-c", script]).stdin(Stdio::null());
    // SAFETY: the closure only makes a system call.
    unsafe { shell.pre_exec(|| Ok(SigSet::all().thread_unblock()?)) };
    shell
}

/// Like [`shell`], for `--on-lost`, which must not wait for a log.
pub(crate) fn stopping_shell(script: &str) -> Command {
    let mut shell = shell(script);
    let [stdout, stderr] = log::outputs_for_hook();
    shell.stdout(stdout).stderr(stderr);
    shell
}

/// Starts a hook. The caller reaps it with `work::reap`.
pub(crate) fn spawn(command: &mut Command) -> io::Result<Pid> {
    let child = command.spawn()?;
    Ok(Pid::from_raw(child.id().cast_signed()))
}

/// Fails if no hook could start, so that the user does not find out only when the hook is needed.
pub(crate) fn require_shell(option: &str) -> Result<(), Failure> {
    let mut child = shell(":").spawn().map_err(|error| {
        Failure::usage(format_args!(
            "{option} needs `sh`, which cannot be started: {error}. Put a shell into PATH, or use an image that has one"
        ))
    })?;
    // This fails if our caller has ignored SIGCHLD, and then there is nothing to reap.
    let _ = child.wait();
    Ok(())
}
