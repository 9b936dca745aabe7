//! The watchdog of `palisade lock`: the parent of the command, and the root of its [`Work`].
//!
//! It kills the work at the deadline, and at once if palisade dies. It then also starts `--on-lost`, unless palisade has
//! announced that it stops the command itself.
//! It exits when the work is gone. If the watchdog is killed, the kernel kills the command, and palisade kills the rest.
//! If both are killed at the same time, only the command itself is sure to die.

use std::ffi::OsString;
use std::io::{self, PipeReader, Read, Write};
use std::mem::ManuallyDrop;
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::time::Duration;

use lock_client::BootTime;
use nix::sys::prctl;
use nix::sys::signal::{SigSet, Signal, kill};
use nix::unistd::{ForkResult, Pid, fork, getpid, getppid, setpgid, setsid};
use rustix::process::WaitStatus;
use serde::{Deserialize, Serialize};

use super::SIGNALS;
use crate::exit::say;
use crate::log;
use crate::process::shell_hook::{spawn, stopping_shell};
use crate::process::watchdog::{Event, Link};
use crate::process::work::{self, CHECK_INTERVAL, KILL_ALLOWANCE, KILL_TIMEOUT, Work};

pub(crate) const ROLE: &str = "__watchdog";

/// How long one wait for the first deadline lasts.
const IDLE: Duration = Duration::from_secs(60);

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Plan {
    pub(super) program: OsString,
    pub(super) arguments: Vec<OsString>,
    /// Whether the command gets a process group of its own. Otherwise it stays in the group of palisade.
    pub(super) has_own_group: bool,
    pub(super) on_lost: Option<String>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Report {
    /// The command's process exists and has this id. It runs the command when the first deadline arrives.
    Forked(i32),
    /// The command cannot be run, with this error number.
    CannotRun(i32),
    /// The command was stopped for the first time.
    Stopped,
    /// The command has ended. Other processes of the work may still run.
    Ended(Ended),
    /// The watchdog has started `--on-lost`, so palisade must not.
    StartedOnLost,
    /// No process of the work is left.
    Gone,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Ended {
    Exited(i32),
    Signalled(i32),
}

impl Ended {
    /// `None` if the process was only stopped.
    fn from_status(status: WaitStatus) -> Option<Self> {
        status
            .exit_status()
            .map(Self::Exited)
            .or(status.terminating_signal().map(Self::Signalled))
    }
}

#[expect(
    unsafe_code,
    reason = "the command must be forked before this process leaves the session, and run only afterwards"
)]
pub(crate) fn main(mut link: Link, plan: Plan) -> io::Result<()> {
    let palisade = getppid();
    work::become_root()?;
    let (gate, mut opener) = io::pipe()?;
    // SAFETY: this process has only one thread.
    let command = match unsafe { fork() }? {
        ForkResult::Parent { child } => child,
        ForkResult::Child => {
            drop(opener);
            // The link's timer does not exist in a child, so closing it would fail.
            return become_command(&ManuallyDrop::new(link), &plan, gate);
        }
    };
    if plan.has_own_group {
        setpgid(command, command)?;
    }
    let mut work = Work::new(getpid(), command)?;
    setsid()?;
    link.report(&Report::Forked(command.as_raw()));
    let kill_at = loop {
        match link.wait(BootTime::now() + IDLE)? {
            Event::Deadline(kill_at) => break kill_at,
            Event::Closed => break BootTime::now(),
            Event::Stop | Event::IncludeSession(_) | Event::Signal { .. } => {}
        }
    };
    let has_started = !kill_at.is_reached();
    if has_started {
        opener.write_all(&[0])?;
    }
    let on_lost = plan.on_lost.filter(|_| has_started);
    watch(&mut link, &mut work, palisade, command, kill_at, on_lost).inspect_err(|_| work.kill())
}

