//! [`LockGuard`] keeps the locks of one request, and knows their local deadline: the time until which they are safe to
//! use. Each renewal moves the local deadline.

use std::sync::Arc;
use std::time::Duration;

use lock_api::{
    CancelResponse, CancelResult, ErrorCode, FencingToken, LeaseHold, LeaseId, LockMode, LockName,
    LockValue, ReleaseResponse, ReleasedToken, RequestId, UpdateRequest, UpdateResponse, path,
};
use tokio::sync::Mutex;
use tokio::task::JoinHandle;

use crate::keep_alive::{KeepAlive, View, revoke_in_background};
use crate::local_deadline::FIXED_MARGIN_MS;
use crate::periods::{Hold, Wait};
use crate::retry::{Effect, Ids};
use crate::transport::WireRequest;
use crate::{BootTime, Error, HoldState, Loss};

/// The locks that one request acquired. The client renews them in the background, after a third of their TTL.
///
/// [`LockGuard::lost`] returns before the cluster can grant the lock to another client. But a paused process cannot be
/// told in time. So every use of the guard also reads the clock: [`LockGuard::token`] fails after the local deadline,
/// even if no background task has run.
///
/// Dropping the guard stops the renewals and releases the locks in the background. If that fails, the locks become free
/// after their TTL. [`LockGuard::release`] waits for the cluster's answer, and consumes the guard:
///
/// ```compile_fail
/// # async fn run(guard: lock_client::LockGuard) {
/// guard.release().await;
/// guard.token(); // the guard has moved
/// # }
/// ```
#[derive(Debug)]
#[must_use = "dropping the guard releases the lock"]
pub struct LockGuard {
    keep_alive: Arc<KeepAlive>,
    request_id: RequestId,
    /// The granted locks, in the order of the request. Never empty.
    holds: Vec<LeaseHold>,
    tokens: Vec<FencingToken>,
    view: View,
    owns_lease: bool,
    given_up: bool,
    maximum_hold_task: Option<JoinHandle<()>>,
    observed: Option<Hold>,
    /// Is locked while a value is being set, so that an older value never replaces a newer one.
    updating: Mutex<()>,
}

impl LockGuard {
    /// Creates the guard of granted locks. `holds` must not be empty.
    pub(crate) fn new(
        keep_alive: Arc<KeepAlive>,
        request_id: RequestId,
        holds: Vec<LeaseHold>,
        view: View,
        owns_lease: bool,
        maximum_hold: Option<Duration>,
    ) -> Result<Self, Error> {
        let tokens: Vec<_> = holds.iter().map(|hold| hold.token).collect();
        let mut guard = Self {
            view,
            keep_alive,
            request_id,
            holds,
            tokens,
            owns_lease,
            given_up: false,
            maximum_hold_task: None,
            observed: None,
            updating: Mutex::new(()),
        };
        if let Some(hold) = maximum_hold {
            guard.end_after(hold);
        }
        // A renewal may have found that another client released the lock.
        guard.check().map_err(Error::LostBeforeUse)?;
        Ok(guard)
    }

    pub(crate) fn begin_hold(&mut self, wait: Wait) {
        self.observed = wait.succeed(&self.holds, self.token_unchecked(), &self.view);
    }

    /// Tells the observers that the hold is over. Call this before the guard marks itself as released, which looks like
    /// a loss.
    fn end_hold(&mut self) {
        if let Some(hold) = self.observed.take() {
            hold.end(self.view.check().err());
        }
    }

    /// Starts a task that reports the lock as lost after `maximum_hold`. The holder then has the stop time to stop.
    /// Afterwards, the task releases the lock, so that a job that hangs does not block others.
    fn end_after(&mut self, maximum_hold: Duration) {
        let client = self.keep_alive.client.clone();
        let end = client.now() + maximum_hold;
        let (release, owns_lease) = (self.begin_release(), self.owns_lease);
        let keep_alive = Arc::clone(&self.keep_alive);
        self.view.maximum_end = Some(end);
        let view = self.view.clone();
        let task = tokio::spawn(async move {
            // Without the loop, the lock is lost anyway, and its lease expires.
            if !keep_alive.renewal_loop.sleep_until(end).await {
                return;
            }
            view.lose(Loss::HeldTooLong);
            if owns_lease {
                keep_alive.stop();
            }
            // The holder may learn of the loss late, so add the same fixed margin as for the local deadline.
            let margin = Duration::from_millis(FIXED_MARGIN_MS);
            // After a pause, the holder learns of the loss only now, long after `end`.
            let release_at = client.now() + keep_alive.stop_time + margin;
            if keep_alive.renewal_loop.sleep_until(release_at).await
                && let Err(error) = release.await
            {
                tracing::warn!(%error, "cannot release a lock that was held for too long");
            }
        });
        self.maximum_hold_task = Some(task);
    }

