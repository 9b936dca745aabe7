//! The controlling terminal. If there is one, the command stays in palisade's process group, as with flock(1). So it
//! shares the keyboard, Ctrl-C and Ctrl-Z with the rest of its job, such as a pager or the calling script.

use std::fs::File;

use nix::errno::Errno;
use nix::sys::signal::{SigSet, Signal, killpg};
use nix::unistd::{getpgid, getpgrp, getppid, tcgetpgrp, tcsetpgrp};

#[derive(Debug)]
pub(super) struct Terminal {
    file: File,
    was_in_foreground: bool,
}

impl Terminal {
    /// Opens the controlling terminal, if there is one.
    pub(super) fn open() -> Option<Self> {
        let file = File::open("/dev/tty").ok()?;
        let was_in_foreground = tcgetpgrp(&file) == Ok(getpgrp());
        Some(Self {
            file,
            was_in_foreground,
        })
    }

    /// Takes the terminal back from a process group that is gone. An interactive shell that is killed leaves it so.
    pub(super) fn take_back(&self) {
        let is_deserted = tcgetpgrp(&self.file)
            .is_ok_and(|group| group.as_raw() > 1 && killpg(group, None) == Err(Errno::ESRCH));
        // Block SIGTTOU, because this signal would stop a background process that calls `tcsetpgrp`.
        if self.was_in_foreground
            && is_deserted
            && SigSet::from(Signal::SIGTTOU).thread_block().is_ok()
        {
            // This fails if the terminal is gone, and then it does not matter.
            let _ = tcsetpgrp(&self.file, getpgrp());
        }
    }
}

/// Whether our parent is in our process group, and so gets every Ctrl-C that we get.
pub(super) fn is_called_by_script() -> bool {
    let parent = getppid();
    // The first process of a container has no parent.
    parent.as_raw() != 0 && getpgid(Some(parent)) == Ok(getpgrp())
}
