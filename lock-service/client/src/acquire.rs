//! Acquires locks. One wait can span several HTTP requests. If the caller drops the future, the client cancels the
//! request in the background.

use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use futures::FutureExt;
use lock_api::{
    AcquireRequest, BlockReason, DEFAULT_MAX_ATTEMPTS, EndReason, ErrorCode, GrantedResponse,
    InvalidText, LeaseHold, LeaseSecret, LockMode, LockName, LockRequest as WireLock, LockValue,
    MAX_HTTP_WAIT_MS, Metadata, Once, Owner, Problem, RequestId, RunName, StartRequest,
    StartedResponse, path,
};
use scopeguard::ScopeGuard;

use crate::client::whole_milliseconds;
use crate::jobs::wait_through_outages;
use crate::keep_alive::{KeepAlive, check_ttl, revoke_in_background};
use crate::periods::Wait;
use crate::renewer::{NewLease, is_fresh};
use crate::retry::{AttemptLimit, Effect, Ids, WaitEnd};
use crate::session::{Session, SessionRequest, new_lease_secret};
use crate::session_grants::Grant;
use crate::transport::WireRequest;
use crate::{Attempt, AttemptFailure, BootTime, Client, Error, LockGuard, Loss};

/// If a wait ended early, the client queues again, but only if at least this much of the wait is left.
const SHORTEST_NEW_WAIT: Duration = Duration::from_secs(1);

/// Marks a [`LockRequest`] that uses the lease of a [`Session`](crate::Session). The session sets the TTL, the owner
/// and the stop time.
#[derive(Debug, Clone)]
pub struct SessionLease(Arc<KeepAlive>);

/// Says which locks to acquire, and how. Nothing is sent before `acquire`. By default, the locks get a lease of their
/// own. This lease ends with the locks, and has the same default settings as a session.
#[derive(Debug, Clone)]
#[must_use = "nothing is taken before `acquire`"]
pub struct LockRequest<L = SessionRequest> {
    lease: L,
    locks: Vec<WireLock>,
    /// The error of the first invalid name.
    invalid_name: Option<InvalidText>,
    /// The request without its locks, lease and ids.
    body: AcquireRequest,
    maximum_hold: Option<Duration>,
    /// Set if the hold is recorded.
    job: Option<Box<Job>>,
    /// Whether the caller handles outages and the wait after a restore.
    leaves_outages_to_caller: bool,
}

#[derive(Debug, Clone, Default)]
struct Job {
    run: Option<RunName>,
    max_attempts: Option<u32>,
    retry_failed: bool,
    next_due: Option<SystemTime>,
    /// Of this run, and of the next one.
    starts: Option<(SystemTime, SystemTime)>,
}

/// A date that does not fit becomes one that the cluster refuses.
fn unix_ms(date: SystemTime) -> u64 {
    let since = date.duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

impl Job {
    fn body(&self, acquire: &AcquireRequest) -> Result<StartRequest, Error> {
        let invalid = |why: &str| Error::Refused {
            problem: Box::new(Problem::new(ErrorCode::InvalidRequest, why)),
        };
        if self.run.is_none() && (self.max_attempts.is_some() || self.retry_failed) {
            return Err(invalid("`max_attempts` and `retry_failed` need `once`"));
        }
        let once = self.run.clone().map(|run| Once {
            run,
            max_attempts: self.max_attempts.unwrap_or(DEFAULT_MAX_ATTEMPTS),
            retry_failed: self.retry_failed,
        });
        let mut body = StartRequest::new(acquire.clone(), once).ok_or_else(|| {
            invalid("`record` and `once` need exactly one lock, which is exclusive")
        })?;
        body.next_due_unix_ms = self.next_due.map(unix_ms);
        body.scheduled_unix_ms = self.starts.map(|(this, _)| unix_ms(this));
        body.next_scheduled_unix_ms = self.starts.map(|(_, next)| unix_ms(next));
        Ok(body)
    }
}

impl Client {
    /// Prepares a request for a lock with its own lease. Defaults: exclusive, a TTL of 15 s, and no wait in the queue.
    ///
    /// ```no_run
    /// # async fn run(client: lock_client::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// use std::time::Duration;
    /// let guard = client
    ///     .lock("nightly-billing")
    ///     .ttl(Duration::from_secs(10))
    ///     .wait(Duration::from_secs(30))
    ///     .acquire()
    ///     .await?;
    /// println!("fencing token {}", guard.token()?);
    /// guard.release().await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn lock(&self, name: impl Into<String>) -> LockRequest {
        LockRequest::new(self.session()).and(name)
    }

    /// Like [`Client::lock`], but the request gets exactly one of up to 1,024 locks: the first that is free, or else
    /// the first that becomes free. [`LockGuard::name`] tells which. The cluster refuses such a request if you add
    /// `and`, `shared` or `permits`.
    pub fn lock_one_of(&self, names: impl IntoIterator<Item: Into<String>>) -> LockRequest {
        LockRequest::new(self.session()).one_of(names)
    }
}

