//! The watchdog of one leadership. It runs `--on-elected` and `--on-lost`, one after the other, and removes the leader
//! file. The leadership ends at the deadline, when the sidecar says so or dies, and when `--on-elected` fails. Then the
//! watchdog:
//!
//! 1. removes the leader file, on a thread that may block;
//! 2. lets `--on-elected` end, or stops it if the deadline comes near;
//! 3. runs `--on-lost`, and retries it until it succeeds;
//! 4. kills what `--on-elected` has left running, after the stop time;
//! 5. exits when all of these have ended.
//!
//! Once the sidecar has hung up or died, retries end when the lease could expire. A later one could undo the promotion
//! of the next sidecar on this machine.
//!
//! `--on-elected` is the command of the [`Work`]. `--on-lost` gets another session, so that what it leaves running is
//! not killed.

use std::ffi::OsString;
use std::io;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{Command, ExitStatus};
use std::time::Duration;

use lock_client::BootTime;
use nix::sys::signal::{Signal, kill};
use nix::unistd::{Pid, getpid, getppid, setsid};
use serde::{Deserialize, Serialize};

use super::leader_file::Removal;
use crate::exit::say;
use crate::log;
use crate::process::shell_hook::{shell, spawn, stopping_shell};
use crate::process::signals;
use crate::process::watchdog::{Event, Link};
use crate::process::work::{self, CHECK_INTERVAL, KILL_ALLOWANCE, KILL_TIMEOUT, Work};

pub(crate) const ROLE: &str = "__watchdog-of-sidecar";

const ON_ELECTED: &str = "--on-elected";
const ON_LOST: &str = "--on-lost";
/// The pause before a failed attempt to stop the app is retried.
pub(super) const RETRY_INTERVAL: Duration = Duration::from_secs(1);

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
    /// `--on-elected` has succeeded.
    Promoted,
    /// The leadership is over.
    Over,
    /// `--on-elected` has ended and `--on-lost` has begun. The stop time counts from here.
    Stopping,
    /// The processes of `--on-elected` have ended, but an attempt to stop the app has failed. This comes at most once.
    Failed,
    /// The app has been told to stop, and both hooks and the processes of `--on-elected` have ended.
    Stopped,
    /// Replaces `Stopped` if the last attempt has failed.
    GaveUp,
}

/// Makes a command begin a session of its own.
#[expect(unsafe_code, reason = "the session must be set in the child")]
pub(super) fn set_new_session(command: &mut Command) {
    // SAFETY: the closure only makes a system call.
    unsafe { command.pre_exec(|| Ok(setsid().map(drop)?)) };
}

pub(crate) fn main(link: Link, plan: Plan) -> io::Result<()> {
    log::start()?;
    let removal = plan.leader_file.clone().map(Removal::prepare).transpose()?;
    if plan.on_elected.is_some() {
        work::become_root()?;
    }
    let mut term = Term {
        link,
        work: Work::new(getpid(), getpid())?,
        hook: Hook::NotStarted,
        is_cut_short: false,
        last_failure: None,
        deadline: BootTime::since_boot(plan.deadline),
        is_alone: false,
        sidecar: Pid::from_raw(plan.sidecar),
    };
    let deadline = term.lead(&plan)?;
    term.link.report(&Step::Over);
    if let Some(removal) = &removal {
        // `--on-lost` may tell the app to read the file, so a disk that works goes first.
        removal.attempt(log::STALL_TIME);
    }
    term.end_on_elected(deadline, plan.stop_time)?;
    let kill_at = BootTime::now().min(deadline).min(term.deadline) + plan.stop_time;
    let last_step = term.stop_app(&plan, removal.as_ref(), kill_at)?;
    term.link.report(&last_step);
    if let Some(removal) = &removal {
        removal.finish();
    }
    Ok(())
}

/// The hook that was started last.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Hook {
    NotStarted,
    Running {
        id: Pid,
        option: &'static str,
        since: BootTime,
    },
    Succeeded,
    /// It has failed at this time, or could not start.
    Failed(BootTime),
}