    /// Returns the fencing token of the request's first lock. Send it to the guarded resource with every request. A
    /// later holder of an exclusive or shared lock has a larger fencing token. Fencing tokens of permits cannot be
    /// compared.
    ///
    /// # Errors
    /// Returns the [`Loss`] once the lock is lost, at the latest at the local deadline. Then stop using the lock.
    pub fn token(&self) -> Result<FencingToken, Loss> {
        self.check()?;
        Ok(self.token_unchecked())
    }

    /// The fencing token, whether or not the lock is still held: for logs and comparisons.
    pub fn token_unchecked(&self) -> FencingToken {
        self.tokens.first().copied().unwrap_or(FencingToken(0))
    }

    /// The fencing token of one of several locks; `None` if this guard does not hold it.
    pub fn token_of(&self, lock: &LockName) -> Result<Option<FencingToken>, Loss> {
        self.check()?;
        let hold = self.holds.iter().find(|hold| hold.lock == *lock);
        Ok(hold.map(|hold| hold.token))
    }

    /// The name of the request's first lock. After [`Client::lock_one_of`](crate::Client::lock_one_of), this is the lock
    /// that was granted.
    pub fn name(&self) -> &str {
        self.holds.first().map_or("", |hold| hold.lock.as_str())
    }

    /// The locks that are held, in the order of the request.
    pub fn holds(&self) -> &[LeaseHold] {
        &self.holds
    }

    /// The lease's public id.
    pub fn lease_id(&self) -> LeaseId {
        self.keep_alive.id
    }

    /// The lease's TTL, as the cluster set it.
    pub fn ttl(&self) -> Duration {
        self.keep_alive.ttl
    }

    /// Returns the local deadline if the lock is held. Reads the clock, so the result is right even after a pause.
    pub fn check(&self) -> Result<BootTime, Loss> {
        self.view.check()
    }

    /// Whether [`LockGuard::check`] succeeds.
    pub fn is_held(&self) -> bool {
        self.check().is_ok()
    }

    /// Waits until the lock is lost: either the local deadline has passed without a confirmed renewal, or
    /// the cluster reported that the lease has ended. The holder then has the stop time to stop.
    ///
    /// Cancellation safe.
    pub async fn lost(&self) -> Loss {
        self.view.lost().await
    }

    /// Runs a future while the lock is held, and drops it if the lock is lost.
    ///
    /// # Errors
    /// Returns the [`Loss`] if the lock was lost before the future finished. The future's work so far is not undone.
    ///
    /// Cancellation safe if `work` is cancellation safe.
    pub async fn run<T>(&self, work: impl Future<Output = T>) -> Result<T, Loss> {
        tokio::select! {
            biased;
            loss = self.lost() => Err(loss),
            done = work => self.check().map(|_| done),
        }
    }

    /// Reports every confirmed renewal, and the loss.
    pub fn watch(&self) -> HoldWatch {
        let view = self.view.mark_unseen();
        HoldWatch { view }
    }

    /// Changes the value that others read, for each lock of the request. `None` removes it.
    ///
    /// # Errors
    /// [`Error::Lost`] if the lock is lost. After [`Error::Unknown`], or if the future is dropped, each lock has the old
    /// or the new value.
    pub async fn set_value(&self, value: Option<LockValue>) -> Result<(), Error> {
        let _updating = self.updating.lock().await;
        let (client, lease) = (&self.keep_alive.client, &self.keep_alive.secret);
        for hold in &self.holds {
            self.check().map_err(Error::Lost)?;
            let body = UpdateRequest {
                lease: lease.clone(),
                token: hold.token,
                value: value.clone(),
            };
            let request = WireRequest::post(path::UPDATE, &body)?;
            let ids = Ids {
                lease: Some(body.lease),
                request_id: None,
            };
            let wait = Duration::ZERO;
            let belongs = |updated: &UpdateResponse| updated.lock == hold.lock;
            let sending = client.send(request, Effect::OnceFor { wait }, ids, &[], belongs);
            let loss = match sending.await {
                Ok(_) => continue,
                Err(Error::Refused { problem }) => match problem.code {
                    ErrorCode::TokenStale => Loss::NotHeld,
                    ErrorCode::LeaseEnded | ErrorCode::LeaseNotFound => Loss::LeaseEnded(problem),
                    _ => return Err(Error::Refused { problem }),
                },
                Err(error) => return Err(error),
            };
            self.view.lose(loss.clone());
            return Err(Error::Lost(loss));
        }
        Ok(())
    }

