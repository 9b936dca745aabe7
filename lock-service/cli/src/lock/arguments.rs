//! The options of `palisade lock`.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, ensure};
use clap::Args;
use lock_client::{LockValue, Metadata};

use crate::duration;
use crate::hold::arguments::RequestArguments;
use crate::jobs::arguments::OnceArguments;

/// Run a command while holding a lock
///
/// The command gets PALISADE_LOCK, PALISADE_FENCING_TOKEN, PALISADE_LOCKS (JSON: all locks with their fencing tokens)
/// and PALISADE_ENDPOINTS. If the lock is lost, the command and its descendants get SIGTERM and, after the grace
/// period, SIGKILL, before the cluster can grant the lock to anybody else. When the command exits, palisade stops its
/// remaining descendants, except daemons, before it releases the lock.
///
/// With --schedule or --once, exit status 0 of the command is recorded as the run's success. If a holder crashes before
/// that, even just before, the next one runs the command again. The command also gets PALISADE_RUN, PALISADE_ATTEMPT,
/// and PALISADE_PREVIOUS_ATTEMPT (unfinished, failed, or empty).
#[derive(Debug, Args)]
#[command(
    after_help = "Example: palisade lock reports/nightly --schedule '0 3 * * *' -- ./make-report"
)]
#[command(after_long_help = "\
Example: palisade lock reports/nightly --ttl 30s -- ./make-report

Exit status: that of the command (128+N if signal N killed it), or
  0    also if the command is skipped, because its run has already succeeded
  2    invalid usage, or a rejected access token
  69   cluster unreachable or rejecting new locks, or a run's success perhaps not recorded
  70   lock lost, --maximum-hold exceeded, or unfinished descendants stopped after --linger
  75   lock not acquired in time (or --conflict-exit-code)
  76   the run of --schedule or --once has failed, and is not retried
  126  command cannot be run    127  command not found

If you stop the command with Ctrl-Z, palisade stops too and no longer renews the lock. Before the lock \
expires, the command is killed. Descendants that have left the session (setsid) are spared only if the \
command exits by itself.

Palisade cannot stop work that a server does for the command, as with ssh, docker run, systemd-run, or \
sudo on a terminal. Such work can run concurrently with the next holder. Use ssh -tt or systemd-run --scope, or stop it \
with --on-lost, and let the work check its fencing token.")]
pub(crate) struct LockArguments {
    #[command(flatten)]
    pub(crate) request: RequestArguments,

    #[command(flatten)]
    pub(crate) once: OnceArguments,

    /// Stop the command after this time
    ///
    /// It is stopped as if the lock was lost, and the lock is released. Then a job that hangs does not block the next one.
    #[arg(long, value_name = "DURATION", value_parser = duration::parse)]
    pub(crate) maximum_hold: Option<Duration>,

    /// Shell command to start if the lock is lost, along with the SIGTERM. It also starts if palisade is killed or
    /// paused. Unless it succeeds within the grace period, the lock expires instead of being released
    #[arg(long, value_name = "CMD")]
    pub(crate) on_lost: Option<String>,

    /// Key-value metadata about the holder. Can be repeated
    #[arg(long, value_name = "KEY=VALUE", value_parser = parse_entry)]
    metadata: Vec<(String, String)>,

    /// Text to publish while the lock is held, such as an address
    #[arg(long, value_name = "TEXT", conflicts_with = "value_file")]
    pub(crate) value: Option<LockValue>,

    /// Publish the text of this file instead, and follow its changes, such as the command's progress
    ///
    /// The file is read once a second. A missing or empty file means no value.
    #[arg(long, value_name = "FILE")]
    pub(crate) value_file: Option<PathBuf>,

    /// How long processes that outlive the command may keep running under the lock, before palisade stops them
    /// and fails. Use 0 if your script leaves a background process behind that need not finish
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = duration::parse)]
    pub(crate) linger: Duration,

    /// Time between SIGTERM and SIGKILL when palisade stops the command [default: 2s, but at most a fifth of the
    /// TTL]
    #[arg(long, value_name = "DURATION", value_parser = duration::parse)]
    pub(crate) grace: Option<Duration>,

    /// The command and its arguments
    #[arg(last = true, required = true, value_name = "COMMAND")]
    pub(crate) command: Vec<OsString>,
}

impl LockArguments {
    pub(crate) fn metadata(&self) -> anyhow::Result<Metadata> {
        let mut entries = BTreeMap::new();
        for (key, value) in &self.metadata {
            let earlier = entries.insert(key.clone(), value.clone());
            ensure!(earlier.is_none(), "--metadata has the key {key:?} twice");
        }
        Metadata::new(entries).context("--metadata")
    }
}

fn parse_entry(text: &str) -> anyhow::Result<(String, String)> {
    let (key, value) = text.split_once('=').context("expected KEY=VALUE")?;
    Ok((key.to_owned(), value.to_owned()))
}
