//! Acquires locks. One wait can span several HTTP requests. If the caller goes away, the client cancels the request in
//! the background.

use std::sync::Arc;
use std::time::Duration;

use lock_api::{
    AcquireRequest, EndReason, ErrorCode, GrantedResponse, InvalidText, LeaseHold, LeaseSecret,
    LockMode, LockName, LockRequest as WireLock, LockValue, MAX_HTTP_WAIT_MS, Owner, RequestId,
    path,
};
use scopeguard::ScopeGuard;

use crate::client::whole_milliseconds;
use crate::keep_alive::{KeepAlive, NewLease, check_ttl};
use crate::retry::{AttemptLimit, Effect, Ids};
use crate::session::{Session, SessionRequest, new_lease_secret};
use crate::transport::WireRequest;
use crate::{BootTime, Client, Error, LockGuard, Loss};

/// If a wait ended early, the client queues again, but only if at least this much of the wait is left.
const SHORTEST_NEW_WAIT: Duration = Duration::from_secs(1);

/// A [`LockRequest`] with the lease of a [`Session`](crate::Session), whose TTL, owner and stop time are
/// already set.
#[derive(Debug, Clone)]
pub struct SessionLease(Arc<KeepAlive>);

/// Says which locks to acquire, and how. Nothing is sent before `acquire`. By default, the locks get a lease of their
/// own. This lease ends with the locks, and has the same default settings as a session.
#[derive(Debug, Clone)]
#[must_use = "nothing is taken before `acquire`"]
pub struct LockRequest<L = SessionRequest> {
    lease: L,
    locks: Vec<WireLock>,
    /// The first name that is not allowed.
    invalid_name: Option<InvalidText>,
    /// The request without its locks, lease and ids.
    body: AcquireRequest,
    maximum_hold: Option<Duration>,
}

impl Client {
    /// Requests a lock with a lease of its own. By default it is exclusive, has a TTL of 15 s, and is
    /// tried once.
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
        LockRequest::new(name, self.session())
    }
}

impl Session {
    /// Requests a lock with this session's lease.
    pub fn lock(&self, name: impl Into<String>) -> LockRequest<SessionLease> {
        LockRequest::new(name, SessionLease(Arc::clone(&self.keep_alive)))
    }
}

impl<L> LockRequest<L> {
    fn new(name: impl Into<String>, lease: L) -> Self {
        let request = Self {
            lease,
            locks: Vec::new(),
            invalid_name: None,
            body: AcquireRequest::default(),
            maximum_hold: None,
        };
        request.and(name)
    }

    /// Acquires another lock as well: all of them at once, or none. It is exclusive unless the next call
    /// changes that. No name may appear twice.
    pub fn and(mut self, name: impl Into<String>) -> Self {
        match LockName::new(name.into()) {
            Ok(name) => self.locks.push(WireLock::exclusive(name)),
            Err(error) => {
                self.invalid_name.get_or_insert(error);
            }
        }
        self
    }

    /// Shares the lock that was named last with other shared holders.
    pub fn shared(self) -> Self {
        self.in_mode(LockMode::Shared, None, None)
    }

    /// Takes `permits` of the `limit` permits of the lock that was named last. All holders and waiters must give the
    /// same limit. Fencing tokens of permits cannot be compared by a guarded resource.
    pub fn permits(self, permits: u32, limit: u32) -> Self {
        self.in_mode(LockMode::Permits, Some(permits), Some(limit))
    }

