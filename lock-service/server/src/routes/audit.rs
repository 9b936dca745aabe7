//! Writes to the audit log who has asked for an administrative action, and what has come of it.

use crate::http::problem::Failure;

/// Runs `action`, and logs its outcome. `by` is the name of the caller's access token.
pub async fn log_outcome<T>(
    by: &str,
    what: &str,
    action: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    let done = log_unless_done(by, what, action).await?;
    tracing::warn!(target: "audit", by, what, "done");
    Ok(done)
}

/// Like [`log_outcome`], for a caller that logs a success itself. After a timeout, the action may still take effect.
pub async fn log_unless_done<T>(
    by: &str,
    what: &str,
    action: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    log_if_abandoned(by, what, action)
        .await
        .inspect_err(|failure| {
            let code = failure.0.code.as_str();
            tracing::warn!(target: "audit", by, what, code, "failed");
        })
}

/// Runs `action`, and logs only if it is dropped. That happens if the client disconnects, and does not undo the action.
pub async fn log_if_abandoned<T>(by: &str, what: &str, action: impl Future<Output = T>) -> T {
    let mut unfinished = Unfinished(Some((by, what)));
    let outcome = action.await;
    unfinished.0 = None;
    outcome
}

struct Unfinished<'a>(Option<(&'a str, &'a str)>);

impl Drop for Unfinished<'_> {
    fn drop(&mut self) {
        if let Some((by, what)) = self.0 {
            tracing::warn!(target: "audit", by, what, "outcome unknown: the connection was closed");
        }
    }
}
