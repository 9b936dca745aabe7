//! [`LockGuard`] keeps the locks of one request, and knows their local deadline: the time until which they are safe to
//! use. Each renewal moves the local deadline.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use lock_api::{
    CancelResponse, CancelResult, ErrorCode, FencingToken, FinishRequest, FinishResponse,
    JobResult, LeaseHold, LeaseId, LeaseSecret, LockMode, LockName, LockValue, NoteRequest,
    NoteResponse, Problem, ReleaseResponse, ReleasedToken, RequestId, ResultMessage, RunName,
    RunState, UpdateRequest, UpdateResponse, path,
};
use tokio::sync::Mutex;
use tokio::task::JoinHandle;

use crate::keep_alive::{KeepAlive, View, revoke_in_background};
use crate::local_deadline::FIXED_MARGIN_MS;
use crate::periods::{Hold, Wait};
use crate::renewal::has_ended;
use crate::retry::{Effect, Ids};
use crate::transport::WireRequest;
use crate::{BootTime, Error, HoldState, Loss, LossCause};

/// A lease outlasts an outage of the whole cluster, so a result is worth sending for longer than a short TTL.
const SHORTEST_FINISH_TIMEOUT: Duration = Duration::from_secs(30);

/// Which attempt of a run a holder makes. See [`LockRequest::once`](crate::LockRequest::once).
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Attempt {
    /// The name of the run.
    pub run: RunName,
    /// From 1.
    pub number: u32,
    /// [`RunState::Failed`] or [`RunState::Unfinished`] from the second attempt on, or if a restore may have lost one.
    pub previous: Option<RunState>,
}

