//! The decoy: an idle process in palisade's process group and control group. A signal does not say who else has got
//! it. If the decoy has got it too, it was sent to one of these groups, and the command may not need it from palisade.

use std::io::{self, Read, Write};
use std::os::unix::process::CommandExt;
use std::process::{Child, ExitCode, Stdio};

use nix::sys::signal::{SigSet, Signal};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use nix::unistd::Pid;

use crate::process::{signals, watchdog};

pub(crate) const ROLE: &str = "__witness";

#[derive(Debug)]
pub(super) struct Decoy(Child);

impl Decoy {
    pub(super) fn start() -> io::Result<Self> {
        watchdog::command(ROLE)
            // `pkill -f palisade` must not look like a signal for the whole group.
            .arg0("signal-witness")
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .map(Self)
    }

    /// Whether the decoy has received this signal. It blocks signals, so they stay pending.
    pub(super) fn has_seen(&self, signal: Signal) -> bool {
        signals::is_in_set("ShdPnd", self.0.id(), signal as i32)
    }

    /// Makes the decoy discard this signal, so that the next one can be detected.
    pub(super) fn forget(&self, signal: Signal) {
        if let Some(mut pipe) = self.0.stdin.as_ref() {
            // Without a decoy, the command may get a signal twice.
            let _ = pipe.write_all(&[signal as u8]);
        }
    }

    /// Whether a process is in the same control group as the decoy. True if that process has ended.
    pub(super) fn shares_cgroup_with(&self, other: Pid) -> bool {
        let cgroup = |pid: u32| std::fs::read(format!("/proc/{pid}/cgroup"));
        cgroup(other.as_raw().cast_unsigned()).map_or(true, |other| {
            cgroup(self.0.id()).is_ok_and(|own| own == other)
        })
    }
}

impl Drop for Decoy {
    fn drop(&mut self) {
        // This fails if somebody has killed the decoy, and `work::reap` has reaped it.
        if let Ok(None) = self.0.try_wait() {
            let _ = self.0.kill();
            let _ = self.0.wait();
        }
    }
}

/// The main function of the decoy. Each byte of standard input is a signal to discard.
pub(crate) fn main() -> ExitCode {
    let discard = |byte: io::Result<u8>| -> io::Result<()> {
        let signal = SigSet::from(Signal::try_from(i32::from(byte?))?);
        SignalFd::with_flags(&signal, SfdFlags::SFD_NONBLOCK)?.read_signal()?;
        Ok(())
    };
    match io::stdin().lock().bytes().try_for_each(discard) {
        Ok(()) => ExitCode::SUCCESS,
        Err(_) => ExitCode::FAILURE,
    }
}
