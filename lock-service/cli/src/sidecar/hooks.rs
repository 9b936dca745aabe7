//! The sidecar's side of the watchdog that runs the hooks of one leadership. If the watchdog is killed, the sidecar kills
//! what it has left running, and starts another one for the rest of its job.

use std::io;
use std::time::Duration;

use lock_client::{BootTime, FencingToken};
use nix::unistd::{Pid, getpid};

use super::arguments::SidecarArguments;
use super::metrics::{self, Hook};
use super::watchdog::{Plan, RETRY_INTERVAL, ROLE, Step, set_new_session};
use crate::exit::say;
use crate::process::watchdog::{self, Watchdog};
use crate::process::work::{self, CHECK_INTERVAL, KILL_TIMEOUT};

pub(super) struct Hooks {
    /// `None` if there is nothing for a watchdog to do, or if it has been killed.
    watchdog: Option<Watchdog<Step>>,
    /// The sessions of a killed watchdog and of its work, and until when to wait for their end.
    orphans: Option<(Vec<Pid>, BootTime)>,
    next_start: BootTime,
    has_given_up: bool,
    is_failure_counted: bool,
    reached: Option<Step>,
    plan: Plan,
    environment: Vec<(&'static str, String)>,
}

impl Hooks {
    fn new(arguments: &SidecarArguments, token: Option<FencingToken>, deadline: Duration) -> Self {
        let token = token.map_or_else(String::new, |token| token.to_string());
        Self {
            watchdog: None,
            orphans: None,
            next_start: BootTime::now(),
            has_given_up: false,
            is_failure_counted: false,
            reached: None,
            plan: Plan {
                on_elected: arguments.on_elected.clone(),
                on_lost: arguments.on_lost.clone(),
                leader_file: arguments.leader_file.clone().map(Into::into),
                stop_time: arguments.stop_time,
                strict_timeout: arguments.strict_hooks.then_some(arguments.ttl),
                deadline,
                sidecar: getpid().as_raw(),
            },
            environment: vec![
                ("PALISADE_ELECTION", arguments.election.to_string()),
                ("PALISADE_ID", arguments.id.to_string()),
                ("PALISADE_FENCING_TOKEN", token),
            ],
        }
    }

    /// Starts the watchdog, which starts `--on-elected`.
    pub(super) fn start(
        arguments: &SidecarArguments,
        token: FencingToken,
        deadline: BootTime,
    ) -> io::Result<Self> {
        let mut hooks = Self::new(arguments, Some(token), deadline.elapsed_since_boot());
        if hooks.has_job() {
            hooks.start_watchdog()?;
        }
        hooks.plan.on_elected = None;
        Ok(hooks)
    }

    /// Runs `--on-lost` once, outside of a leadership, and returns whether it succeeded.
    pub(super) async fn clean_up(
        arguments: &SidecarArguments,
        token: Option<FencingToken>,
    ) -> bool {
        let mut hooks = Self::new(arguments, token, Duration::ZERO);
        hooks.plan.on_elected = None;
        hooks.give_up();
        hooks.finish().await
    }

    fn has_job(&self) -> bool {
        let plan = &self.plan;
        plan.on_elected.is_some() || plan.on_lost.is_some() || plan.leader_file.is_some()
    }

    fn start_watchdog(&mut self) -> io::Result<()> {
        let mut command = watchdog::command(ROLE);
        command.envs(self.environment.clone());
        set_new_session(&mut command);
        self.watchdog = Some(Watchdog::start(command, &self.plan)?);
        Ok(())
    }

    pub(super) fn set_deadline(&mut self, deadline: BootTime) {
        self.plan.deadline = deadline.elapsed_since_boot();
        if let Some(watchdog) = &self.watchdog {
            watchdog.set_deadline(deadline);
        }
    }

    /// Waits for the watchdog's next report. Returns `None` if the watchdog has been killed. Cancellation safe.
    pub(super) async fn next_step(&mut self) -> Option<Step> {
        let Some(watchdog) = &mut self.watchdog else {
            return std::future::pending().await;
        };
        let step = watchdog.next_report().await;
        self.reached = step.or(self.reached);
        if step.is_none() {
            self.orphans = Some((vec![watchdog.pid], BootTime::now() + KILL_TIMEOUT));
        }
        if let Some(watchdog) = self
            .watchdog
            .take_if(|_| step.is_none_or(|it| it >= Step::Stopped))
        {
            watchdog.reap_in_background();
        }
        step
    }

    /// Ends the leadership.
    pub(super) fn stop(&self) {
        if let Some(watchdog) = &self.watchdog {
            watchdog.announce_stop();
        }
    }

    /// Lets no further attempt to stop the app follow the current one, or the first.
    pub(super) fn give_up(&mut self) {
        self.has_given_up = true;
        self.set_deadline(BootTime::since_boot(Duration::ZERO));
        if let Some(watchdog) = &self.watchdog {
            watchdog.hang_up();
        }
    }

    /// Waits for the next step after [`Hooks::stop`]. A new watchdog repeats steps. Cancellation safe.
    pub(super) async fn next_step_of_stop(&mut self) -> Step {
        loop {
            if let Some(last) = self.reached.filter(|step| *step >= Step::Stopped) {
                return last;
            }
            let step = if self.watchdog.is_some() {
                self.next_step().await
            } else {
                self.replace_watchdog().await
            };
            if let Some(step) = step {
                if matches!(step, Step::Failed | Step::GaveUp) {
                    self.count_failure();
                }
                self.reached = Some(step);
                return step;
            }
        }
    }

    /// Counts that `--on-lost` has failed or hangs. It counts once, because the watchdog does not report its retries.
    pub(super) fn count_failure(&mut self) {
        if self.plan.on_lost.is_some() && !std::mem::replace(&mut self.is_failure_counted, true) {
            metrics::count_hook_failure(Hook::Lost);
        }
    }

    /// Returns a step if there is no new watchdog to report it. Cancellation safe.
    async fn replace_watchdog(&mut self) -> Option<Step> {
        if let Some((sessions, limit)) = &mut self.orphans {
            while work::kill_sessions(sessions) && !limit.is_reached() {
                tokio::time::sleep(CHECK_INTERVAL).await;
            }
            self.orphans = None;
        }
        if !self.has_job() {
            return Some(Step::Stopped);
        }
        if self.has_given_up && !self.next_start.is_reached() {
            return Some(Step::GaveUp);
        }
        tokio::time::sleep(self.next_start.remaining()).await;
        self.next_start = BootTime::now() + RETRY_INTERVAL;
        if let Err(error) = self.start_watchdog() {
            say(format_args!(
                "cannot start a watchdog to stop the app: {error}"
            ));
            return Some(Step::Failed);
        }
        self.stop();
        if self.has_given_up {
            self.give_up();
        }
        None
    }

    /// Waits for the last step, and returns whether the app has been stopped. Cancellation safe.
    pub(super) async fn finish(&mut self) -> bool {
        while self.next_step_of_stop().await < Step::Stopped {}
        self.reached == Some(Step::Stopped)
    }
}
