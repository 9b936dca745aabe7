//! The watchdog of one leadership. It runs `--on-elected` and `--on-lost`, one after the other, and removes the leader
//! file. The leadership ends at the deadline, or when the sidecar hangs up or dies. With `--strict-hooks`, it also ends
//! when `--on-elected` fails or times out. Then the watchdog:
//!
//! 1. removes the leader file;
//! 2. lets `--on-elected` end, or stops it if the deadline comes near;
//! 3. runs `--on-lost`;
//! 4. kills what `--on-elected` has left running, after the stop time;
//! 5. exits when all of these have ended.
//!
//! `--on-elected` runs in the watchdog's session, so it is the [`Work`]. `--on-lost` gets another session, so that what
//! it leaves running is not killed.

use std::ffi::OsString;
use std::io;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{Command, ExitStatus, Stdio};
use std::time::Duration;

use lock_client::BootTime;
use nix::sys::signal::{SigSet, Signal, kill};
use nix::unistd::{Pid, getpid, getppid, setsid};
use serde::{Deserialize, Serialize};

use super::leader_file;
use crate::exit::say;
use crate::process::signals;
use crate::process::watchdog::{Event, Link};
use crate::process::work::{self, CHECK_INTERVAL, KILL_ALLOWANCE, KILL_TIMEOUT, Work};

pub(crate) const ROLE: &str = "__watchdog-of-sidecar";

const ON_ELECTED: &str = "--on-elected";
pub(super) const ON_LOST: &str = "--on-lost";

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Plan {
    pub(super) on_elected: Option<String>,
    pub(super) on_lost: Option<String>,
    pub(super) leader_file: Option<OsString>,
    pub(super) stop_time: Duration,
    /// How long each hook may run. It is set only with `--strict-hooks`.
    pub(super) strict_timeout: Option<Duration>,
    /// The first deadline, as the time since the boot.
    pub(super) deadline: Duration,
    /// The process id of the sidecar.
    pub(super) sidecar: i32,
}

/// What the watchdog reports, in this order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum Step {
    /// `--on-elected` has succeeded. It is reported only with `--strict-hooks`.
    Promoted,
    /// The leadership is over.
    Over,
    /// `--on-elected` has ended and `--on-lost` has begun. The stop time counts from here.
    Stopping,
    /// Both commands, and the processes of `--on-elected`, have ended.
    Stopped,
    /// Replaces `Stopped` if `--on-lost` has failed.
    StoppedWithFailure,
}

/// Makes a command begin a session of its own.
#[expect(unsafe_code, reason = "the session must be set in the child")]
pub(super) fn set_new_session(command: &mut Command) {
    // SAFETY: the closure only makes a system call.
    unsafe { command.pre_exec(|| Ok(setsid().map(drop)?)) };
}

pub(crate) fn main(link: Link, plan: Plan) -> io::Result<()> {
    if plan.on_elected.is_some() {
        work::become_root()?;
    }
    let mut term = Term {
        link,
        work: Work::new(getpid(), getpid())?,
        hook: None,
        has_hook_succeeded: false,
        sidecar: Pid::from_raw(plan.sidecar),
    };
    let deadline = term.lead(&plan)?;
    term.link.report(&Step::Over);
    if let Some(path) = &plan.leader_file {
        leader_file::end_leadership(path.as_ref());
    }
    term.end_on_elected(deadline, plan.stop_time)?;
    let kill_at = BootTime::now().min(deadline) + plan.stop_time;
    if let Some(script) = &plan.on_lost {
        let mut command = shell(script);
        set_new_session(&mut command);
        term.start_hook(ON_LOST, &mut command);
    } else {
        term.terminate();
    }
    let timeout_at = plan.strict_timeout.map(|timeout| BootTime::now() + timeout);
    term.link.report(&Step::Stopping);
    if !term.wait_until(kill_at, |term| term.work.is_gone())? {
        term.kill()?;
        say("processes of --on-elected were still running after the stop time, and got SIGKILL");
    }
    if let Some(timeout_at) = timeout_at {
        term.end_on_lost(timeout_at)?;
    }
    while term.hook.is_some() || !term.work.is_gone() {
        term.work.signal(Signal::SIGKILL);
        term.wait(BootTime::now() + KILL_TIMEOUT)?;
    }
    if plan.on_lost.is_none() || term.has_hook_succeeded {
        term.link.report(&Step::Stopped);
    } else {
        term.link.report(&Step::StoppedWithFailure);
    }
    Ok(())
}

#[expect(
    unsafe_code,
    reason = "the command must not inherit the watchdog's blocked signals"
)]
fn shell(script: &str) -> Command {
    let mut shell = Command::new("sh");
    shell.args(["-c", script]).stdin(Stdio::null());
    // SAFETY: the closure only makes a system call.
    unsafe { shell.pre_exec(|| Ok(SigSet::all().thread_unblock()?)) };
    shell
}

