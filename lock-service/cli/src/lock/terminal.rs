//! Gives the controlling terminal to the command's process group while the command runs, and takes it back.

use std::fs::{File, OpenOptions};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, RawFd};

use nix::sys::signal::{SigSet, Signal, killpg};
use nix::unistd::{Pid, getpgid, getpgrp, getppid, getsid, tcgetpgrp, tcsetpgrp};

/// The controlling terminal. Our process group was in its foreground when it was opened.
#[derive(Debug)]
pub(super) struct Terminal(File);

impl Terminal {
    /// Opens the controlling terminal, if there is one and we are in its foreground.
    pub(super) fn open_in_foreground() -> Option<Self> {
        let tty = OpenOptions::new()
            .read(true)
            .write(true)
            .open("/dev/tty")
            .ok()?;
        (tcgetpgrp(&tty).ok()? == getpgrp()).then_some(Self(tty))
    }

    /// Returns the file descriptor, which a forked child passes to [`set_foreground`].
    pub(super) fn descriptor(&self) -> RawFd {
        self.0.as_raw_fd()
    }

    pub(super) fn give_to(&self, group: Pid) {
        // This fails if the terminal or the group is gone, and then it does not matter.
        let _ = set_foreground(self.0.as_fd(), group);
    }

    /// Whether our own group is in the foreground.
    pub(super) fn is_ours(&self) -> bool {
        tcgetpgrp(&self.0) == Ok(getpgrp())
    }

    /// Takes the terminal back, but only if `group` is in its foreground.
    pub(super) fn take_back_from(&self, group: Pid) {
        if tcgetpgrp(&self.0) == Ok(group) {
            self.give_to(getpgrp());
        }
    }
}

/// Puts a group into the foreground of a terminal. Async-signal-safe: it only makes system calls.
pub(super) fn set_foreground(terminal: BorrowedFd<'_>, group: Pid) -> nix::Result<()> {
    // Block SIGTTOU, because this signal would stop a background process that calls `tcsetpgrp`.
    let ttou = SigSet::from(Signal::SIGTTOU);
    ttou.thread_block()?;
    let given = tcsetpgrp(terminal, group);
    ttou.thread_unblock()?;
    given
}

/// Whether there is a shell that can continue us after a stop.
pub(super) fn has_job_control() -> bool {
    let parent = getppid();
    let same_session = getsid(Some(parent)).is_ok_and(|session| getsid(None) == Ok(session));
    // If the parent is in our own process group, it is stopped together with us.
    same_session && getpgid(Some(parent)).is_ok()
}

/// Sends SIGINT to our whole process group. Ctrl-C has reached only the command's group, which had the terminal.
/// Without palisade, Ctrl-C would also have reached the script that runs us.
pub(super) fn interrupt_own_group() {
    let _ = killpg(getpgrp(), Signal::SIGINT);
}

/// Stops our whole process group, as the terminal would, until somebody continues it.
pub(super) fn stop_self() {
    if has_job_control() {
        // This process catches SIGTSTP, so send SIGSTOP, which has the same effect and cannot be caught.
        let _ = killpg(getpgrp(), Signal::SIGSTOP);
    }
}