struct Term {
    link: Link,
    work: Work,
    hook: Hook,
    /// Whether this process has told `--on-elected` to exit.
    is_cut_short: bool,
    /// The last message about a failed hook. Retries do not repeat it.
    last_failure: Option<String>,
    /// The last deadline that the sidecar has sent. It moves as long as the sidecar keeps the lock.
    deadline: BootTime,
    /// Whether the sidecar has hung up or died.
    is_alone: bool,
    sidecar: Pid,
}

impl Term {
    fn start_hook(&mut self, option: &'static str, command: &mut Command) {
        let since = BootTime::now();
        match spawn(command) {
            Ok(id) => self.hook = Hook::Running { id, option, since },
            Err(error) => self.fail_hook(format!("cannot start {option}: {error}")),
        }
    }

    fn fail_hook(&mut self, message: String) {
        self.hook = Hook::Failed(BootTime::now());
        if self.last_failure.as_ref() != Some(&message) {
            say(&message);
            self.last_failure = Some(message);
        }
    }

    fn is_hook_running(&self) -> bool {
        matches!(self.hook, Hook::Running { .. })
    }

    /// When the hook that runs times out, if it ever does.
    fn hook_timeout_at(&self, plan: &Plan) -> Option<BootTime> {
        match self.hook {
            Hook::Running { since, .. } => Some(since + plan.strict_timeout?),
            _ => None,
        }
    }

    /// Starts `--on-elected`, and waits until the leadership ends. Returns the time by which that hook must have stopped.
    fn lead(&mut self, plan: &Plan) -> io::Result<BootTime> {
        if let Some(script) = &plan.on_elected
            && !self.deadline.is_reached()
        {
            self.start_hook(ON_ELECTED, shell(script).process_group(0));
        }
        let mut is_promoted = false;
        loop {
            match self.hook {
                Hook::Succeeded if !is_promoted => {
                    is_promoted = true;
                    self.link.report(&Step::Promoted);
                }
                Hook::Failed(_) => return Ok(self.deadline),
                _ => {}
            }
            let timeout_at = self.hook_timeout_at(plan);
            if let Some(limit) = timeout_at.filter(|limit| limit.is_reached()) {
                say("--on-elected timed out");
                return Ok(self.deadline.min(limit + plan.stop_time));
            }
            match self.wait(timeout_at.map_or(self.deadline, |limit| limit.min(self.deadline)))? {
                Event::Deadline(_) | Event::IncludeSession(_) => {}
                Event::Signal { .. } if !self.deadline.is_reached() => {}
                Event::Signal { .. } | Event::Stop | Event::Closed => return Ok(self.deadline),
            }
        }
    }

    /// Waits for `--on-elected` as long as the deadline allows, and then stops it. Otherwise it could start the app after
    /// `--on-lost` has stopped the app.
    fn end_on_elected(&mut self, deadline: BootTime, stop_time: Duration) -> io::Result<()> {
        let terminate_at = deadline.elapsed_since_boot().saturating_sub(stop_time);
        self.wait_until(BootTime::since_boot(terminate_at), |term| {
            !term.is_hook_running() || term.deadline.is_reached()
        })?;
        let is_running = self.is_hook_running();
        // A hook that a signal has killed did not choose to leave its steps behind either.
        if is_running || !self.work.spares_daemons() && !self.work.is_gone() {
            self.is_cut_short = true;
            self.work.terminate();
            let kill_at = deadline.min(self.deadline).min(BootTime::now() + stop_time);
            if !self.wait_until(kill_at + KILL_ALLOWANCE, |term| term.work.is_gone())? {
                // A process that is blocked on a stalled log must not delay `--on-lost`.
                self.kill(Work::is_blocked)?;
            }
        }
        if is_running {
            say(
                "--on-elected was still running at the end of the leadership, and was signalled to exit",
            );
        }
        self.work.include_current_sessions();
        self.work.spare_daemons();
        Ok(())
    }

