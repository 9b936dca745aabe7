//! Checks whether the node could restart with the files on its disk. A running node keeps what it has
//! loaded, so a broken file would otherwise show only at the next restart, possibly on all nodes at once.

use std::path::Path;
use std::sync::Arc;

use anyhow::anyhow;
use parking_lot::Mutex;

use super::file_checks::{HTTP_CERTIFICATE, check_named_files, dry_run};
use crate::connections::certificate::Certificate;
use crate::files::{is_stream, toml_file};
use crate::settings::config::{ServeArgs, ServeConfig};

/// The result of the last check.
#[derive(Clone, Default)]
pub struct RestartCheck(Arc<Mutex<Option<&'static str>>>);

impl RestartCheck {
    /// The check of `palisaded check` that fails. The error itself is only logged, because it can quote a setting.
    pub fn obstacle(&self) -> Option<&'static str> {
        *self.0.lock()
    }

    /// Checks the files. `running` and `in_use` are the node's current settings and HTTPS certificate. Blocking.
    pub fn update(&self, args: &ServeArgs, running: &ServeConfig, in_use: Option<&Certificate>) {
        let found = dry_run(|| find_obstacle(args, running, in_use));
        if let Some((check, error)) = &found
            && self.obstacle() != Some(check)
        {
            tracing::warn!("this node cannot restart with the files on its disk: {error:#}");
        }
        *self.0.lock() = found.map(|(check, _)| check);
    }
}

/// Returns the first check that fails, and its error. Blocking.
fn find_obstacle(
    args: &ServeArgs,
    running: &ServeConfig,
    in_use: Option<&Certificate>,
) -> Option<(&'static str, anyhow::Error)> {
    if args.config.as_deref().is_some_and(is_stream) {
        return None;
    }
    let mut config = match args.clone().resolve() {
        Ok(config) => config,
        Err(_) if args.config.as_deref().is_some_and(may_be_for_new_binary) => running.clone(),
        Err(error) => return Some(("settings", error)),
    };
    if config.named_files().iter().any(|it| is_stream(it)) {
        return None;
    }
    if let Some(in_use) = in_use
        && let Some((chain, key)) = config.http_certificate.take()
        && let Some(why) =
            in_use.restart_obstacle(&chain, &key, &config.node.member.service_address)
    {
        return Some((HTTP_CERTIFICATE, anyhow!(why)));
    }
    // This loads the peer certificate again, because it prevents a start once it has expired.
    let mut findings = check_named_files(&config).into_iter();
    findings.find_map(|(check, finding)| Some((check, finding.err()?)))
}

/// Once an upgrade has replaced this binary, a well-formed file can have settings that only the new one knows.
fn may_be_for_new_binary(config: &Path) -> bool {
    std::env::current_exe().is_ok_and(|it| !it.exists())
        && toml_file::read::<toml::Table>(config).is_ok()
}
