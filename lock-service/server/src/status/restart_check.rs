//! Checks periodically whether the node could restart with the files on its disk. A running node keeps what it has
//! loaded, so a broken file would otherwise show only at the next restart, possibly on all nodes at once.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::bail;
use parking_lot::Mutex;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use super::file_checks::{HTTP_CERTIFICATE, check_named_files, dry_run};
use crate::connections::certificate::Certificate;
use crate::files::toml_file;
use crate::settings::config::{ServeArgs, ServeConfig};

const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// The result of the last check.
#[derive(Clone, Default)]
pub struct RestartCheck(Arc<Mutex<Option<&'static str>>>);

impl RestartCheck {
    /// The check of `palisaded check` that fails. The error itself is only logged, because it can quote a setting.
    pub fn obstacle(&self) -> Option<&'static str> {
        *self.0.lock()
    }

    /// Runs for the life of the node. `running` and `in_use` are its current settings and HTTPS certificate.
    pub async fn run(
        self,
        args: ServeArgs,
        running: ServeConfig,
        in_use: Option<Arc<Certificate>>,
    ) {
        loop {
            sleep(CHECK_INTERVAL).await;
            let (args, running, in_use) = (args.clone(), running.clone(), in_use.clone());
            let check = move || find_obstacle(&args, running, in_use.as_deref());
            match spawn_blocking(|| dry_run(check)).await {
                Ok(found) => self.record(found),
                Err(error) => tracing::error!(%error, "cannot check the node's files"),
            }
        }
    }

    fn record(&self, found: Option<(&'static str, anyhow::Error)>) {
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
    running: ServeConfig,
    in_use: Option<&Certificate>,
) -> Option<(&'static str, anyhow::Error)> {
    if args.config.as_deref().is_some_and(is_stream) {
        return None;
    }
    let config = match args.clone().resolve() {
        Ok(config) => config,
        Err(_) if args.config.as_deref().is_some_and(may_be_for_new_binary) => running,
        Err(error) => return Some(("settings", error)),
    };
    if config.named_files().iter().any(|it| is_stream(it)) {
        return None;
    }
    let mut findings = check_named_files(&config).into_iter();
    findings
        .find_map(|(check, finding)| Some((check, finding.err()?)))
        .or_else(|| {
            Some((
                HTTP_CERTIFICATE,
                compare_certificate(&config, in_use?).err()?,
            ))
        })
}

/// Fails if a restart would replace a certificate that clients accept by one that they reject.
fn compare_certificate(config: &ServeConfig, in_use: &Certificate) -> anyhow::Result<()> {
    let (Some((chain, key)), None) = (&config.http_certificate, in_use.defect()) else {
        return Ok(());
    };
    let on_disk = Certificate::open(chain, key, &config.node.member.service_address)?;
    if let Some(defect) = on_disk.defect() {
        bail!("--http-cert {} {defect}", chain.display());
    }
    if let (Some(why), None) = (on_disk.wrong_host(), in_use.wrong_host()) {
        bail!(why);
    }
    Ok(())
}

/// Once an upgrade has replaced this binary, a well-formed file can have settings that only the new one knows.
fn may_be_for_new_binary(config: &Path) -> bool {
    std::env::current_exe().is_ok_and(|it| !it.exists())
        && toml_file::read::<toml::Table>(config).is_ok()
}

/// Whether this is a pipe or a device, which cannot be read a second time.
fn is_stream(path: &Path) -> bool {
    path.metadata()
        .is_ok_and(|it| !it.is_file() && !it.is_dir())
}
