//! Child processes that never outlive the harness.

use std::io;
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};

use nix::errno::Errno;
use nix::sys::prctl::set_pdeathsig;
use nix::sys::signal::Signal;
use nix::unistd::{Pid, getpid, getppid};
use tokio::io::{AsyncBufReadExt, BufReader, Lines};
use tokio::process::{Child, ChildStdin, ChildStdout};

/// A command that starts this program again, even if its file was replaced in the meantime.
pub(crate) fn this_program() -> Command {
    let mut command = Command::new("/proc/self/exe");
    command.arg0(env!("CARGO_BIN_NAME"));
    command
}

/// Prepares a command so that the kernel kills the child when the thread that started it ends, for whatever reason.
/// Start the child from a thread that lives as long as the child should.
pub(crate) fn bind_to_this_thread(command: &mut Command) {
    let this_process = getpid();
    #[expect(
        unsafe_code,
        reason = "the only way to tie a child to this process, however it ends"
    )]
    // SAFETY: between fork and exec only system calls are made, which is async-signal-safe.
    unsafe {
        command.pre_exec(move || {
            set_pdeathsig(Signal::SIGKILL)?;
            if getppid() == this_process {
                Ok(())
            } else {
                // The harness has already died, so the signal will never be sent.
                Err(Errno::ESRCH.into())
            }
        });
    }
}

/// A child that reads and writes lines. It is killed when `child` is dropped.
#[derive(Debug)]
pub(crate) struct LineProcess {
    pub(crate) child: Child,
    pub(crate) pid: Pid,
    pub(crate) input: ChildStdin,
    pub(crate) output: Lines<BufReader<ChildStdout>>,
}

/// Starts a child that reads and writes lines. Ctrl-C in a terminal does not reach the child, so that the harness can
/// end the run cleanly. Call this from a thread that lives as long as the child should.
pub(crate) fn spawn_line_process(mut command: Command, errors: Stdio) -> io::Result<LineProcess> {
    bind_to_this_thread(&mut command);
    let mut child = tokio::process::Command::from(command)
        .process_group(0)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(errors)
        .kill_on_drop(true)
        .spawn()?;
    let output = child.stdout.take().ok_or(io::ErrorKind::BrokenPipe)?;
    Ok(LineProcess {
        pid: Pid::from_raw(child.id().ok_or(io::ErrorKind::NotFound)?.cast_signed()),
        input: child.stdin.take().ok_or(io::ErrorKind::BrokenPipe)?,
        output: BufReader::new(output).lines(),
        child,
    })
}