    fn in_mode(mut self, mode: LockMode, permits: Option<u32>, limit: Option<u32>) -> Self {
        if let Some(last) = self.locks.last_mut() {
            (last.mode, last.permits, last.limit) = (Some(mode), permits, limit);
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

    /// How long nobody can get the locks after the lease has expired or was ended by somebody else;
    /// zero by default.
    pub fn lock_delay(mut self, delay: Duration) -> Self {
        self.body.lock_delay_ms = Some(whole_milliseconds(delay)).filter(|ms| *ms > 0);
        self
    }

    /// How long nobody else can get the locks after the grant, even if they are released or lost earlier;
    /// zero by default. This keeps a short cron job from running again on a machine whose clock is late. Only for
    /// exclusive locks. [`LockGuard::cancel`] ends it.
    pub fn minimum_hold(mut self, hold: Duration) -> Self {
        self.body.minimum_hold_ms = Some(whole_milliseconds(hold)).filter(|ms| *ms > 0);
        self
    }

    /// The longest time for which you may hold the locks; without a limit by default. Then the guard reports the loss,
    /// and the client releases the locks after the stop time. So a job that hangs does not keep others out.
    pub fn maximum_hold(mut self, hold: Duration) -> Self {
        self.maximum_hold = Some(hold);
        self
    }

    /// The request without lease and ids.
    fn body(&self) -> Result<AcquireRequest, Error> {
        if let Some(error) = &self.invalid_name {
            return Err(error.clone().into());
        }
        let mut body = self.body.clone();
        match self.locks.as_slice() {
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

    /// How long the holder needs to stop its work after [`LockGuard::lost`] has returned; 1 s by
    /// default. The local deadline is earlier by this time.
    pub fn stop_time(mut self, stop_time: Duration) -> Self {
        self.lease = self.lease.stop_time(stop_time);
        self
    }

    /// Acquires the locks and keeps them until they are released, dropped or lost. If an answer is lost,
    /// the same request is repeated on other nodes. If the locks were granted after a wait, or the
    /// answer was repeated, the lease is renewed once before this returns: only a renewal tells how old
    /// the grant is.
    ///
    /// # Errors
    /// [`Error::Refused`] with `lock_held` or `wait_timeout` if a lock was not free in time;
    /// [`Error::Unavailable`] if no node could serve the request; [`Error::Unknown`] if no answer
    /// arrived in time; [`Error::TtlTooShort`] if the TTL has no room for the margin, the stop time and
    /// one renewal; [`Error::LostBeforeUse`] if the first renewal found the locks lost;
    /// [`Error::InvalidText`] for an invalid name.
    ///
    /// Cancellation safe: if the future is dropped or fails with [`Error::Unknown`], the client cancels
    /// the request in the background, which releases a grant. If that fails too, the request ends with
    /// its wait, and the grant with its TTL. See [`Client::settle`].
    pub async fn acquire(self) -> Result<LockGuard, Error> {
        let mut body = self.body()?;
        let SessionRequest {
            client,
            ttl,
            stop_time,
            owner,
        } = self.lease;
        check_ttl(ttl, stop_time)?;
        body.ttl_ms = Some(whole_milliseconds(ttl));
        body.owner = owner;
        let wait_until = client.now() + Duration::from_millis(body.wait_ms);
        // Each round is a new request with a new lease. There is a second round only if the cluster ended the wait
        // early.
        let (secret, request_id, cancel, acquired) = loop {
            let (secret, request_id) = (new_lease_secret(), new_request_id()?);
            body.lease = Some(secret.clone());
            body.request_id = Some(request_id);
            let cancel = cancel_on_drop(&client, &secret, request_id, ttl);
            let error = match client.acquire(&body, ttl).await {
                Ok(acquired) => break (secret, request_id, cancel, acquired),
                Err(error) => error,
            };
            if !matches!(error, Error::Unknown { .. }) {
                ScopeGuard::into_inner(cancel);
            }
            let left = wait_until.saturating_since(client.now());
            if left < SHORTEST_NEW_WAIT || !is_wait_over(&error) {
                return Err(error);
            }
            tracing::info!(%error, "the wait ended early; asking again");
            let pause = SHORTEST_NEW_WAIT.mul_f64(rand::random::<f64>());
            tokio::time::sleep(pause).await;
            body.wait_ms = whole_milliseconds(left.saturating_sub(pause));
        };
        let (holds, sent) = (acquired.holds, acquired.sent);
        let lease = NewLease {
            secret,
            stop_time,
            sent,
            ttl: Duration::from_millis(acquired.granted.ttl_ms),
            renew_after_ms: acquired.granted.renew_after_ms,
            holds: holds.iter().map(|hold| hold.token).collect(),
            is_fresh: acquired.at_once,
            // The lease ends when its locks are released.
            revoke_on_drop: false,
        };
        let keep_alive = KeepAlive::start(&client, lease).await;
        let keep_alive = keep_alive.map_err(|error| match error {
            Error::Unknown {
                lease, failures, ..
            } => Error::Unknown {
                lease,
                request_id: Some(request_id),
                failures,
            },
            error => error,
        })?;
        let (keep_alive, hold) = (Arc::new(keep_alive), self.maximum_hold);
        let guard = LockGuard::new(keep_alive, request_id, holds, sent, true, hold)?;
        ScopeGuard::into_inner(cancel);
        Ok(guard)
    }
}

impl LockRequest<SessionLease> {
    /// Acquires the locks with the session's lease. The session is renewed during the wait. If the session
    /// is lost, the wait ends.
    ///
    /// # Errors
    /// Those of a request with a lease of its own, and [`Error::Lost`] if the session was lost.
    /// `already_held` and `already_waiting` if the session holds one of the locks or waits for it.
    ///
    /// Cancellation safe in the same way.
    pub async fn acquire(self) -> Result<LockGuard, Error> {
        let mut body = self.body()?;
        let keep_alive = self.lease.0;
        let (client, secret) = (keep_alive.client.clone(), keep_alive.secret.clone());
        let session = keep_alive.view(&[], client.now());
        session.check().map_err(Error::Lost)?;
        let request_id = new_request_id()?;
        body.lease = Some(secret.clone());
        body.request_id = Some(request_id);
        let cancel = cancel_on_drop(&client, &secret, request_id, keep_alive.ttl);
        let acquired = tokio::select! {
            biased;
            loss = session.lost() => Err(Error::Lost(loss)),
            acquired = client.acquire(&body, keep_alive.ttl) => acquired,
        };
        if !matches!(acquired, Err(Error::Unknown { .. })) {
            ScopeGuard::into_inner(cancel);
        }
        // The session's own deadline covers the grant, as they share the lease. This answer moves no
        // deadline.
        let (holds, granted_at) = (acquired?.holds, client.now());
        let hold = self.maximum_hold;
        LockGuard::new(keep_alive, request_id, holds, granted_at, false, hold)
    }
}

#[derive(Debug)]
struct Acquired {
    granted: GrantedResponse,
    /// In the order of the request.
    holds: Vec<LeaseHold>,
    /// When the attempt that was answered began.
    sent: BootTime,
    /// Whether the first attempt that can have had an effect was granted immediately. Only then can a
    /// local deadline be counted from `sent`.
    at_once: bool,
}

impl Client {
    /// Sends an acquire with all its ids, until the cluster has decided.
    async fn acquire(&self, body: &AcquireRequest, ttl: Duration) -> Result<Acquired, Error> {
        let request = WireRequest::post(path::ACQUIRE, body)?;
        let ids = Ids {
            lease: body.lease.clone(),
            request_id: body.request_id,
        };
        let wait = Duration::from_millis(body.wait_ms);
        let mut call = self.call(request, Effect::OnceFor { wait }, ids);
        let (granted, answer) = loop {
            let limit = if wait.is_zero() {
                AttemptLimit::for_quick_call(self.attempt_timeout)
            } else {
                poll_limit(ttl, self.attempt_timeout, call.endpoint_is_well())
            };
            let answer = call.next_answer(limit, &[]).await?;
            if answer.reply.status != 200 {
                tracing::debug!("still waiting");
                call.record_effect(answer.sent);
            } else if let Some::<GrantedResponse>(granted) = call.decode(&answer).await? {
                break (granted, answer);
            }
        };
        let several = body.locks.iter().flatten().map(|lock| &lock.name);
        let holds = body.lock.iter().chain(several).map(|name| {
            let hold = granted.locks.iter().find(|hold| hold.lock == *name);
            hold.cloned().ok_or(Error::LostBeforeUse(Loss::NotHeld))
        });
        Ok(Acquired {
            holds: holds.collect::<Result<_, _>>()?,
            at_once: answer.first_effect && granted.position == granted.queued_position,
            granted,
            sent: answer.sent,
        })
    }
}

/// Whether the wait has ended although nobody decided that: after an outage, or because the cluster's settings allow no
/// longer wait. Then the client may queue again. If an administrator has ended the lease, it must not.
fn is_wait_over(error: &Error) -> bool {
    let Error::Refused { problem } = error else {
        return false;
    };
    match problem.code {
        ErrorCode::LeaseEnded => problem.lease_end != Some(EndReason::LeaseRevokedById),
        ErrorCode::GrantEnded | ErrorCode::WaitTimeout => true,
        _ => false,
    }
}

/// How long one HTTP request of a wait may take. If a node hangs after granting the lock, the client must
/// notice long before the grant's TTL has passed. So each request ends within three quarters of the TTL,
/// and the first one on a node that has not answered yet is short.
fn poll_limit(ttl: Duration, attempt_timeout: Duration, endpoint_is_well: bool) -> AttemptLimit {
    let first = attempt_timeout.min(ttl * 3 / 4);
    if !endpoint_is_well {
        return AttemptLimit {
            here: first,
            server: first * 3 / 4,
            longest: ttl * 3 / 4,
        };
    }
    let server = (ttl / 2).min(Duration::from_millis(MAX_HTTP_WAIT_MS));
    AttemptLimit {
        here: server + attempt_timeout.min(ttl / 4),
        server,
        longest: ttl * 3 / 4,
    }
}

/// A new request id: 64 random bits, as it only needs to be unique within one lease.
fn new_request_id() -> Result<RequestId, Error> {
    Ok(RequestId::new(format!("{:016x}", rand::random::<u64>()))?)
}

/// Cancels an acquire in the background if its caller goes away before it is decided.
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
                assert!(limit.here <= limit.longest, "TTL {ttl_ms}: {limit:?}");
                assert!(limit.longest <= ttl * 3 / 4, "TTL {ttl_ms}: {limit:?}");
                assert!(limit.server < limit.here, "TTL {ttl_ms}: {limit:?}");
                assert!(limit.server <= Duration::from_millis(MAX_HTTP_WAIT_MS));
            }
        }
    }
}
