//! Keeps SIGHUP from ending a node that is still starting, and makes sure that SIGTERM ends one.
//!
//! SIGHUP asks a node to reload its files, and by default it ends a process. Tools send it as soon as the process
//! exists, for example after they have written a certificate. So `palisaded` holds the signal back as soon as `main`
//! runs. A signal that arrives meanwhile is delivered when the node can handle it.

use std::time::Duration;
use std::{io, thread};

use nix::sys::signal::{SigSet, Signal as Number};
use tokio::signal::unix::{Signal, SignalKind, signal};

/// Less than the 30 s after which systemd and Kubernetes kill a process without a word in its log.
const STOP_TIMEOUT: Duration = Duration::from_secs(20);
/// The time for writing the last line of the log, whose reader may hang too.
const LOG_TIME: Duration = Duration::from_millis(500);

/// Ends the process with status 1, unless it ends by itself in time. An orderly stop needs the disk, which may hang.
/// Ending without it loses nothing that was acknowledged.
pub fn end_process_in_time() {
    let waiting = thread::Builder::new().name("stop-limit".to_owned()).spawn(|| {
        thread::sleep(STOP_TIMEOUT);
        tracing::error!("this node has not stopped within {STOP_TIMEOUT:?}, and exits immediately; check its disk");
        thread::sleep(LOG_TIME);
        #[expect(unsafe_code, reason = "`exit` runs RocksDB's destructors, which wait for the disk")]
        // SAFETY: `_exit` has no preconditions, and runs no code of this process.
        unsafe {
            libc::_exit(1)
        }
    });
    if let Err(error) = waiting {
        tracing::warn!(%error, "cannot set the shutdown timeout");
    }
}

/// Holds SIGHUP back until it is caught or released. Use it only on the main thread.
pub struct HeldHangup(());

impl HeldHangup {
    /// Call this before the process starts a thread.
    pub fn hold() -> Self {
        // This fails only for an invalid signal.
        let _ = SigSet::from(Number::SIGHUP).thread_block();
        Self(())
    }

    /// Returns the stream of all SIGHUPs since [`HeldHangup::hold`].
    pub fn catch(self) -> io::Result<Signal> {
        let hangups = signal(SignalKind::hangup());
        self.release();
        hangups
    }

    /// Lets SIGHUP through, also one that has already arrived.
    pub fn release(&self) {
        // This fails only for an invalid signal.
        let _ = SigSet::from(Number::SIGHUP).thread_unblock();
    }
}

/// Catches SIGUSR1 and SIGUSR2, which would end the node. Tools that rotate logs send them. The future logs each one.
pub fn ignore_user_signals() -> io::Result<impl Future<Output = ()>> {
    let mut first = signal(SignalKind::user_defined1())?;
    let mut second = signal(SignalKind::user_defined2())?;
    Ok(async move {
        loop {
            let name = tokio::select! {
                Some(()) = first.recv() => "SIGUSR1",
                Some(()) = second.recv() => "SIGUSR2",
                else => return,
            };
            tracing::warn!("ignored {name}; SIGHUP reloads files, and SIGTERM stops the node");
        }
    })
}
