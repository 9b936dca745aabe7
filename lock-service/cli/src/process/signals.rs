//! Signals that this process receives.

use std::future::poll_fn;
use std::io;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI32, Ordering};
use std::task::Poll;

use nix::sys::signal::{SigHandler, raise};
use tokio::signal::unix::{Signal, SignalKind, signal};

use super::process_table;
use crate::exit::{self, Failure};
use crate::log;

/// The signals that ask a program to end.
pub(crate) const END: [i32; 3] = [libc::SIGHUP, libc::SIGINT, libc::SIGTERM];

/// The signals that a terminal sends to its whole foreground process group. SIGHUP may go to one process only.
const OF_TERMINAL: [i32; 3] = [libc::SIGINT, libc::SIGQUIT, libc::SIGWINCH];

/// Stands for the kernel in place of a sender's process id.
const KERNEL: i32 = -1;
/// Stands for the sender of a signal that has not arrived.
const NOBODY: i32 = -2;

/// Whether the command has begun to catch the signals of [`END`] itself.
static IS_END_CAUGHT: AtomicBool = AtomicBool::new(false);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Sender {
    Terminal,
    /// systemd.
    ServiceManager,
    Other,
}

#[derive(Debug)]
pub(crate) struct Signals(Vec<Caught>);

#[derive(Debug)]
struct Caught {
    number: i32,
    signal: Signal,
    /// The id of the process that last sent this signal, [`KERNEL`], [`NOBODY`], or 0 if the sender is not known.
    sender: Arc<AtomicI32>,
}

impl Signals {
    /// Starts to catch these signals. A signal that was ignored when this process started (by `nohup`, or in a shell's
    /// background job) stays ignored. The exception is SIGCHLD, which is always caught. The first call must name all
    /// signals of [`END`].
    pub(crate) fn catch(numbers: &[i32]) -> Result<Self, Failure> {
        numbers
            .iter()
            .copied()
            .filter(|number| *number == libc::SIGCHLD || !is_ignored(*number))
            .map(|number| {
                Ok(Caught {
                    number,
                    signal: signal(SignalKind::from_raw(number))?,
                    sender: sender_of(number)?,
                })
            })
            .collect::<io::Result<_>>()
            .map(Self)
            .inspect(|_| IS_END_CAUGHT.store(true, Ordering::Relaxed))
            .map_err(Failure::cannot("watch signals"))
    }

    /// Starts to catch more signals, as [`Signals::catch`] does.
    pub(crate) fn add(&mut self, numbers: &[i32]) -> Result<(), Failure> {
        self.0.extend(Self::catch(numbers)?.0);
        Ok(())
    }

    /// Waits for a signal. If several have arrived, returns the first in the list given to `catch`. Cancellation safe.
    pub(crate) async fn next(&mut self) -> i32 {
        poll_fn(|context| {
            for caught in &mut self.0 {
                if let Poll::Ready(Some(())) = caught.signal.poll_recv(context) {
                    return Poll::Ready(caught.number);
                }
            }
            Poll::Pending
        })
        .await
    }

    /// Whether this signal has ever arrived, even if [`Signals::next`] has not returned it yet.
    pub(crate) fn has_arrived(&self, number: i32) -> bool {
        self.sender_id(number) != NOBODY
    }

    fn sender_id(&self, number: i32) -> i32 {
        let caught = self.0.iter().find(|caught| caught.number == number);
        caught.map_or(NOBODY, |caught| caught.sender.load(Ordering::Relaxed))
    }

    /// Who has sent the last signal with this number, even if [`Signals::next`] has not returned it yet.
    pub(crate) fn sender(&self, number: i32) -> Sender {
        let sender = self.sender_id(number);
        if sender == KERNEL && OF_TERMINAL.contains(&number) {
            return Sender::Terminal;
        }
        match std::fs::read_to_string(format!("/proc/{sender}/comm")) {
            Ok(name) if name.trim_end() == "systemd" => Sender::ServiceManager,
            _ => Sender::Other,
        }
    }
}

/// The kernel drops the signals that the first process of a container does not catch. So there, this lets the signals
/// of [`END`] end the process, until [`Signals::catch`] takes over. A task could not do that while the process reads
/// from a terminal or a pipe.
#[expect(unsafe_code, reason = "the handler must be async-signal-safe")]
pub(crate) fn end_first_process_at_signal() -> Result<(), Failure> {
    if !process_table::is_first_process() {
        return Ok(());
    }
    for number in END.into_iter().filter(|number| !is_ignored(*number)) {
        let status = exit::status_by_signal(number).into();
        // SAFETY: the handler only reads a flag and calls `_exit`.
        unsafe {
            signal_hook_registry::register(number, move || {
                if !IS_END_CAUGHT.load(Ordering::Relaxed) {
                    libc::_exit(status);
                }
            })
        }
        .map_err(Failure::cannot("watch signals"))?;
    }
    Ok(())
}

fn is_ignored(number: i32) -> bool {
    is_in_set("SigIgn", std::process::id(), number)
}

/// Kills this process with a signal that it has received, so that a shell's loop or a service manager sees the signal.
#[expect(
    unsafe_code,
    reason = "nothing safe restores a signal's default action"
)]
pub(crate) fn die_of(number: i32) -> ExitCode {
    // Other signals are rarely meant for the caller, and SIGQUIT would write a core dump of this process.
    if END.contains(&number)
        && let Ok(signal) = nix::sys::signal::Signal::try_from(number)
    {
        log::flush();
        // SAFETY: the default action runs no code of ours.
        let _ = unsafe { nix::sys::signal::signal(signal, SigHandler::SigDfl) };
        let _ = raise(signal);
    }
    // The process still runs after any other signal, or if it is the first process of a container.
    ExitCode::from(exit::status_by_signal(number))
}

#[expect(unsafe_code, reason = "the handler must be async-signal-safe")]
fn sender_of(number: i32) -> io::Result<Arc<AtomicI32>> {
    let sender = Arc::new(AtomicI32::new(NOBODY));
    let seen = Arc::clone(&sender);
    // SAFETY: the handler only stores a number. The sender's id is part of every signal that a process sends.
    unsafe {
        signal_hook_registry::register_sigaction(number, move |info| {
            let pid = match info.si_code {
                libc::SI_USER | libc::SI_QUEUE | libc::SI_TKILL => info.si_pid(),
                libc::SI_KERNEL => KERNEL,
                _ => 0,
            };
            seen.store(pid, Ordering::Relaxed);
        })
    }?;
    Ok(sender)
}

/// Whether signal `number` is in one of a process's signal sets, such as `SigIgn`. proc_pid_status(5) lists the sets.
pub(crate) fn is_in_set(set: &str, process: u32, number: i32) -> bool {
    let status = std::fs::read_to_string(format!("/proc/{process}/status")).unwrap_or_default();
    let mask = status
        .lines()
        .filter_map(|line| line.strip_prefix(set))
        .next()
        .map(|mask| mask.trim_start_matches(':').trim())
        .and_then(|mask| u64::from_str_radix(mask, 16).ok());
    mask.is_some_and(|mask| mask >> (number - 1) & 1 == 1)
}
