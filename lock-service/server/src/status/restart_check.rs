//! Checks periodically whether the node could restart with the files on its disk. A running node keeps what it has
//! loaded, so a broken file would otherwise show only at the next restart, possibly on all nodes at once.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use super::file_checks::{HTTP_CERTIFICATE, check_named_files, dry_run};
use crate::connections::certificate::Certificate;
use crate::settings::config::ServeArgs;

const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// The result of the last check.
#[derive(Clone, Default)]
pub struct RestartCheck(Arc<Mutex<Option<&'static str>>>);

impl RestartCheck {
    /// The check of `palisaded check` that fails. The error itself is only logged, because it can quote a setting.
    pub fn obstacle(&self) -> Option<&'static str> {
        *self.0.lock()
    }

    /// Runs for the life of the node. `in_use` is the HTTPS certificate that it serves.
    pub async fn run(self, args: ServeArgs, in_use: Option<Arc<Certificate>>) {
        loop {
            sleep(CHECK_INTERVAL).await;
            let (args, in_use) = (args.clone(), in_use.clone());
            match spawn_blocking(move || dry_run(|| find_obstacle(args, in_use.as_deref()))).await {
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
    args: ServeArgs,
    in_use: Option<&Certificate>,
) -> Option<(&'static str, anyhow::Error)> {
    if args.config.as_deref().is_some_and(is_stream) {
        return None;
    }
    let config = match args.resolve() {
        Ok(config) => config,
        // During an upgrade, the file can have settings that only the new binary knows.
        Err(_) if std::env::current_exe().is_ok_and(|it| !it.exists()) => return None,
        Err(error) => return Some(("settings", error)),
    };
    if config.named_files().iter().any(|it| is_stream(it)) {
        return None;
    }
    let mut findings = check_named_files(&config).into_iter();
    findings
        .find_map(|(check, finding)| Some((check, finding.err()?)))
        .or_else(|| {
            // The node would start with a certificate that clients reject, but it would lose the one that they accept.
            let in_use = in_use.filter(|it| it.defect().is_none())?;
            let (chain, key) = config.http_certificate.as_ref()?;
            let defect = Certificate::open(chain, key, &in_use.address)
                .ok()?
                .defect()?;
            Some((
                HTTP_CERTIFICATE,
                anyhow::anyhow!("--http-cert {} {defect}", chain.display()),
            ))
        })
}

/// Whether this is a pipe or a device, which cannot be read a second time.
fn is_stream(path: &Path) -> bool {
    path.metadata()
        .is_ok_and(|it| !it.is_file() && !it.is_dir())
}