impl Session {
    /// Requests a lock with this session's lease.
    pub fn lock(&self, name: impl Into<String>) -> LockRequest<SessionLease> {
        LockRequest::new(SessionLease(Arc::clone(&self.keep_alive))).and(name)
    }

    /// Like [`Client::lock_one_of`], with this session's lease. The session must not hold or wait for any of the locks.
    pub fn lock_one_of(
        &self,
        names: impl IntoIterator<Item: Into<String>>,
    ) -> LockRequest<SessionLease> {
        LockRequest::new(SessionLease(Arc::clone(&self.keep_alive))).one_of(names)
    }
}

impl<L> LockRequest<L> {
    fn new(lease: L) -> Self {
        Self {
            lease,
            locks: Vec::new(),
            invalid_name: None,
            body: AcquireRequest::default(),
            maximum_hold: None,
            job: None,
            leaves_outages_to_caller: false,
        }
    }

    fn one_of(mut self, names: impl IntoIterator<Item: Into<String>>) -> Self {
        let names = names.into_iter().map(|name| LockName::new(name.into()));
        match names.collect() {
            Ok(names) => self.body.one_of = Some(names),
            Err(error) => self.invalid_name = Some(error),
        }
        self
    }

    /// Adds another lock to the request, which gets all its locks at once or none of them. The added lock is exclusive
    /// unless you call `shared` or `permits` next. No name may appear twice.
    pub fn and(mut self, name: impl Into<String>) -> Self {
        match LockName::new(name.into()) {
            Ok(name) => self.locks.push(WireLock::exclusive(name)),
            Err(error) => {
                self.invalid_name.get_or_insert(error);
            }
        }
        self
    }

    /// Requests the most recently added lock as a shared lock.
    pub fn shared(self) -> Self {
        self.in_mode(LockMode::Shared, None, None)
    }

    /// Requests `permits` of the `limit` permits of the most recently added lock. All holders and waiters must give the
    /// same limit. A guarded resource cannot compare the fencing tokens of permits.
    pub fn permits(self, permits: u32, limit: u32) -> Self {
        self.in_mode(LockMode::Permits, Some(permits), Some(limit))
    }

    fn in_mode(mut self, mode: LockMode, permits: Option<u32>, limit: Option<u32>) -> Self {
        if let Some(last) = self.locks.last_mut() {
            (last.mode, last.permits, last.limit) = (Some(mode), permits, limit);
        } else {
            self.body.mode = Some(mode);
        }
        self
    }

    /// How long to wait in the queue, in cluster time. Zero, the default, tries once.
    pub fn wait(mut self, wait: Duration) -> Self {
        self.body.wait_ms = whole_milliseconds(wait);
        self
    }

    /// A value that everybody can read while the lock is held, such as the holder's address.
    pub fn value(mut self, value: LockValue) -> Self {
        self.body.value = Some(value);
        self
    }

    /// How long the locks stay blocked after the lease has expired, or after somebody else ended it; zero by default.
    pub fn lock_delay(mut self, delay: Duration) -> Self {
        self.body.lock_delay_ms = Some(whole_milliseconds(delay)).filter(|ms| *ms > 0);
        self
    }

