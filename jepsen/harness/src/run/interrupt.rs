//! The signals that end a run early. The run still heals its faults, and is checked.

use anyhow::{Context, Result};
use futures::FutureExt;
use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::gap::{Gap, GapKind};

/// Once this exists, Ctrl-C, SIGTERM and a closed terminal no longer end the process.
pub(super) struct Interrupt(Vec<Signal>);

impl Interrupt {
    pub(super) fn listen() -> Result<Self> {
        let hangup = (!is_hangup_ignored()).then(SignalKind::hangup);
        [SignalKind::interrupt(), SignalKind::terminate()]
            .into_iter()
            .chain(hangup)
            .map(signal)
            .collect::<Result<_, _>>()
            .map(Interrupt)
            .context("signals cannot be received")
    }

    /// Waits for a signal.
    pub(super) async fn wait(&mut self) -> Gap {
        futures::future::select_all(self.0.iter_mut().map(|signal| signal.recv().boxed())).await;
        Gap::new(GapKind::Interrupted, "the run was interrupted")
    }
}

/// Whether the program was started with `nohup`.
fn is_hangup_ignored() -> bool {
    std::fs::read_to_string("/proc/self/status")
        .unwrap_or_default()
        .lines()
        .find_map(|line| u64::from_str_radix(line.strip_prefix("SigIgn:")?.trim(), 16).ok())
        .is_some_and(|ignored| ignored & 1 << (nix::libc::SIGHUP - 1) != 0)
}
