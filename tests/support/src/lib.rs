//! How tests wait for conditions, say that they cannot run, choose their seeds, get their programs, and ask for locks.

#![forbid(unsafe_code)]
#![allow(
    clippy::panic,
    clippy::expect_used,
    reason = "this is how a test fails"
)]

mod acquire;
mod load;
pub mod programs;
pub mod properties;

use std::io::Write;
use std::time::Duration;

pub use acquire::{Acquire, holder, new_secret};
pub use load::{Load, Writer};

/// How long a test waits for a condition before it fails. It is not a promise of the product.
pub const PATIENCE: Duration = Duration::from_secs(180);

const PAUSE: Duration = Duration::from_millis(20);

/// Waits for `future`. Panics with `what` after [`PATIENCE`].
pub async fn patiently<T>(what: &str, future: impl Future<Output = T>) -> T {
    let output = tokio::time::timeout(PATIENCE, future).await;
    output.unwrap_or_else(|_| panic!("not within {PATIENCE:?}: {what}"))
}

/// Calls `probe` until it returns `Some`. Panics with `what` after [`PATIENCE`], also if the probe hangs.
pub async fn eventually<T>(what: &str, mut probe: impl AsyncFnMut() -> Option<T>) -> T {
    let asking = async {
        loop {
            if let Some(answer) = probe().await {
                return answer;
            }
            tokio::time::sleep(PAUSE).await;
        }
    };
    patiently(what, asking).await
}

/// Calls `holds` until it returns true. Panics with `what` after [`PATIENCE`].
pub async fn until(what: &str, mut holds: impl AsyncFnMut() -> bool) {
    eventually(what, async || holds().await.then_some(())).await;
}

/// The same waits, for tests without tokio.
pub mod blocking {
    use std::time::Instant;

    use super::{PATIENCE, PAUSE};

    /// Calls `probe` until it returns `Ok`. Panics with its last error after [`PATIENCE`].
    #[track_caller]
    pub fn eventually<T>(mut probe: impl FnMut() -> Result<T, String>) -> T {
        let deadline = Instant::now() + PATIENCE;
        loop {
            match probe() {
                Ok(found) => return found,
                Err(what) => assert!(Instant::now() < deadline, "not within {PATIENCE:?}: {what}"),
            }
            std::thread::sleep(PAUSE);
        }
    }

    /// Calls `holds` until it returns true. Panics with `what` after [`PATIENCE`].
    #[track_caller]
    pub fn until(what: &str, mut holds: impl FnMut() -> bool) {
        eventually(|| holds().then_some(()).ok_or_else(|| what.to_owned()));
    }
}

/// Says that a test cannot run on this machine. Panics with `CI=true`, because there every test must run.
pub fn skip(reason: &str) {
    let is_ci = std::env::var_os("CI").is_some_and(|value| value == "true");
    assert!(!is_ci, "{reason}");
    // Unlike `eprintln!`, this is shown when the test passes.
    writeln!(std::io::stderr(), "SKIPPED: {reason}").expect("standard error is open");
}
