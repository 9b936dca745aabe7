//! The sidecar's side of the watchdog that runs the hooks of one leadership. If the watchdog is killed, the sidecar does
//! the rest of its job.

use std::io;

use lock_client::BootTime;
use nix::unistd::getpid;

use super::arguments::SidecarArguments;
use super::leader_file::end_leadership;
use super::watchdog::{ON_LOST, Plan, ROLE, Step, set_new_session};
use crate::process::shell_hook::run_hook;
use crate::process::watchdog::{self, Watchdog};
use crate::process::work::{self, CHECK_INTERVAL, KILL_TIMEOUT};

pub(super) struct Hooks {
    /// `None` if there is nothing for a watchdog to do.
    watchdog: Option<Watchdog<Step>>,
    reached: Option<Step>,
    plan: Plan,
    environment: Vec<(&'static str, String)>,
}

impl Hooks {
    /// Starts the watchdog, which starts `--on-elected`.
    pub(super) fn start(
        arguments: &SidecarArguments,
        environment: Vec<(&'static str, String)>,
        deadline: BootTime,
    ) -> io::Result<Self> {
        let plan = Plan {
            on_elected: arguments.on_elected.clone(),
            on_lost: arguments.on_lost.clone(),
            leader_file: arguments.leader_file.clone().map(Into::into),
            stop_time: arguments.stop_time,
            deadline: deadline.elapsed_since_boot(),
            sidecar: getpid().as_raw(),
        };
        let has_job =
            plan.on_elected.is_some() || plan.on_lost.is_some() || plan.leader_file.is_some();
        let mut command = watchdog::command(ROLE);
        command.envs(environment.clone());
        set_new_session(&mut command);
        let watchdog = has_job.then(|| Watchdog::start(command, &plan));
        Ok(Self {
            watchdog: watchdog.transpose()?,
            reached: None,
            plan,
            environment,
        })
    }

    pub(super) fn set_deadline(&self, deadline: BootTime) {
        if let Some(watchdog) = &self.watchdog {
            watchdog.set_deadline(deadline);
        }
    }

    /// Waits until the watchdog has been killed, or has ended the leadership because a renewal came too late.
    /// Cancellation safe.
    pub(super) async fn wait_until_over(&mut self) {
        if self.watchdog.is_none() {
            return std::future::pending().await;
        }
        self.wait_for(Step::Over).await;
    }

    /// Ends the leadership, and waits until `--on-elected` has ended.
    pub(super) async fn begin_to_stop(&mut self) {
        if let Some(watchdog) = &self.watchdog {
            watchdog.hang_up();
        }
        self.wait_for(Step::Stopping).await;
    }

    /// Waits until `--on-lost` has ended, and everything that `--on-elected` has started.
    pub(super) async fn finish(mut self) {
        self.wait_for(Step::Stopped).await;
        let Some(watchdog) = &mut self.watchdog else {
            return;
        };
        while watchdog.next_report().await.is_some() {}
        if self.reached == Some(Step::Stopped) {
            return;
        }
        if let Some(path) = &self.plan.leader_file {
            end_leadership(path.as_ref());
        }
        let give_up_at = BootTime::now() + KILL_TIMEOUT;
        while work::kill_session(watchdog.pid) && !give_up_at.is_reached() {
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
        if let Some(command) = &self.plan.on_lost {
            run_hook(ON_LOST, command, &self.environment).await;
        }
    }

    /// Waits until the watchdog has reported this step, or has ended. Cancellation safe.
    async fn wait_for(&mut self, step: Step) {
        while self.reached < Some(step)
            && let Some(watchdog) = &mut self.watchdog
            && let Some(reported) = watchdog.next_report().await
        {
            self.reached = Some(reported);
        }
    }
}
