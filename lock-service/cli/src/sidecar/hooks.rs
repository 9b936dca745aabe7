//! The sidecar's side of the watchdog that runs the hooks of one leadership. If the watchdog is killed, the sidecar does
//! the rest of its job.

use std::io;

use lock_client::{BootTime, FencingToken};
use nix::unistd::getpid;

use super::arguments::SidecarArguments;
use super::leader_file::end_leadership;
use super::watchdog::{ON_LOST, Plan, ROLE, Step, set_new_session};
use crate::exit::say;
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
        token: Option<FencingToken>,
        deadline: BootTime,
    ) -> io::Result<Self> {
        let token = token.map_or_else(String::new, |token| token.to_string());
        let environment = vec![
            ("PALISADE_ELECTION", arguments.election.to_string()),
            ("PALISADE_ID", arguments.id.to_string()),
            ("PALISADE_FENCING_TOKEN", token),
        ];
        let plan = Plan {
            on_elected: arguments.on_elected.clone(),
            on_lost: arguments.on_lost.clone(),
            leader_file: arguments.leader_file.clone().map(Into::into),
            stop_time: arguments.stop_time,
            strict_timeout: arguments.strict_hooks.then_some(arguments.ttl),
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

    /// Runs `--on-lost` outside of a leadership, and returns whether it succeeded.
    pub(super) async fn clean_up(arguments: &SidecarArguments) -> bool {
        // A watchdog whose deadline has passed skips --on-elected.
        match Self::start(arguments, None, BootTime::now()) {
            Ok(hooks) => hooks.finish().await,
            Err(error) => {
                say(format_args!("cannot start {ON_LOST}: {error}"));
                false
            }
        }
    }

    pub(super) fn set_deadline(&self, deadline: BootTime) {
        if let Some(watchdog) = &self.watchdog {
            watchdog.set_deadline(deadline);
        }
    }

    /// Waits for the watchdog's next report. Returns `None` if the watchdog has been killed. Cancellation safe.
    pub(super) async fn next_step(&mut self) -> Option<Step> {
        let Some(watchdog) = &mut self.watchdog else {
            return std::future::pending().await;
        };
        self.reached = Some(watchdog.next_report().await?);
        self.reached
    }

    /// Ends the leadership, and waits until `--on-elected` has ended.
    pub(super) async fn begin_to_stop(&mut self) {
        if let Some(watchdog) = &self.watchdog {
            watchdog.hang_up();
        }
        self.wait_for(Step::Stopping).await;
    }

    /// Waits until `--on-lost` has ended, and everything that `--on-elected` has started. Returns false if `--on-lost` failed.
    pub(super) async fn finish(mut self) -> bool {
        self.wait_for(Step::Stopped).await;
        let Some(watchdog) = &mut self.watchdog else {
            return true;
        };
        while watchdog.next_report().await.is_some() {}
        if self.reached >= Some(Step::Stopped) {
            return self.reached == Some(Step::Stopped);
        }
        if let Some(path) = &self.plan.leader_file {
            end_leadership(path.as_ref());
        }
        let give_up_at = BootTime::now() + KILL_TIMEOUT;
        while work::kill_session(watchdog.pid) && !give_up_at.is_reached() {
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
        let Some(command) = &self.plan.on_lost else {
            return true;
        };
        run_hook(
            ON_LOST,
            command,
            &self.environment,
            self.plan.strict_timeout,
        )
        .await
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
