//! `--on-lost` of `palisade lock`. It may be stopping work that runs elsewhere, so the lock is given back only after
//! it has succeeded. Until the grace period ends, it is retried if it cannot start.

use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::ExitStatus;
use std::time::Duration;

use lock_client::BootTime;
use nix::unistd::Pid;
use rustix::process::WaitStatus;

use crate::exit::say;
use crate::process::shell_hook::{spawn, stopping_shell};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    /// The command is not being stopped.
    Idle,
    Due,
    /// For example, the work has used up the limit of processes. There is room once it is gone.
    CannotStart,
    Running(Pid),
    Succeeded,
    Failed,
    /// The watchdog has started the hook while this process was paused. The result is unknown.
    TakenOver,
}

pub(super) struct OnLost {
    script: String,
    grace_end: BootTime,
    state: State,
}

impl OnLost {
    pub(super) fn new(script: String) -> Self {
        Self {
            script,
            grace_end: BootTime::now(),
            state: State::Idle,
        }
    }

    pub(super) fn make_due(&mut self, grace: Duration) {
        if self.state == State::Idle {
            (self.state, self.grace_end) = (State::Due, BootTime::now() + grace);
        }
    }

    pub(super) fn leave_to_watchdog(&mut self) {
        self.state = State::TakenOver;
    }

    /// Starts the hook if it is due. Returns the new process.
    pub(super) fn start(&mut self, environment: &[(&str, String)]) -> Option<Pid> {
        if !matches!(self.state, State::Due | State::CannotStart) {
            return None;
        }
        let mut shell = stopping_shell(&self.script);
        let started = spawn(shell.envs(environment.to_vec()).process_group(0));
        if let (Err(error), State::Due) = (&started, self.state) {
            say(format_args!("cannot start --on-lost: {error}. Retrying"));
        }
        let id = started.ok();
        self.state = id.map_or(State::CannotStart, State::Running);
        id
    }

    /// Notes that a child of this process has ended.
    pub(super) fn handle_end(&mut self, child: Pid, status: WaitStatus) {
        if self.state != State::Running(child) {
            return;
        }
        let status = ExitStatus::from_raw(status.as_raw());
        self.state = if status.success() {
            State::Succeeded
        } else {
            say(format_args!("--on-lost failed ({status})"));
            State::Failed
        };
    }

    pub(super) fn is_awaited(&self) -> bool {
        matches!(
            self.state,
            State::Due | State::CannotStart | State::Running(_)
        ) && !self.grace_end.is_reached()
    }

    pub(super) fn has_succeeded(&self) -> bool {
        self.state == State::Succeeded
    }

    /// Whether the hook was due, and is not known to have succeeded.
    pub(super) fn is_unfinished(&self) -> bool {
        !matches!(self.state, State::Idle | State::Succeeded)
    }
}