/// The locks that one request acquired. The client renews them within a third of their TTL, even if your runtime is
/// blocked. To limit a job that may hang, set a [maximum hold](crate::LockRequest::maximum_hold).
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
    attempt: Option<Attempt>,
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
            attempt: None,
        };
        if let Some(hold) = maximum_hold {
            guard.end_after(hold);
        }
        // A renewal may have found that another client released the lock.
        guard.check().map_err(Error::LostBeforeUse)?;
        Ok(guard)
    }

    pub(crate) fn with_attempt(mut self, attempt: Option<Attempt>) -> Self {
        self.attempt = attempt;
        self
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
        let task = self.keep_alive.renewal_loop.runtime.spawn(async move {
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

    /// Which attempt of its run this is, if the request has named a run.
    pub fn attempt(&self) -> Option<&Attempt> {
        self.attempt.as_ref()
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

    /// Why the local deadline has passed without a confirmed renewal. `None` while the lock is held, and after any other
    /// kind of loss.
    pub fn loss_cause(&self) -> Option<LossCause> {
        self.view.loss_cause()
    }

    /// Runs a future while the lock is held, and drops it if the lock is lost.
    ///
    /// # Errors
    /// Returns the [`Loss`] if the lock was lost before the future finished. The future's work so far is not undone.
    ///
    /// Cancellation safe if `work` is cancellation safe.
    pub async fn run<T>(&self, work: impl Future<Output = T>) -> Result<T, Loss> {
        // After a pause of the process, the work can wake before the renewal thread has reported the loss.
        let overdue = poll_fn(|_| self.check().err().map_or(Poll::Pending, Poll::Ready));
        tokio::select! {
            biased;
            loss = self.lost() => Err(loss),
            loss = overdue => Err(loss),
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
    /// or the new value. After another error, no value has changed.
    pub async fn set_value(&self, value: Option<LockValue>) -> Result<(), Error> {
        let _updating = self.updating.lock().await;
        let (client, lease) = (&self.keep_alive.client, &self.keep_alive.secret);
        for (number, hold) in self.holds.iter().enumerate() {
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
            let (wait, before) = (Duration::ZERO, *self.keep_alive.position.lock());
            let belongs = |it: &UpdateResponse| it.lock == hold.lock && it.position > before;
            let sending = client.send(request, Effect::OnceFor { wait }, ids, &[], belongs);
            match sending.await.map_err(lost_if_ended) {
                Ok((updated, _)) => {
                    let mut position = self.keep_alive.position.lock();
                    *position = updated.position.max(*position);
                }
                Err(Error::Lost(loss)) => {
                    self.view.lose(loss.clone());
                    return Err(Error::Lost(loss));
                }
                Err(error) if number == 0 => return Err(error),
                Err(_) => {
                    return Err(Error::Unknown {
                        lease: Some(lease.clone()),
                        request_id: None,
                        failures: client.transport.failures(),
                    });
                }
            }
        }
        Ok(())
    }

    /// Tells the history why the job has no result. After a [`release`](Self::release), people then see the job as
    /// unfinished. This changes nothing else, and works after the lock is lost, too. Only the first 512 bytes are
    /// kept. Cancellation safe.
    ///
    /// # Errors
    /// [`Error::Refused`] if the hold is not recorded.
    pub async fn note(&self, text: &str) -> Result<NoteResponse, Error> {
        let (client, lease) = self.keep_alive.clean_up_client();
        let body = NoteRequest {
            lock: LockName::new(self.name())?,
            lease,
            token: self.token_unchecked(),
            note: ResultMessage::shortened(text),
        };
        client.note(&body).await
    }

    /// Records the result of a job, and releases its lock. Stop using the guarded resource first. The request must have
    /// had [`record`](crate::LockRequest::record) or [`once`](crate::LockRequest::once). Only the first 512 bytes of
    /// `message` are kept. If no node answers, this tries for the TTL, and for at least 30 s.
    ///
    /// # Errors
    /// [`Error::Lost`] if the lock is lost: then nothing is recorded. After [`Error::Unknown`], or if the future is
    /// dropped, the result may be recorded. If it is not, the attempt counts as unfinished when its lease ends.
    pub async fn finish(
        mut self,
        result: JobResult,
        message: Option<&str>,
    ) -> Result<FinishResponse, Error> {
        // Work that was told to stop may be incomplete, even if the lease still lives.
        self.check().map_err(Error::Lost)?;
        let (client, lease) = self.keep_alive.clean_up_client();
        let body = FinishRequest {
            lock: LockName::new(self.name())?,
            lease,
            token: self.token_unchecked(),
            result,
            message: message.map(ResultMessage::shortened),
        };
        self.end_hold();
        self.view.lose(Loss::NotHeld);
        self.give_up();
        let client = client.with_timeout(self.ttl().max(SHORTEST_FINISH_TIMEOUT));
        let finished = client.finish(&body).await.map_err(lost_if_ended);
        match &finished {
            Ok(_) => self.lease_ender()(),
            Err(Error::Lost(_)) => {}
            // A session would keep the lock for ever. A late result is then refused.
            Err(_) => client.clean_up("release the lock of a job", self.begin_release()),
        }
        finished
    }

    /// Releases the locks and waits for the answer. Stop using the guarded resource first. If no node answers within the
    /// request timeout and before the local deadline, the client keeps trying in the background until the lease has ended.
    /// So after [`Loss::NotRenewed`], this returns [`Error::Unknown`] at once. Call
    /// [`Client::settle`](crate::Client::settle) before the runtime stops, or the lock stays held for its TTL.
    ///
    /// After a revocation or a maximum hold, this method still waits for the cluster, because it returns the response.
    /// So stop your work when the guard reports the loss. A session releases a shared lock by cancelling its acquire,
    /// so watchers see an event with the reason `cancel`.
    ///
    /// # Errors
    /// [`Error::Refused`] with `token_stale`, `lease_ended` or `lease_not_found` if there was nothing left
    /// to release. After [`Error::Unavailable`] and [`Error::Unknown`] the locks become free when their
    /// lease ends.
    ///
    /// Cancellation safe: if the future is dropped, the client releases the locks in the background.
    pub async fn release(mut self) -> Result<ReleaseResponse, Error> {
        let mut limit = Duration::MAX;
        // A caller may step down only after this returns, which must be before another client can get the lock.
        if matches!(self.check(), Ok(_) | Err(Loss::NotRenewed { .. })) {
            limit = self.view.time_to_deadline();
        }
        self.end_hold();
        self.view.lose(Loss::NotHeld);
        self.give_up();
        let release = self.begin_release();
        let client = &self.keep_alive.client;
        client
            .clean_up_and_wait("release a lock", limit, release)
            .await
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
        client
            .clean_up_and_wait("release a lock", Duration::MAX, cancel)
            .await
    }

    /// Stops the renewals but does not release the lock, which becomes free after its TTL. Call this if something may
    /// still use the guarded resource. With a session, the session keeps the lock. If you then drop the session, its
    /// lease is not revoked, but expires after its TTL.
    pub fn abandon(mut self) {
        self.end_hold();
        self.keep_alive.disable_revoke();
        self.give_up();
    }

    /// Like [`LockGuard::abandon`], and returns the secret of the lease. With it, another process can go on with
    /// [`Client::renew`](crate::Client::renew) and [`Client::revoke_lease`](crate::Client::revoke_lease).
    pub fn into_secret(self) -> LeaseSecret {
        let secret = self.keep_alive.secret.clone();
        self.abandon();
        secret
    }

    /// Returns a future that releases the locks. It retries for one TTL, which is how long the lease can still live.
    fn begin_release(&self) -> impl Future<Output = Result<ReleaseResponse, Error>> + use<> {
        let (client, lease) = self.keep_alive.clean_up_client();
        let (tokens, request_id) = (self.tokens.clone(), self.request_id);
        // A session can get a shared lock again with the same fencing token, and a delayed release would end that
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
        let (must_revoke, ttl) = (self.owns_lease && self.keep_alive.is_explicit, self.ttl());
        let revoker = must_revoke.then(|| self.keep_alive.clean_up_client());
        move || {
            if let Some((client, lease)) = &revoker {
                revoke_in_background(client, lease, ttl);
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

/// Turns the refusal of a hold that has ended into its loss.
fn lost_if_ended(error: Error) -> Error {
    let is_stale = |problem: &Problem| problem.code == ErrorCode::TokenStale;
    match error {
        Error::Refused { problem } if is_stale(&problem) => Error::Lost(Loss::NotHeld),
        Error::Refused { problem } if has_ended(&problem) => Error::Lost(Loss::LeaseEnded(problem)),
        error => error,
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