fn start_on_lost(link: &Link, work: &mut Work, script: &str) {
    // Without the thread, the hook still has to run.
    let _ = log::start();
    match spawn(stopping_shell(script).process_group(0)) {
        Ok(hook) => {
            work.exclude(hook);
            link.report(&Report::StartedOnLost);
        }
        Err(error) => say(format_args!("cannot start --on-lost: {error}")),
    }
}

/// Waits for a byte from the gate, and replaces this process with the command. Returns only if it does not run.
fn become_command(link: &Link, plan: &Plan, mut gate: PipeReader) -> io::Result<()> {
    prctl::set_pdeathsig(Signal::SIGKILL)?;
    if gate.read(&mut [0])? == 1 {
        SigSet::all().thread_unblock()?;
        let error = Command::new(&plan.program).args(&plan.arguments).exec();
        let number = error.raw_os_error().unwrap_or(libc::EINVAL);
        link.report(&Report::CannotRun(number));
    }
    Ok(())
}

fn watch(
    link: &mut Link,
    work: &mut Work,
    palisade: Pid,
    command: Pid,
    mut kill_at: BootTime,
    mut on_lost: Option<String>,
) -> io::Result<()> {
    let (mut end, mut was_stopped) = (None, false);
    let mut is_stop_announced = false;
    // Whether palisade has died, or has let the deadline of a running command pass.
    let mut is_deserted = false;
    // After palisade has died, processes that cannot be killed do not keep the watchdog alive for ever.
    let mut give_up_at = None;
    loop {
        let is_killing = kill_at.is_reached();
        if is_killing {
            work.kill();
            is_deserted |= end.is_none();
        }
        for (_, status) in work::reap().into_iter().filter(|(id, _)| *id == command) {
            if let Some(ended) = Ended::from_status(status) {
                end = Some(ended);
                link.report(&Report::Ended(ended));
            } else if !std::mem::replace(&mut was_stopped, true) {
                link.report(&Report::Stopped);
            }
        }
        // Palisade announces a stop before it sends SIGTERM, so an unread message may be the reason for the exit.
        let is_forced = is_killing || is_stop_announced;
        if matches!(end, Some(Ended::Exited(_))) && !is_forced && !link.has_message() {
            work.spare_daemons();
        }
        // An unread message may add a session to the work.
        let is_gone = end.is_some() && work.is_gone() && !link.has_message();
        // The work goes first, because it may have used up the limit of processes.
        let is_due = is_deserted && (is_gone || (kill_at + KILL_ALLOWANCE).is_reached());
        if let Some(script) = on_lost.take_if(|_| is_due && !is_stop_announced) {
            start_on_lost(link, work, &script);
        }
        if is_gone {
            link.report(&Report::Gone);
            return Ok(());
        }
        if give_up_at.is_some_and(BootTime::is_reached) {
            return Ok(());
        }
        let soon = BootTime::now() + CHECK_INTERVAL;
        let limit = match (is_killing, end.is_some()) {
            (true, _) => soon,
            (false, true) => soon.min(kill_at),
            (false, false) => kill_at,
        };
        match link.wait(limit)? {
            // Work that is half killed must not go on.
            Event::Deadline(later) if !is_killing => kill_at = later,
            Event::Stop => is_stop_announced = true,
            Event::IncludeSession(session) => work.include_session(session),
            Event::Closed => {
                is_deserted |= !work.spares_daemons();
                kill_at = BootTime::now();
                give_up_at = Some(kill_at + KILL_TIMEOUT * 5);
            }
            // `kill $PPID` in the command is meant for palisade. Other senders, such as systemd, signal palisade too.
            Event::Signal { number, sender }
                if number != libc::SIGCHLD
                    && SIGNALS.contains(&number)
                    && work.contains(sender)
                    && getppid() == palisade =>
            {
                // This fails only if palisade has just ended.
                let _ = kill(palisade, Signal::try_from(number)?);
            }
            Event::Deadline(_) | Event::Signal { .. } => {}
        }
    }
}