    /// How long nobody else can get the locks after the grant, even if they are released or lost earlier; zero by
    /// default. This keeps a short cron job from running again on a machine whose clock is late. Only exclusive locks
    /// can have a minimum hold. [`LockGuard::cancel`] ends the minimum hold.
    pub fn minimum_hold(mut self, hold: Duration) -> Self {
        self.body.minimum_hold_ms = Some(whole_milliseconds(hold)).filter(|ms| *ms > 0);
        self
    }

    /// The longest time for which you may hold the locks; unlimited by default. After this time, the guard reports a
    /// loss. The client waits for the stop time and then releases the locks, so a job that hangs does not block others.
    pub fn maximum_hold(mut self, hold: Duration) -> Self {
        self.maximum_hold = Some(hold);
        self
    }

    /// Records the hold in the lock's [history](Client::history). End it with [`LockGuard::finish`] to record a result.
    /// Only for one exclusive lock. The request waits through outages, until its [`wait`](Self::wait) is over.
    pub fn record(mut self) -> Self {
        self.job.get_or_insert_default();
        self
    }

    /// Like [`Self::record`], for a run that must succeed at most once, such as a date or a version. `acquire` fails
    /// with `run_done` if the run has succeeded, or succeeds during the wait. It fails with `run_failed` if this request
    /// allows no further attempt.
    ///
    /// In a session, the wait is aborted by an [`Error::Unknown`], or when the session is lost.
    ///
    /// ```no_run
    /// # async fn run(client: lock_client::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// use std::time::Duration;
    /// use lock_client::JobResult;
    /// let request = client.lock("billing").once("2026-12").wait(Duration::from_secs(600));
    /// let guard = match request.acquire().await {
    ///     Err(error) if error.is_run_done() => return Ok(()),
    ///     acquired => acquired?,
    /// };
    /// guard.run(bill(guard.token()?)).await?;
    /// guard.finish(JobResult::Succeeded, None).await?;
    /// # Ok(())
    /// # }
    /// # async fn bill(token: lock_client::FencingToken) {}
    /// ```
    pub fn once(mut self, run: impl AsRef<str>) -> Self {
        match RunName::new(run) {
            Ok(run) => self.job.get_or_insert_default().run = Some(run),
            Err(error) => {
                self.invalid_name.get_or_insert(error);
            }
        }
        self
    }

    /// With [`Self::once`]: how many attempts the run may have, counting those of all clients; 3 by default.
    pub fn max_attempts(mut self, attempts: u32) -> Self {
        self.job.get_or_insert_default().max_attempts = Some(attempts);
        self
    }

    /// With [`Self::once`]: also takes over after an attempt that has recorded a failure. Without this, the request only
    /// takes over after an attempt that did not finish.
    pub fn retry_failed(mut self) -> Self {
        self.job.get_or_insert_default().retry_failed = true;
        self
    }

    /// Tells the cluster by when the job's next success is due, if this hold succeeds: at the next scheduled start, plus
    /// the time that the job may take. After that date, the job is overdue, and the alert fires. Implies
    /// [`Self::record`].
    pub fn next_due(mut self, date: SystemTime) -> Self {
        self.job.get_or_insert_default().next_due = Some(date);
        self
    }

    /// With [`Self::next_due`]: when this run and the next one are meant to start. Then even a job's first run has a due
    /// date, and a run that starts late does not look like a missed one.
    pub fn scheduled(mut self, this_run: SystemTime, next_run: SystemTime) -> Self {
        self.job.get_or_insert_default().starts = Some((this_run, next_run));
        self
    }

    /// For `palisade`, which explains outages and restores itself, and waits through them only on request.
    #[doc(hidden)]
    pub fn give_up_in_outages(mut self) -> Self {
        self.leaves_outages_to_caller = true;
        self
    }

    fn waits_through_outages(&self) -> bool {
        self.job.is_some() && !self.leaves_outages_to_caller
    }

    fn begin_wait(&self, client: &Client) -> Wait {
        let names = self.locks.iter().map(|lock| &lock.name);
        let choices = self.body.one_of.iter().flatten();
        Wait::begin(client, names.chain(choices).cloned().collect())
    }

