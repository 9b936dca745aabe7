//! `--value-file`: keeps the lock's value equal to a file, which the command may change.

use std::convert::Infallible;
use std::io::ErrorKind;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, ensure};
use lock_client::{Error, LockGuard, LockValue};
use user_input::{decode_text, read_file};

use crate::exit::say;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const FIRST_READ_TIMEOUT: Duration = Duration::from_secs(30);

/// Like [`read`], with a deadline.
pub(super) async fn read_first(path: &Path) -> anyhow::Result<Option<LockValue>> {
    let first = tokio::time::timeout(FIRST_READ_TIMEOUT, read(path)).await;
    first.with_context(|| format!("cannot read --value-file {} in time", path.display()))?
}

/// Returns the file's text without its last line ends. A missing or empty file means no value.
async fn read(path: &Path) -> anyhow::Result<Option<LockValue>> {
    let file = path.to_owned();
    // A file system that hangs must not keep this process from stopping the command.
    let reading = tokio::task::spawn_blocking(move || {
        match std::fs::metadata(&file) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            found => ensure!(found?.is_file(), "it is not a regular file"),
        }
        let content = read_file(&file)?;
        let text = decode_text(&content)?;
        let text = Some(text.trim_end_matches(['\r', '\n'])).filter(|text| !text.is_empty());
        Ok(text.map(LockValue::new).transpose()?)
    });
    let context = || format!("cannot use --value-file {}", path.display());
    reading.await?.with_context(context)
}

/// Sends each change of the file. `value` is the one that the lock was acquired with. A failure is reported once.
pub(super) async fn follow(path: &Path, held: &LockGuard, value: Option<LockValue>) -> Infallible {
    // This is `None` if the cluster's value is unknown.
    let mut confirmed = Some(value);
    let mut has_failed = false;
    loop {
        // The file may have changed during the wait for the lock, so the first check is at once.
        let result = match read(path).await {
            Ok(value) if confirmed.as_ref() == Some(&value) => Ok(()),
            Ok(value) => {
                let sent = held.set_value(value.clone()).await;
                confirmed = sent.is_ok().then_some(value);
                match sent {
                    // The supervisor reports the loss.
                    Err(Error::Lost(_)) => std::future::pending().await,
                    sent => sent.context("cannot change the lock's value"),
                }
            }
            Err(error) => Err(error),
        };
        if let (Err(error), false) = (&result, has_failed) {
            say(format_args!("{error:#}. Retrying every second"));
        }
        has_failed = result.is_err();
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}
