//! Runs `--on-lost` once after each leadership, and removes the leader file. A watchdog does both,
//! even if the sidecar is killed or hangs.

use std::io;
use std::path::Path;

use futures::FutureExt;
use futures::future::{BoxFuture, Shared};
use lock_client::BootTime;
use nix::sys::wait::{WaitStatus, waitpid};

use crate::leader_file::end_leadership;
use crate::shell_hook::run_hook;
use crate::watchdog::{NO_GROUP, Watchdog};

pub(super) struct OnLost<'a> {
    command: &'a str,
    leader_file: Option<&'a Path>,
    environment: &'a [(&'static str, String)],
    watchdog: Watchdog,
    /// Resolves when the watchdog has ended. The value is true if the watchdog has run the command.
    end: Shared<BoxFuture<'static, bool>>,
}

impl<'a> OnLost<'a> {
    /// Starts the watchdog, which removes the file and runs the command at the deadline. The command may be empty.
    pub(super) fn start(
        command: &'a str,
        leader_file: Option<&'a Path>,
        environment: &'a [(&'static str, String)],
        deadline: BootTime,
    ) -> io::Result<Self> {
        let watchdog = Watchdog::start_hook(command, leader_file, environment, deadline)?;
        let pid = watchdog.pid;
        let end = tokio::task::spawn_blocking(move || waitpid(pid, None));
        let end = end.map(|end| matches!(end, Ok(Ok(WaitStatus::Exited(_, 0)))));
        Ok(Self {
            command,
            leader_file,
            environment,
            watchdog,
            end: end.boxed().shared(),
        })
    }

    pub(super) fn set_deadline(&self, deadline: BootTime) {
        // If this fails, the watchdog has ended, or ends at the old deadline.
        let _ = self.watchdog.watch(NO_GROUP, deadline);
    }

    /// Waits until the watchdog has ended: it was killed, or a renewal came so late that the command has run.
    pub(super) async fn wait_until_ended(&self) {
        self.end.clone().await;
    }

    /// Runs the command now, unless it has already run, and waits for its end.
    pub(super) async fn run(self) {
        // This closes the pipe, so the watchdog runs the command.
        drop(self.watchdog);
        if self.end.await {
            return;
        }
        if let Some(path) = self.leader_file {
            end_leadership(path);
        }
        if !self.command.is_empty() {
            run_hook("--on-lost", self.command, self.environment).await;
        }
    }
}