    fn end_wait(
        &self,
        client: &Client,
        wait: Wait,
        acquired: Result<LockGuard, Error>,
    ) -> Result<LockGuard, Error> {
        let error = match acquired {
            Ok(mut guard) => {
                guard.begin_hold(wait);
                return Ok(guard);
            }
            // A program would skip its work if the lock looked held, but nobody holds it.
            Err(Error::Refused { problem })
                if is_wait_after_restore(&problem) && !self.leaves_outages_to_caller =>
            {
                let endpoint = client.endpoints()[client.transport.preferred_endpoint()].clone();
                let failures = vec![AttemptFailure::new(endpoint, problem.to_string())];
                Error::Unavailable { failures }
            }
            Err(error) => error,
        };
        wait.fail(&error);
        Err(error)
    }

    /// Builds the body of the request, still without lease and ids.
    fn body(&self) -> Result<AcquireRequest, Error> {
        if let Some(error) = &self.invalid_name {
            return Err(error.clone().into());
        }
        let mut body = self.body.clone();
        match self.locks.as_slice() {
            [] => {}
            [one] => {
                body.lock = Some(one.name.clone());
                (body.mode, body.permits, body.limit) = (one.mode.clone(), one.permits, one.limit);
            }
            several => body.locks = Some(several.to_vec()),
        }
        Ok(body)
    }
}

