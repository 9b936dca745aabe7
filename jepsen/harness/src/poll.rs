//! Waits for something that sends no notification.

use std::time::Duration;

use tokio::time::{Instant, sleep};

/// Returns the first success, or the first error after the deadline.
pub(crate) async fn retry<T, E>(
    deadline: Instant,
    interval: Duration,
    mut attempt: impl AsyncFnMut() -> Result<T, E>,
) -> Result<T, E> {
    loop {
        match attempt().await {
            Err(_) if Instant::now() < deadline => sleep(interval).await,
            result => return result,
        }
    }
}

/// Returns whether the condition became true by the deadline.
pub(crate) async fn wait_until(
    deadline: Instant,
    interval: Duration,
    is_so: impl AsyncFn() -> bool,
) -> bool {
    let attempt = async || is_so().await.then_some(()).ok_or(());
    retry(deadline, interval, attempt).await.is_ok()
}