    /// Runs `--on-lost` until it succeeds, and kills the rest of the work at `kill_at`. Returns the last step. Without
    /// that hook, it is the removal of the leader file that stops the app.
    fn stop_app(
        &mut self,
        plan: &Plan,
        removal: Option<&Removal>,
        kill_at: BootTime,
    ) -> io::Result<Step> {
        self.hook = Hook::NotStarted;
        self.attempt_to_stop(plan, removal);
        if plan.on_lost.is_none() {
            self.work.terminate();
        }
        self.link.report(&Step::Stopping);
        let (mut has_failed, mut has_reported, mut has_killed) = (false, false, false);
        loop {
            let is_gone = self.work.is_gone();
            has_failed |= matches!(self.hook, Hook::Failed(_));
            if has_failed && is_gone && !std::mem::replace(&mut has_reported, true) {
                self.link.report(&Step::Failed);
            }
            let may_retry = !(self.is_alone && (self.deadline + plan.stop_time).is_reached());
            match self.hook {
                Hook::Succeeded if is_gone => return Ok(Step::Stopped),
                Hook::Failed(_) if is_gone && !may_retry => return Ok(Step::GaveUp),
                Hook::Failed(at) if may_retry && (at + RETRY_INTERVAL).is_reached() => {
                    self.attempt_to_stop(plan, removal);
                }
                Hook::Running { id, .. }
                    if self.hook_timeout_at(plan).is_some_and(BootTime::is_reached) =>
                {
                    self.kill_on_lost(id)?;
                }
                _ => {}
            }
            if !is_gone && kill_at.is_reached() {
                self.work.kill();
                if !std::mem::replace(&mut has_killed, true) {
                    say(
                        "processes of --on-elected were still running after the stop time, and got SIGKILL",
                    );
                    self.kill(Work::is_gone)?;
                    if !self.work.is_gone() {
                        say(
                            "cannot stop a process of --on-elected. It belongs to another user, or is stuck in the kernel",
                        );
                    }
                }
            }
            self.wait(BootTime::now() + CHECK_INTERVAL)?;
        }
    }

    fn attempt_to_stop(&mut self, plan: &Plan, removal: Option<&Removal>) {
        if let Some(script) = &plan.on_lost {
            let mut command = stopping_shell(script);
            set_new_session(&mut command);
            self.start_hook(ON_LOST, &mut command);
        } else if removal.is_none_or(|removal| removal.attempt(log::STALL_TIME)) {
            self.hook = Hook::Succeeded;
        } else {
            self.fail_hook("the leader file still names this candidate".to_owned());
        }
    }

    /// Kills all processes of `--on-lost`, so that no step of it can undo a later promotion.
    fn kill_on_lost(&mut self, session: Pid) -> io::Result<()> {
        say("--on-lost timed out");
        let mut sessions = vec![session];
        self.wait_until(BootTime::now() + KILL_TIMEOUT, |term| {
            !work::kill_sessions(&mut sessions) && !term.is_hook_running()
        })?;
        Ok(())
    }

    fn kill(&mut self, is_enough: fn(&Work) -> bool) -> io::Result<()> {
        self.wait_until(BootTime::now() + KILL_TIMEOUT, |term| {
            term.work.kill();
            is_enough(&term.work) || term.work.is_forbidden()
        })?;
        Ok(())
    }

    /// Waits for a condition, at most until `limit`. Returns whether it is true.
    fn wait_until(
        &mut self,
        limit: BootTime,
        mut is_true: impl FnMut(&mut Self) -> bool,
    ) -> io::Result<bool> {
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
        match event {
            Event::Deadline(deadline) => self.deadline = deadline,
            Event::Closed => self.is_alone = true,
            Event::Stop | Event::IncludeSession(_) | Event::Signal { .. } => {}
        }
        // `kill $PPID` in a hook is meant for the sidecar.
        if let Event::Signal { number, .. } = event
            && (signals::END.contains(&number) || number == libc::SIGUSR1)
            && getppid() == self.sidecar
        {
            // This fails only if the sidecar has just ended.
            let _ = kill(self.sidecar, Signal::try_from(number)?);
        }
        for (child, status) in work::reap() {
            if let Hook::Running { id, option, .. } = self.hook
                && id == child
                && !status.stopped()
            {
                let status = ExitStatus::from_raw(status.as_raw());
                if status.code().is_some() && !self.is_cut_short {
                    self.work.spare_daemons();
                }
                if status.success() {
                    self.hook = Hook::Succeeded;
                } else {
                    self.fail_hook(format!("{option} failed ({status})"));
                }
            }
        }
        Ok(event)
    }
}