impl LockRequest {
    /// How long the lock stays held after the last renewal.
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.lease = self.lease.ttl(ttl);
        self
    }

    /// The holder's name, for people.
    pub fn owner(mut self, owner: Owner) -> Self {
        self.lease = self.lease.owner(owner);
        self
    }

    /// Keys and values that describe the holder, for people and tools. They cost two more requests, which create and
    /// end the lease.
    pub fn metadata(mut self, metadata: Metadata) -> Self {
        self.lease = self.lease.metadata(metadata);
        self
    }

    /// How long the holder needs to stop its work after [`LockGuard::lost`] has returned; 1 s by
    /// default. The local deadline is earlier by this time.
    pub fn stop_time(mut self, stop_time: Duration) -> Self {
        self.lease = self.lease.stop_time(stop_time);
        self
    }

    /// Acquires the locks and keeps them until they are released, dropped or lost. If an answer is lost, the client
    /// repeats the request on other nodes. After that, or if a renewal is already due when the grant arrives, it
    /// renews the lease once before this method returns.
    ///
    /// Locks are not reentrant. A second request for a lock that you hold waits or fails like any other client's, and
    /// the first [`LockGuard`] keeps the lock.
    ///
    /// # Errors
    /// - [`Error::Refused`] with `lock_held` or `wait_timeout` if a lock was not free in time.
    /// - [`Error::Unavailable`] if no node could serve the request, or if the cluster grants no locks after a restore.
    /// - [`Error::Unknown`] if no answer arrived in time.
    /// - [`Error::TtlTooShort`] if the TTL is too short for the safety margin, the stop time and one renewal.
    /// - [`Error::LostBeforeUse`] if the first renewal showed that the locks were already lost.
    /// - [`Error::InvalidText`] for an invalid name.
    ///
    /// Cancellation safe: if the future is dropped or fails with [`Error::Unknown`], the client cancels the request in
    /// the background, and so releases any granted locks. If the cancel fails too, a queued request ends when its wait
    /// is over, and a grant ends after its TTL. See [`Client::settle`].
    pub async fn acquire(self) -> Result<LockGuard, Error> {
        let body = self.body()?;
        let wait = self.begin_wait(&self.lease.client);
        let acquired = if self.waits_through_outages() {
            let acquire = |body| self.acquire_with_new_lease(body).boxed();
            wait_through_outages(&self.lease.client, body, Error::is_outage, acquire).await
        } else {
            self.acquire_with_new_lease(body).await
        };
        self.end_wait(&self.lease.client, wait, acquired)
    }

    async fn acquire_with_new_lease(&self, body: AcquireRequest) -> Result<LockGuard, Error> {
        if self.lease.metadata.is_empty() {
            self.acquire_with_own_lease(body).await
        } else {
            // This rare case must not make every caller's future larger.
            Box::pin(self.acquire_in_own_session(body)).await
        }
    }

    /// Only the request that creates a session can have metadata. The guard then owns its lease.
    async fn acquire_in_own_session(&self, mut body: AcquireRequest) -> Result<LockGuard, Error> {
        let client = &self.lease.client;
        let patience = Patience::new(client, &body);
        loop {
            let lease = self.lease.clone().open().await?.keep_alive;
            // A revocation must not overtake the cancel of an abandoned request, which also ends its minimum hold.
            lease.disable_revoke();
            let (secret, ttl) = (lease.secret.clone(), lease.ttl);
            let (job, hold) = (self.job.as_deref(), self.maximum_hold);
            let error = match acquire_in_session(lease, body.clone(), job, hold, true).await {
                Ok(guard) => return Ok(guard),
                Err(error) => error,
            };
            if matches!(error, Error::Refused { .. }) {
                revoke_in_background(client, &secret, ttl);
            }
            body.wait_ms = patience.next_wait_ms(body.wait_ms, error).await?;
        }
    }

    async fn acquire_with_own_lease(&self, mut body: AcquireRequest) -> Result<LockGuard, Error> {
        let (client, ttl, stop_time) = (&self.lease.client, self.lease.ttl, self.lease.stop_time);
        check_ttl(ttl, stop_time)?;
        body.ttl_ms = Some(whole_milliseconds(ttl));
        body.owner.clone_from(&self.lease.owner);
        let patience = Patience::new(client, &body);
        // Each round is a new request with a new lease. There is a second round only if the cluster ended the wait
        // early.
        let (secret, request_id, cancel, acquired) = loop {
            let (secret, request_id) = (new_lease_secret(), new_request_id()?);
            body.lease = Some(secret.clone());
            body.request_id = Some(request_id);
            let cancel = cancel_on_drop(client, &secret, request_id, ttl);
            let error = match client.acquire(&body, self.job.as_deref(), ttl).await {
                Ok(acquired) => break (secret, request_id, cancel, acquired),
                Err(error) => error,
            };
            if !matches!(error, Error::Unknown { .. }) {
                ScopeGuard::into_inner(cancel);
            }
            body.wait_ms = patience.next_wait_ms(body.wait_ms, error).await?;
        };
        let (holds, sent) = (acquired.holds, acquired.sent);
        let lease = NewLease {
            secret,
            stop_time,
            sent,
            position: acquired.granted.position,
            ttl: Duration::from_millis(acquired.granted.ttl_ms),
            renew_after_ms: acquired.granted.renew_after_ms,
            owner: body.owner,
            holds: holds.clone(),
            is_fresh: acquired.is_fresh,
            // The lease ends when its locks are released.
            is_explicit: false,
        };
        let keep_alive = KeepAlive::start(client, lease)
            .await
            .map_err(|error| match error {
                Error::Unknown {
                    lease, failures, ..
                } => Error::Unknown {
                    lease,
                    request_id: Some(request_id),
                    failures,
                },
                error => error,
            })?;
        let view = keep_alive.view();
        let (keep_alive, hold) = (Arc::new(keep_alive), self.maximum_hold);
        let guard = LockGuard::new(keep_alive, request_id, holds, view, true, hold)?;
        ScopeGuard::into_inner(cancel);
        Ok(guard.with_attempt(acquired.attempt))
    }
}

impl LockRequest<SessionLease> {
    /// Acquires the locks with the session's lease, which is renewed during the wait. The wait ends if the session is
    /// lost.
    ///
    /// # Errors
    /// The same as for a request with its own lease. Also [`Error::Lost`] if the session was lost, and
    /// [`Error::Refused`] with `already_held` or `already_waiting` if the session holds one of the locks or waits for
    /// it.
    ///
    /// Cancellation safe, like a request with its own lease.
    pub async fn acquire(self) -> Result<LockGuard, Error> {
        let body = self.body()?;
        let wait = self.begin_wait(&self.lease.0.client);
        let (session, job, hold) = (&self.lease.0, self.job.as_deref(), self.maximum_hold);
        let acquire =
            |body| acquire_in_session(Arc::clone(session), body, job, hold, false).boxed();
        let acquired = if self.waits_through_outages() {
            // After an unknown outcome, the session may hold the lock or wait for it, and so cannot ask again.
            let may_ask_again =
                |error: &Error| error.is_outage() && !matches!(error, Error::Unknown { .. });
            wait_through_outages(&session.client, body, may_ask_again, acquire).await
        } else {
            acquire(body).await
        };
        self.end_wait(&session.client, wait, acquired)
    }
}

