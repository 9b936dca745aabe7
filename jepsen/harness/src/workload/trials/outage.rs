//! Stops the server once for a batch of trials, when each has reached the moment of its fault.

use std::time::Duration;

use anyhow::Result;
use tokio::time::{Instant, sleep};

use super::Search;
use super::fault::{FAULT_BEGINS, SERVER_FAULT};
use super::space::{FaultKind, Trial};
use super::stage::{MOMENT, Progress, Stage, within};

const RESTART_LIMIT: Duration = Duration::from_secs(30);

impl Search<'_> {
    /// How long a trial waits before it starts, so that the moments of its batch coincide.
    pub(super) fn delay_in_batch(&self, trial: Trial, batch: &[Stage<'_>]) -> Duration {
        let awaits_expiry = batch.iter().any(|it| it.trial.is_after_expiry());
        self.ttl * u32::from(awaits_expiry && !trial.is_after_expiry())
    }

    /// Does nothing if the batch has no fault of the server.
    pub(super) async fn play_outage(&self, batch: &[Stage<'_>]) {
        let trial = batch[0].trial;
        let Some(fault) = trial.fault.filter(|it| it.kind.hits_server()) else {
            return;
        };
        let delays = batch.iter().map(|it| self.delay_in_batch(it.trial, batch));
        let is_ready =
            |it: &Stage<'_>| it.is_at_moment.get() || it.progress.get() != Progress::Pending;
        let limit = delays.max().unwrap_or_default() + self.ttl + 2 * MOMENT;
        within(limit, || batch.iter().all(is_ready)).await;
        let is_kill = fault.kind == FaultKind::KillServer;
        for stage in batch {
            stage.progress.set(Progress::Active);
            let what = if is_kill { "crash" } else { "restart" };
            self.record(stage, FAULT_BEGINS, &format!("{SERVER_FAULT} {what}"), None);
        }
        let stopped = self.stop_server(is_kill).await;
        if trial.is_long() {
            sleep(self.ttl + 2 * MOMENT).await;
        }
        let limit = RESTART_LIMIT.min(self.deadline - Instant::now());
        let outcome = stopped.and(self.cluster.lock().await.recover(limit).await);
        for stage in batch {
            self.end_fault(stage, &outcome);
        }
    }

    async fn stop_server(&self, is_kill: bool) -> Result<()> {
        let mut cluster = self.cluster.lock().await;
        for node in cluster.running_members() {
            if is_kill {
                cluster.kill(node)?;
            } else {
                cluster.terminate(node).await?;
            }
        }
        Ok(())
    }
}
