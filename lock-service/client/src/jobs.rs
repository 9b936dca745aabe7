//! Jobs: the calls that report results, and that read and delete the histories of locks.

use lock_api::{
    FinishRequest, FinishResponse, ForgetRequest, ForgetResponse, HistoriesQuery, HistoryPage,
    HistoryQuery, HistoryResponse, LockName, RunName, path,
};

use crate::{Client, Error};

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
}