async fn acquire_in_session(
    keep_alive: Arc<KeepAlive>,
    mut body: AcquireRequest,
    job: Option<&Job>,
    maximum_hold: Option<Duration>,
    owns_lease: bool,
) -> Result<LockGuard, Error> {
    let (client, secret) = (keep_alive.client.clone(), keep_alive.secret.clone());
    let session = keep_alive.view();
    session.check().map_err(Error::Lost)?;
    let request_id = new_request_id()?;
    body.lease = Some(secret.clone());
    body.request_id = Some(request_id);
    // If the cluster has lost the lease, for example in a restore, this request makes it anew.
    body.ttl_ms = Some(whole_milliseconds(keep_alive.ttl));
    body.owner.clone_from(&keep_alive.owner);
    let cancel = cancel_on_drop(&client, &secret, request_id, keep_alive.ttl);
    let position_before = *keep_alive.position.lock();
    let acquired = tokio::select! {
        biased;
        loss = session.lost() => Err(Error::Lost(loss)),
        acquired = client.acquire(&body, job, keep_alive.ttl) => acquired,
    };
    let acquired = match acquired {
        Ok(acquired) => acquired,
        // A lease that counts as lost may still live in the cluster, and get the locks.
        Err(error @ (Error::Unknown { .. } | Error::Lost(_))) => return Err(error),
        Err(error) => {
            ScopeGuard::into_inner(cancel);
            return Err(error);
        }
    };
    if acquired.granted.position < position_before {
        // A restore has set the positions back.
        *keep_alive.position.lock() = acquired.granted.position;
    }
    let grant = Grant {
        holds: acquired.holds.clone(),
        position: acquired.granted.position,
        received: client.now(),
    };
    // The session's local deadline applies only to a fresh grant with the session's TTL. Otherwise a renewal must
    // tell how long the lease lives, and what it holds.
    if !acquired.is_fresh || Duration::from_millis(acquired.granted.ttl_ms) != keep_alive.ttl {
        tokio::time::timeout(client.request_timeout, keep_alive.renew_early())
            .await
            .map_err(|_| Error::Unknown {
                lease: Some(secret),
                request_id: Some(request_id),
                failures: client.transport.failures(),
            })?
            .map_err(Error::LostBeforeUse)?;
    }
    let (view, hold) = (keep_alive.view_of(grant), maximum_hold);
    let guard = LockGuard::new(
        keep_alive,
        request_id,
        acquired.holds,
        view,
        owns_lease,
        hold,
    )?;
    ScopeGuard::into_inner(cancel);
    Ok(guard.with_attempt(acquired.attempt))
}

/// For how long a caller waits, across requests.
struct Patience<'a> {
    client: &'a Client,
    until: BootTime,
    waits: bool,
}

impl<'a> Patience<'a> {
    fn new(client: &'a Client, body: &AcquireRequest) -> Self {
        Self {
            client,
            until: client.now() + Duration::from_millis(body.wait_ms),
            waits: body.wait_ms > 0,
        }
    }

