//! Keeps a running node up to date with its files: the HTTPS certificate, the access tokens and the log level.
//! `raft-core` reloads the peer certificates itself.

use std::sync::Arc;
use std::time::Duration;

use tokio::signal::unix::Signal;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use super::server::Protection;
use crate::files::{Trigger, is_stream};
use crate::settings::config::{ServeArgs, ServeConfig};
use crate::telemetry::log_queue::ALWAYS;
use crate::telemetry::logging::LogLevel;

const POLL_INTERVAL: Duration = Duration::from_secs(2);

pub struct Reloader {
    pub args: ServeArgs,
    /// The settings with which the node has started.
    pub config: ServeConfig,
    pub protection: Protection,
    pub log_level: LogLevel,
}

impl Reloader {
    /// Runs for the life of the node.
    pub async fn run(self, mut hangups: Signal) {
        let reloader = Arc::new(self);
        loop {
            let trigger = tokio::select! {
                Some(()) = hangups.recv() => Trigger::Hangup,
                () = sleep(POLL_INTERVAL) => Trigger::Poll,
            };
            let reloader = reloader.clone();
            if let Err(error) = spawn_blocking(move || reloader.reload(trigger)).await {
                tracing::error!(%error, "cannot reload the node's files");
            }
        }
    }

    fn reload(&self, trigger: Trigger) {
        if trigger == Trigger::Hangup {
            self.reload_settings();
        }
        self.protection.auth.reload(trigger);
        let certificate = self.protection.certificate.as_deref();
        if let Some(certificate) = certificate {
            certificate.reload(trigger);
        }
        let restart_check = &self.protection.restart_check;
        restart_check.update(&self.args, &self.config, certificate);
    }

    fn reload_settings(&self) {
        if self.args.config.as_deref().is_none_or(is_stream) {
            return;
        }
        let new = match self.args.clone().resolve() {
            Ok(new) => new,
            Err(error) => {
                tracing::error!(target: ALWAYS, "cannot reload the settings: {error:#}");
                return;
            }
        };
        self.log_level.change(new.log_level());
        let changed = self.config.changes_that_need_restart(&new);
        if !changed.is_empty() {
            let changed = changed.join(", ");
            tracing::warn!(target: ALWAYS, "these changed settings need a restart: {changed}");
        }
    }
}
