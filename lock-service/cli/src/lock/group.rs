//! The command's process group: starts it, signals it, and reaps its processes.

use std::ffi::OsString;
use std::io;
use std::os::fd::BorrowedFd;
use std::os::unix::process::CommandExt;
use std::process::Command;

use lock_client::BootTime;
use nix::errno::Errno;
use nix::sys::prctl;
use nix::sys::signal::{Signal, killpg};
use nix::unistd::{Pid, getpid, getppid};
use rustix::process::{WaitOptions, wait};

use super::terminal::{Terminal, set_foreground};
use crate::watchdog::Watchdog;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Ended {
    Exited(i32),
    Signalled(i32),
}

#[derive(Debug, Default)]
pub(super) struct Changes {
    pub(super) stopped: bool,
    pub(super) watchdog_died: bool,
}

#[derive(Debug)]
pub(super) struct Group {
    /// The id of the process group, which is also the process id of the command.
    pub(super) id: Pid,
    /// How the command ended, if it has. Other processes of its group may still run.
    pub(super) ended: Option<Ended>,
}

impl Group {
    /// Starts a command in its own process group, in the foreground of the terminal if there is one. Tells the watchdog
    /// the id of the group. The kernel kills the command if this process dies.
    ///
    /// Must be called on the main thread, because the kernel kills the command when the *thread* that forked it ends.
    #[expect(
        unsafe_code,
        reason = "the death signal and the terminal must be set in the child"
    )]
    pub(super) fn start(
        command: &[OsString],
        environment: &[(&str, String)],
        terminal: Option<&Terminal>,
        watchdog: &Watchdog,
        kill_at: BootTime,
    ) -> io::Result<Self> {
        let (program, arguments) = command
            .split_first()
            .ok_or_else(|| io::Error::from(io::ErrorKind::NotFound))?;
        let mut child = Command::new(program);
        child
            .args(arguments)
            .envs(environment.iter().map(|(name, value)| (name, value)));
        child.process_group(0);
        // Orphans of the group become children of this process, so it can reap them.
        prctl::set_child_subreaper(true)?;
        let this_process = getpid();
        let terminal = terminal.map(Terminal::descriptor);
        let watchdog = watchdog.descriptor();
        let prepare = move || {
            prctl::set_pdeathsig(Signal::SIGKILL)?;
            // If palisade has died before the call above, the kernel will never send the signal.
            if getppid() != this_process {
                return Err(Errno::ESRCH.into());
            }
            Watchdog::announce_group(watchdog, kill_at)?;
            if let Some(terminal) = terminal {
                // SAFETY: this closure runs during `spawn` below, while the caller keeps the terminal open.
                let terminal = unsafe { BorrowedFd::borrow_raw(terminal) };
                // If this fails, the command runs in the background.
                let _ = set_foreground(terminal, getpid());
            }
            Ok(())
        };
        // SAFETY: the closure only makes system calls. It neither allocates nor takes a lock, and its errors
        // are plain error numbers.
        unsafe { child.pre_exec(prepare) };
        // `Group::reap` waits for the child.
        let child = child.spawn()?;
        Ok(Self {
            id: Pid::from_raw(child.id().cast_signed()),
            ended: None,
        })
    }

    /// Sends a signal to every process of the group, if there are any.
    pub(super) fn signal(&self, number: i32) {
        if let Ok(signal) = Signal::try_from(number) {
            let _ = killpg(self.id, signal);
        }
    }

    /// Whether the group has processes, and all of them belong to another user, as after `sudo`.
    pub(super) fn is_forbidden(&self) -> bool {
        killpg(self.id, None) == Err(Errno::EPERM)
    }

    /// Whether the command is in the same control group as process `other`. True if the command has ended.
    pub(super) fn shares_cgroup_with(&self, other: Pid) -> bool {
        let cgroup = |pid: Pid| std::fs::read(format!("/proc/{pid}/cgroup"));
        cgroup(self.id).map_or(true, |own| cgroup(other).is_ok_and(|other| own == other))
    }

    /// Whether no process of the group is left. Call [`Group::reap`] first, because zombies count as processes.
    pub(super) fn is_gone(&self) -> bool {
        self.ended.is_some() && killpg(self.id, None) == Err(Errno::ESRCH)
    }

    /// Reaps every child that has ended, without blocking: the command, orphans of its group, the watchdog.
    pub(super) fn reap(&mut self, watchdog: Pid) -> Changes {
        let mut changes = Changes::default();
        while let Ok(Some((pid, status))) = wait(WaitOptions::NOHANG | WaitOptions::UNTRACED) {
            let pid = Pid::from_raw(pid.as_raw_nonzero().get());
            if status.stopped() {
                changes.stopped |= pid == self.id;
            } else if pid == watchdog {
                changes.watchdog_died = true;
            } else if pid == self.id {
                self.ended = match (status.exit_status(), status.terminating_signal()) {
                    (Some(code), _) => Some(Ended::Exited(code)),
                    (None, Some(signal)) => Some(Ended::Signalled(signal)),
                    (None, None) => continue,
                };
            }
        }
        changes
    }
}
