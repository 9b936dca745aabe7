//! Fails a node that can never go on, so that its process can end and be started again.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::time::{sleep, timeout};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Counted in checks, so that the time in which the whole process was paused does not count.
const MAX_UNANSWERED_CHECKS: u32 = 120;

/// Sets `failure` if a call of `ask` does not end, although the node does not wait for its disk. A restart would not help
/// a disk that hangs, and the node recovers when the write ends.
pub(super) async fn watch_main_loop<F: Future>(
    ask: impl Fn() -> F,
    is_writing: impl Fn() -> bool,
    failure: Arc<OnceLock<String>>,
) {
    loop {
        sleep(CHECK_INTERVAL).await;
        let mut answer = std::pin::pin!(ask());
        let mut unanswered = 0;
        while timeout(CHECK_INTERVAL, &mut answer).await.is_err() {
            unanswered = if is_writing() { 0 } else { unanswered + 1 };
            if unanswered == MAX_UNANSWERED_CHECKS {
                let seconds = (CHECK_INTERVAL * unanswered).as_secs();
                failure.get_or_init(|| {
                    format!(
                        "Raft's main loop has not responded for {seconds} s, although the disk is healthy"
                    )
                });
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use super::*;

    async fn fails_within_an_hour<F: Future>(ask: impl Fn() -> F, is_writing: bool) -> bool {
        let failure = Arc::<OnceLock<String>>::default();
        let watching = watch_main_loop(ask, || is_writing, failure.clone());
        let _ = timeout(Duration::from_secs(3_600), watching).await;
        failure.get().is_some()
    }

    #[tokio::test(start_paused = true)]
    async fn node_fails_only_if_its_main_loop_hangs_and_its_disk_does_not() {
        assert!(fails_within_an_hour(pending::<()>, false).await);
        assert!(!fails_within_an_hour(pending::<()>, true).await);
        assert!(!fails_within_an_hour(|| ready(()), false).await);
    }
}
