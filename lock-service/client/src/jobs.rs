//! Jobs: their wait through outages, and the calls that record results, and that read and delete the histories of locks.

use std::time::Duration;

use lock_api::{
    AcquireRequest, FinishRequest, FinishResponse, ForgetOldRequest, ForgetOldResponse,
    ForgetRequest, ForgetResponse, HistoriesQuery, HistoryPage, HistoryQuery, HistoryResponse,
    LockName, NoteRequest, NoteResponse, RetireRequest, RetireResponse, RunName, TimeZoneRequest,
    TimeZoneResponse, path,
};

use crate::client::whole_milliseconds;
use crate::{Client, Error, LockGuard};

/// The longest pause between two requests of a job in an outage.
const LONGEST_PAUSE: Duration = Duration::from_secs(1);

/// Calls `acquire` with the rest of the wait in `body`, until that is over or an error is final.
pub(crate) async fn wait_through_outages<F: Future<Output = Result<LockGuard, Error>>>(
    client: &Client,
    mut body: AcquireRequest,
    may_ask_again: fn(&Error) -> bool,
    acquire: impl Fn(AcquireRequest) -> F,
) -> Result<LockGuard, Error> {
    let until = client.now() + Duration::from_millis(body.wait_ms);
    let mut unknown = None;
    loop {
        let error = match acquire(body.clone()).await {
            Err(error) if may_ask_again(&error) => error,
            decided => return decided,
        };
        let pause = LONGEST_PAUSE.mul_f64(rand::random::<f64>());
        let left = until.saturating_since(client.now());
        tokio::time::sleep(pause.min(left)).await;
        if left <= pause {
            // `Unavailable` would say that none of the requests has had an effect.
            return Err(unknown.unwrap_or(error));
        }
        tracing::warn!(%error, "still trying");
        if matches!(error, Error::Unknown { .. }) {
            unknown = Some(error);
        }
        body.wait_ms = whole_milliseconds(left.saturating_sub(pause));
    }
}

impl Client {
    /// Records the result of a job, and releases its lock. Repeating is harmless. A program that has a guard calls
    /// [`LockGuard::finish`](crate::LockGuard::finish).
    ///
    /// # Errors
    /// [`Error::Refused`] with `lease_ended`, `lease_not_found` or `token_stale` if the hold has ended without a result,
    /// and with `hold_not_found` if it is not in the history. After [`Error::Unknown`], the result may be recorded.
    pub async fn finish(&self, body: &FinishRequest) -> Result<FinishResponse, Error> {
        let belongs = |it: &FinishResponse| (it.token, it.result) == (body.token, body.result);
        self.send_repeatable(path::FINISH, body, &body.lease, None, belongs)
            .await
    }

    /// Sets the note of a recorded hold that has no result. A program that has a guard calls
    /// [`LockGuard::note`](crate::LockGuard::note).
    pub async fn note(&self, body: &NoteRequest) -> Result<NoteResponse, Error> {
        self.send_repeatable(path::NOTE, body, &body.lease, None, |_| true)
            .await
    }

    /// Stores the time zone in which a job names its runs, so that other machines can check theirs.
    pub async fn set_time_zone(&self, body: &TimeZoneRequest) -> Result<TimeZoneResponse, Error> {
        self.write(path::TIME_ZONE, body).await
    }

    /// Returns the recorded holds of a lock, or only those of one run. Cancellation safe.
    pub async fn history(
        &self,
        lock: &LockName,
        run: Option<&RunName>,
    ) -> Result<HistoryResponse, Error> {
        let query = HistoryQuery {
            lock: lock.clone(),
            run: run.cloned(),
            consistency: None,
        };
        let belongs = |answer: &HistoryResponse| answer.lock == *lock;
        self.read_checked(path::HISTORY, &query, belongs).await
    }

    /// Returns one page of the locks that have a history. Cancellation safe.
    pub async fn histories(&self, query: &HistoriesQuery) -> Result<HistoryPage, Error> {
        self.read(path::HISTORIES, query).await
    }

    /// Forgets a run, or deletes a whole history, as an administrator. What is forgotten can run again.
    ///
    /// # Errors
    /// [`Error::Refused`] with `history_in_use` while a job needs it.
    pub async fn forget(&self, body: &ForgetRequest) -> Result<ForgetResponse, Error> {
        self.write(path::FORGET, body).await
    }

    /// Deletes the old histories among the next few hundred, as an administrator. Their runs can run again.
    pub async fn forget_old(&self, body: &ForgetOldRequest) -> Result<ForgetOldResponse, Error> {
        self.write(path::FORGET_OLD, body).await
    }

    /// Ends the due date of a job, as an administrator. Its history and its runs stay.
    pub async fn retire(&self, body: &RetireRequest) -> Result<RetireResponse, Error> {
        self.write(path::RETIRE, body).await
    }
}