    /// Releases the locks and waits for the answer. Stop using the guarded resource first. If no node answers in time,
    /// the client keeps trying in the background until the lease has ended.
    ///
    /// # Errors
    /// [`Error::Refused`] with `token_stale`, `lease_ended` or `lease_not_found` if there was nothing left
    /// to release. After [`Error::Unavailable`] and [`Error::Unknown`] the locks become free when their
    /// lease ends.
    ///
    /// Cancellation safe: if the future is dropped, the client releases the locks in the background.
    pub async fn release(mut self) -> Result<ReleaseResponse, Error> {
        self.end_hold();
        self.view.lose(Loss::NotHeld);
        self.give_up();
        let release = self.begin_release();
        let client = &self.keep_alive.client;
        client.clean_up_and_wait("release a lock", release).await
    }

    /// Releases locks that you did not use. Unlike [`LockGuard::release`], this also ends their minimum hold.
    ///
    /// # Errors
    /// The errors of [`Client::cancel`](crate::Client::cancel). Cancellation safe, like [`LockGuard::release`].
    pub async fn cancel(mut self) -> Result<CancelResponse, Error> {
        self.end_hold();
        self.view.lose(Loss::NotHeld);
        self.give_up();
        let (client, lease) = self.keep_alive.clean_up_client();
        let request_id = self.request_id;
        let end_lease = self.lease_ender();
        let cancel = async move {
            client
                .cancel(&lease, &request_id)
                .await
                .inspect(|_| end_lease())
        };
        let client = &self.keep_alive.client;
        client.clean_up_and_wait("give back a lock", cancel).await
    }

    /// Stops the renewals but does not release the lock, which becomes free after its TTL. Call this if something may
    /// still use the guarded resource. With a session, the session keeps the lock. If you then drop the session, its
    /// lease is not revoked, but expires after its TTL.
    pub fn abandon(mut self) {
        self.end_hold();
        self.keep_alive.disable_revoke();
        self.give_up();
    }

    /// Returns a future that releases the locks. It retries for one TTL, which is how long the lease can still live.
    fn begin_release(&self) -> impl Future<Output = Result<ReleaseResponse, Error>> + use<> {
        let (client, lease) = self.keep_alive.clean_up_client();
        let (tokens, request_id) = (self.tokens.clone(), self.request_id);
        // A session can get a shared lock again with the same fencing token, and a late copy of a release would end that
        // grant. A cancel names the request, so it can end only this grant.
        let tokens_can_repeat =
            !self.owns_lease && self.holds.iter().any(|hold| hold.mode == LockMode::Shared);
        let end_lease = self.lease_ender();
        async move {
            if !tokens_can_repeat {
                return client
                    .release(&lease, &tokens)
                    .await
                    .inspect(|_| end_lease());
            }
            let cancelled = client.cancel(&lease, &request_id).await?;
            let was_held = cancelled.result == CancelResult::Released;
            Ok(ReleaseResponse {
                was_held,
                tokens: tokens
                    .into_iter()
                    .map(|token| ReleasedToken { token, was_held })
                    .collect(),
                position: cancelled.position,
            })
        }
    }

    /// Returns a function to call when the locks are free. A lease with metadata does not end with them.
    fn lease_ender(&self) -> impl Fn() + use<> {
        let (client, lease) = self.keep_alive.clean_up_client();
        let (must_revoke, ttl) = (self.owns_lease && self.keep_alive.is_explicit, self.ttl());
        move || {
            if must_revoke {
                revoke_in_background(&client, &lease, ttl);
            }
        }
    }

    fn give_up(&mut self) {
        self.given_up = true;
        if let Some(task) = self.maximum_hold_task.take() {
            task.abort();
        }
        if self.owns_lease {
            self.keep_alive.stop();
        }
    }
}

impl Drop for LockGuard {
    fn drop(&mut self) {
        if self.given_up {
            return;
        }
        self.end_hold();
        let state = self.view.check();
        // The work may still be stopping. The task releases the locks after the stop time.
        if state == Err(Loss::HeldTooLong)
            && let Some(task) = self.maximum_hold_task.take()
        {
            let released = async { task.await.map_err(|error| Error::SetUp(error.to_string())) };
            return self
                .keep_alive
                .client
                .clean_up("release a lock that was held for too long", released);
        }
        self.view.lose(state.clone().err().unwrap_or(Loss::NotHeld));
        self.give_up();
        if state.is_err() {
            return;
        }
        let release = self.begin_release();
        let client = &self.keep_alive.client;
        client.clean_up("release the locks of a dropped guard", release);
    }
}

/// Follows the state of a lock. See [`LockGuard::watch`].
#[derive(Debug, Clone)]
pub struct HoldWatch {
    view: View,
}

impl HoldWatch {
    /// Returns the state of the lock. The first call returns immediately. Later calls wait for a change.
    ///
    /// Cancellation safe.
    pub async fn next(&mut self) -> HoldState {
        self.view.next_state().await
    }
}
