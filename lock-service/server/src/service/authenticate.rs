//! Finds the caller for a token that this node does not know yet. Anybody can send such tokens, so they get a bounded
//! share of the node's work.

use std::fmt::Display;
use std::time::{Duration, Instant};

use lock_api::ErrorCode;
use raft_core::ReadError;
use tokio::time::{sleep_until, timeout};

use super::Service;
use crate::auth::{Auth, Caller, VerifyError};
use crate::http::problem::{Failure, unavailable};

/// How long a node waits for the newest access tokens.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);
/// The shortest time between two read barriers for unknown tokens. It also slows down a client that guesses.
const CATCH_UP_INTERVAL: Duration = Duration::from_millis(50);

pub(super) struct CatchUp {
    began: Instant,
    /// `None` if its caller has disconnected.
    result: Option<Result<(), ReadError>>,
}

pub fn invalid_token(why: impl Display) -> Failure {
    Failure::new(
        ErrorCode::Unauthenticated,
        format!("the access token is not valid: {why}"),
    )
}

impl Service {
    /// Returns the caller with this token, which may have expired.
    pub async fn authenticate(&self, auth: &Auth, token: &str) -> Result<Caller, Failure> {
        if let Some(caller) = auth.caller(Some(token)) {
            return Ok(caller);
        }
        let tokens_before = self.read(|table| table.access_tokens().clone());
        // A workload with a new token needs no other node.
        let mut verified = auth.verify(token, false).await;
        if verified.is_err() {
            self.catch_up_before_refusing().await?;
            // A new cluster serves reads a moment before its first leader has created the lock table.
            if !auth.has_lock_table() {
                return Err(unavailable(
                    ErrorCode::NoLeader,
                    "this node has not received the lock table yet; retry in a moment, or ask another node",
                ));
            }
            if let Some(caller) = auth.caller(Some(token)) {
                return Ok(caller);
            }
            let has_changes = self.read(|table| !table.access_tokens().is_same(&tokens_before));
            if has_changes || matches!(verified, Err(VerifyError::IssuerUnavailable)) {
                verified = auth.verify(token, true).await;
            }
        }
        verified.map_err(|error| match error {
            VerifyError::Overloaded => unavailable(ErrorCode::Overloaded, &error.to_string()),
            VerifyError::Rejected(why) => invalid_token(why),
            VerifyError::IssuerUnavailable => {
                unavailable(ErrorCode::IssuerUnavailable, &error.to_string())
            }
            VerifyError::Failed(_) => Failure::internal(&error),
        })
    }

    /// Waits until this node has applied all that was acknowledged before this call, such as a new access token. Calls
    /// that wait together share one read barrier.
    pub async fn catch_up_before_refusing(&self) -> Result<(), Failure> {
        let (called_at, limit) = (Instant::now(), self.node.time_limit(CATCH_UP_TIMEOUT));
        let locked = timeout(2 * limit, self.last_catch_up.lock()).await;
        let mut last = locked.map_err(|_| ReadError::NoLeader)?;
        match &*last {
            Some(CatchUp {
                began,
                result: Some(result),
            }) if *began > called_at => return Ok(result.clone()?),
            Some(last) => sleep_until((last.began + CATCH_UP_INTERVAL).into()).await,
            None => {}
        }
        let (began, result) = (Instant::now(), None);
        let this = last.insert(CatchUp { began, result });
        let result = self.node.read_barrier(began + limit).await.map(drop);
        Ok(this.result.insert(result).clone()?)
    }
}
