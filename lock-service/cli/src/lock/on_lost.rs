//! `--on-lost` of `palisade lock`. It may be stopping work that runs elsewhere, so the lock is given back only after
//! it has succeeded. Until the grace period ends, it is retried if it cannot start.

use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::ExitStatus;

use lock_client::BootTime;
use nix::unistd::Pid;
use rustix::process::WaitStatus;

use crate::exit::say;
use crate::process::shell_hook::{spawn, stopping_shell};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    New,
    /// For example, the work has used up the limit of processes. There is room once it is gone.
    CannotStart,
    Running(Pid),
    Succeeded,
    Failed,
}

pub(super) struct OnLost {
    script: String,
    grace_end: BootTime,
    state: State,
}

impl OnLost {
    pub(super) fn new(script: String, grace_end: BootTime) -> Self {
        Self {
            script,
            grace_end,
            state: State::New,
        }
    }

    /// Starts the hook, unless it has started before. Returns the new process.
    pub(super) fn start(&mut self, environment: &[(&str, String)]) -> Option<Pid> {
        if !matches!(self.state, State::New | State::CannotStart) {
            return None;
        }
        let mut shell = stopping_shell(&self.script);
        let started = spawn(shell.envs(environment.to_vec()).process_group(0));
        if let (Err(error), State::New) = (&started, self.state) {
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
        !matches!(self.state, State::Succeeded | State::Failed) && !self.grace_end.is_reached()
    }

    pub(super) fn has_succeeded(&self) -> bool {
        self.state == State::Succeeded
    }
}