struct Term {
    link: Link,
    work: Work,
    /// The hook that runs, and the name of its option.
    hook: Option<(Pid, &'static str)>,
    /// Whether the hook that was started last has exited with 0.
    has_hook_succeeded: bool,
    sidecar: Pid,
}

impl Term {
    fn start_hook(&mut self, option: &'static str, command: &mut Command) {
        self.has_hook_succeeded = false;
        // `wait` reaps the child.
        match command.spawn() {
            Ok(child) => self.hook = Some((Pid::from_raw(child.id().cast_signed()), option)),
            Err(error) => say(format_args!("cannot start {option}: {error}")),
        }
    }

    /// Starts `--on-elected`, and waits until the leadership ends. Returns the time by which that hook must have stopped.
    fn lead(&mut self, plan: &Plan) -> io::Result<BootTime> {
        let mut deadline = BootTime::since_boot(plan.deadline);
        let mut promote_by = None;
        if let Some(script) = &plan.on_elected
            && !deadline.is_reached()
        {
            self.start_hook(ON_ELECTED, shell(script).process_group(0));
            promote_by = plan.strict_timeout.map(|timeout| BootTime::now() + timeout);
        }
        loop {
            match promote_by {
                Some(_) if self.has_hook_succeeded => {
                    self.link.report(&Step::Promoted);
                    promote_by = None;
                }
                Some(_) if self.hook.is_none() => return Ok(deadline),
                Some(limit) if limit.is_reached() => {
                    say("--on-elected timed out");
                    return Ok(deadline.min(limit + plan.stop_time));
                }
                _ => {}
            }
            match self.wait(promote_by.map_or(deadline, |limit| limit.min(deadline)))? {
                Event::Deadline(next) => deadline = next,
                Event::Signal { .. } if !deadline.is_reached() => {}
                Event::Signal { .. } | Event::Closed => return Ok(deadline),
            }
        }
    }

    /// Waits for `--on-elected` as long as the deadline allows, and then stops it. Otherwise it could start the app after
    /// `--on-lost` has stopped the app.
    fn end_on_elected(&mut self, deadline: BootTime, stop_time: Duration) -> io::Result<()> {
        let terminate_at = deadline.elapsed_since_boot().saturating_sub(stop_time);
        let has_ended = |term: &Self| term.hook.is_none();
        if self.wait_until(BootTime::since_boot(terminate_at), has_ended)? {
            return Ok(());
        }
        self.terminate();
        if !self.wait_until(deadline + KILL_ALLOWANCE, |term| term.work.is_gone())? {
            self.kill()?;
        }
        say(
            "--on-elected was still running at the end of the leadership, and was signalled to exit",
        );
        Ok(())
    }

    /// Waits for `--on-lost` until `limit`, and then kills its session, so that no step of it can undo a later promotion.
    fn end_on_lost(&mut self, limit: BootTime) -> io::Result<()> {
        self.wait_until(limit, |term| term.hook.is_none())?;
        if let Some((session, ON_LOST)) = self.hook {
            say("--on-lost timed out");
            self.wait_until(BootTime::now() + KILL_TIMEOUT, |_| {
                !work::kill_session(session)
            })?;
        }
        Ok(())
    }

    fn terminate(&self) {
        self.work.signal(Signal::SIGTERM);
        // A stopped process handles the signal only after SIGCONT.
        self.work.signal(Signal::SIGCONT);
    }

    fn kill(&mut self) -> io::Result<()> {
        self.wait_until(BootTime::now() + KILL_TIMEOUT, |term| {
            term.work.signal(Signal::SIGKILL);
            term.work.is_gone() || term.work.is_forbidden()
        })?;
        if !self.work.is_gone() {
            say("cannot stop a process of --on-elected. Does it belong to another user?");
        }
        Ok(())
    }

    /// Waits for a condition, at most until `limit`. Returns whether it is true.
    fn wait_until(&mut self, limit: BootTime, is_true: impl Fn(&Self) -> bool) -> io::Result<bool> {
        while !is_true(self) {
            if limit.is_reached() {
                return Ok(false);
            }
            self.wait(limit.min(BootTime::now() + CHECK_INTERVAL))?;
        }
        Ok(true)
    }

    /// Waits for an event, at most until `limit`, and reaps the children that have ended.
    fn wait(&mut self, limit: BootTime) -> io::Result<Event> {
        let event = self.link.wait(limit)?;
        // `kill $PPID` in a hook is meant for the sidecar.
        if let Event::Signal { number, .. } = event
            && signals::END.contains(&number)
            && getppid() == self.sidecar
        {
            // This fails only if the sidecar has just ended.
            let _ = kill(self.sidecar, Signal::try_from(number)?);
        }
        for (id, status) in work::reap() {
            if !status.stopped()
                && let Some((_, option)) = self.hook.take_if(|(hook, _)| *hook == id)
            {
                let status = ExitStatus::from_raw(status.as_raw());
                self.has_hook_succeeded = status.success();
                if !status.success() {
                    say(format_args!("{option} failed ({status})"));
                }
            }
        }
        Ok(event)
    }
}