    /// Returns the `wait_ms` of a new request if one with `wait_ms` has ended early, and otherwise the error.
    async fn next_wait_ms(&self, wait_ms: u64, mut error: Error) -> Result<u64, Error> {
        let left = self.until.saturating_since(self.client.now());
        let was_last_try = self.waits && error.code() == Some(&ErrorCode::LockHeld);
        if !has_wait_ended_early(&error) && !was_last_try {
            return Err(error);
        }
        if left >= SHORTEST_NEW_WAIT && !was_last_try {
            tracing::info!(%error, "the wait returned early; retrying");
            let pause = SHORTEST_NEW_WAIT.mul_f64(rand::random::<f64>());
            tokio::time::sleep(pause).await;
            return Ok(whole_milliseconds(left.saturating_sub(pause)));
        }
        if let Error::Refused { problem } = &mut error {
            // The end of a lease does not say what blocks the lock, such as a restore. A try without waiting does.
            if wait_ms > 0 && !was_last_try && problem.code != ErrorCode::WaitTimeout {
                return Ok(0);
            }
            // For the caller, the lock was not free in time. The detail still tells how the last request has ended.
            problem.code = ErrorCode::WaitTimeout;
        }
        Err(error)
    }
}

fn is_wait_after_restore(problem: &Problem) -> bool {
    problem.code == ErrorCode::HeldBack || problem.reason == Some(BlockReason::Restored)
}

#[derive(Debug)]
struct Acquired {
    granted: GrantedResponse,
    /// The granted locks, in the order of the request.
    holds: Vec<LeaseHold>,
    /// When the attempt that was answered began.
    sent: BootTime,
    /// Whether the local deadline can be counted from `sent`, and no renewal is due yet.
    is_fresh: bool,
    attempt: Option<Attempt>,
}

impl Client {
    /// Repeats an acquire with the same ids until the cluster grants or refuses it.
    async fn acquire(
        &self,
        body: &AcquireRequest,
        job: Option<&Job>,
        ttl: Duration,
    ) -> Result<Acquired, Error> {
        let encode = |body: &AcquireRequest| match job {
            Some(job) => WireRequest::post(path::START, &job.body(body)?),
            None => WireRequest::post(path::ACQUIRE, body),
        };
        let encode_with_wait = |wait| {
            let mut body = body.clone();
            body.wait_ms = whole_milliseconds(wait);
            encode(&body)
        };
        let ids = Ids {
            lease: body.lease.clone(),
            request_id: body.request_id,
        };
        let wait = Duration::from_millis(body.wait_ms);
        let mut call = self.call(encode(body)?, Effect::OnceFor { wait }, ids);
        call.wait_end = Some(WaitEnd {
            at: self.now() + wait,
            encode: &encode_with_wait,
        });
        let (holds, granted, attempt, answer) = loop {
            let limit = if wait.is_zero() {
                AttemptLimit::for_quick_call(self.attempt_timeout)
            } else {
                poll_limit(ttl, self.attempt_timeout, call.endpoint_works())
            };
            let answer = call.next_answer(limit, &[]).await?;
            if answer.reply.status != 200 {
                tracing::debug!("still waiting");
                call.accept_answer(&answer);
                call.record_effect(answer.sent);
                continue;
            }
            let belongs = |granted: &GrantedResponse| granted_holds(body, granted).is_some();
            let decoded = match job {
                None => call.decode(&answer, belongs).await?.map(|it| (it, None)),
                Some(Job { run, .. }) => {
                    let belongs = |it: &StartedResponse| {
                        belongs(&it.granted) && it.attempt.is_some() == run.is_some()
                    };
                    call.decode(&answer, belongs).await?.map(|it| {
                        let attempt = run.clone().zip(it.attempt).map(|(run, number)| Attempt {
                            run,
                            number,
                            previous: it.previous_attempt,
                        });
                        (it.granted, attempt)
                    })
                }
            };
            if let Some((granted, attempt)) = decoded
                && let Some(holds) = granted_holds(body, &granted)
            {
                break (holds, granted, attempt, answer);
            }
        };
        let age = self.now().saturating_since(answer.sent);
        Ok(Acquired {
            holds,
            is_fresh: !answer.follows_unknown
                && is_fresh(
                    age,
                    granted.ttl_ms,
                    granted.remaining_ms,
                    granted.renew_after_ms,
                ),
            granted,
            sent: answer.sent,
            attempt,
        })
    }
}

/// Returns the granted locks in the order of the request, or `None` if the grant belongs to another request.
fn granted_holds(request: &AcquireRequest, granted: &GrantedResponse) -> Option<Vec<LeaseHold>> {
    let single = request.lock.iter().map(|name| (name, &request.mode));
    let several = request
        .locks
        .iter()
        .flatten()
        .map(|lock| (&lock.name, &lock.mode));
    let is_granted = |name: &&LockName| granted.locks.iter().any(|hold| hold.lock == **name);
    let chosen = match &request.one_of {
        Some(names) => Some((names.iter().find(is_granted)?, &None)),
        None => None,
    };
    let holds: Vec<LeaseHold> = single
        .chain(several)
        .chain(chosen)
        .map(|(name, mode)| {
            let mode = mode.clone().unwrap_or(LockMode::Exclusive);
            granted
                .locks
                .iter()
                .find(|hold| hold.lock == *name && hold.mode == mode)
                .cloned()
        })
        .collect::<Option<_>>()?;
    let belongs = request.lease.as_ref() == Some(&granted.lease)
        && granted.lease_id == granted.lease.id()
        && request.request_id == Some(granted.request_id)
        && holds.len() == granted.locks.len();
    belongs.then_some(holds)
}

/// Whether the client may queue again, because an outage or the cluster's limit for waits ended the wait. The client
/// must not queue again if an administrator has ended the lease.
fn has_wait_ended_early(error: &Error) -> bool {
    let (Error::Refused { problem } | Error::Lost(Loss::LeaseEnded(problem))) = error else {
        return matches!(error, Error::Lost(Loss::NotRenewed { .. }));
    };
    match problem.code {
        ErrorCode::LeaseEnded => problem.lease_end != Some(EndReason::LeaseRevokedById),
        ErrorCode::GrantEnded | ErrorCode::WaitTimeout | ErrorCode::LeaseNotFound => true,
        _ => false,
    }
}

/// Returns the time limits for one HTTP request of a wait. If a node hangs after granting the lock, the client must
/// notice long before the grant's TTL has passed. So each request ends within three quarters of the TTL. The first
/// request to a node that has not answered yet gets a short limit.
fn poll_limit(ttl: Duration, attempt_timeout: Duration, endpoint_works: bool) -> AttemptLimit {
    let first = attempt_timeout.min(ttl * 3 / 4);
    if !endpoint_works {
        return AttemptLimit {
            local: first,
            server: first * 3 / 4,
            longest: ttl * 3 / 4,
        };
    }
    let server = (ttl / 2).min(Duration::from_millis(MAX_HTTP_WAIT_MS));
    AttemptLimit {
        local: server + attempt_timeout.min(ttl / 4),
        server,
        longest: ttl * 3 / 4,
    }
}

/// Creates a request id. 64 random bits are enough, because the id only needs to be unique within one lease.
fn new_request_id() -> Result<RequestId, Error> {
    Ok(RequestId::new(format!("{:016x}", rand::random::<u64>()))?)
}

/// Returns a scope guard that cancels the acquire in the background when the scope guard is dropped.
fn cancel_on_drop(
    client: &Client,
    lease: &LeaseSecret,
    request_id: RequestId,
    ttl: Duration,
) -> ScopeGuard<(), impl FnOnce(()) + use<>> {
    let (client, lease) = (client.with_timeout(ttl), lease.clone());
    scopeguard::guard((), move |()| {
        let canceller = client.clone();
        let cancel = async move { canceller.cancel(&lease, &request_id).await };
        client.clean_up("cancel an abandoned acquire", cancel);
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn poll_limit_ends_before_a_hidden_grant_expires() {
        for ttl_ms in [1_000, 2_000, 5_000, 15_000, 60_000, 3_600_000] {
            let ttl = Duration::from_millis(ttl_ms);
            for well in [false, true] {
                let limit = poll_limit(ttl, Duration::from_secs(2), well);
                assert!(limit.local <= limit.longest, "TTL {ttl_ms}: {limit:?}");
                assert!(limit.longest <= ttl * 3 / 4, "TTL {ttl_ms}: {limit:?}");
                assert!(limit.server < limit.local, "TTL {ttl_ms}: {limit:?}");
                assert!(limit.server <= Duration::from_millis(MAX_HTTP_WAIT_MS));
            }
        }
    }
}
