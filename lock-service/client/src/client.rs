//! The client: one method for each route of the HTTP API.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use lock_api::{
    CancelRequest, CancelResponse, FenceQuery, FenceResponse, FencingToken, LeaseId, LeasePage,
    LeaseQuery, LeaseResponse, LeaseSecret, LeasesQuery, LockName, LockPage, LockResponse,
    LocksQuery, ReleaseRequest, ReleaseResponse, RequestId, ResponseBody, RevokeLeaseRequest,
    RevokeLeaseResponse, TraceParent, VersionResponse, path,
};
use serde::Serialize;
use tokio::sync::oneshot;
use tokio_util::task::TaskTracker;

use crate::observer::Observer;
use crate::renewal::{RenewalCall, Renewed};
use crate::renewal_loop::RenewalLoops;
use crate::retry::{Call, Effect, Ids};
use crate::transport::{Transport, WireRequest};
use crate::{BootTime, Endpoint, Error};

/// A client of one cluster. Cloning is cheap; clones share their connections.
///
/// Every method has a deadline (see [`ClientBuilder::request_timeout`](crate::ClientBuilder) and
/// [`Client::with_timeout`]) and repeats its request on other nodes until then. If you drop a method's future, the
/// client sends nothing more, but a request that was already sent may still take effect.
#[derive(Clone)]
pub struct Client {
    pub(crate) transport: Arc<Transport>,
    /// The requests that clean up after dropped futures and guards.
    pub(crate) background: TaskTracker,
    pub(crate) renewal_loops: Arc<RenewalLoops>,
    pub(crate) request_timeout: Duration,
    pub(crate) attempt_timeout: Duration,
    pub(crate) trace_parent: Option<TraceParent>,
    pub(crate) observers: Arc<[Observer]>,
    /// Whether this clone polls. Its calls then start no search for the cluster's leader.
    pub(crate) is_periodic: bool,
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Client")
            .field("endpoints", &self.transport.endpoints)
            .field("request_timeout", &self.request_timeout)
            .finish_non_exhaustive()
    }
}

impl Client {
    pub(crate) fn now(&self) -> BootTime {
        self.transport.clock.now()
    }

    /// Returns a clone of this client whose calls have a different timeout.
    #[must_use]
    pub fn with_timeout(&self, request_timeout: Duration) -> Self {
        Self {
            request_timeout,
            ..self.clone()
        }
    }

    /// Returns a clone of this client whose requests belong to a trace. Nodes that export traces add their spans to it.
    /// The renewals of held locks are not part of the trace, because they may continue for days. If `trace_parent` is
    /// `None`, the nodes decide whether to begin a trace.
    #[must_use]
    pub fn with_trace(&self, trace_parent: impl Into<Option<TraceParent>>) -> Self {
        Self {
            trace_parent: trace_parent.into(),
            ..self.clone()
        }
    }

    /// The cluster's nodes that this client knows.
    pub fn endpoints(&self) -> &[Endpoint] {
        &self.transport.endpoints
    }

    /// Waits at most `timeout` for the background requests, and returns whether all of them have finished. The client
    /// sends such a request (a cancel, a release or a revocation) when you drop a future or a guard. Call this method
    /// before the runtime stops.
    ///
    /// Cancellation safe: the requests continue if this future is dropped.
    pub async fn settle(&self, timeout: Duration) -> bool {
        self.background.close();
        let settled = tokio::time::timeout(timeout, self.background.wait())
            .await
            .is_ok();
        self.background.reopen();
        settled
    }

    /// Cleans up after a dropped future or guard: runs `request` in the background, on the caller's runtime if it
    /// has one. `what` describes the request for the log.
    pub(crate) fn clean_up<T>(
        &self,
        what: &'static str,
        request: impl Future<Output = Result<T, Error>> + Send + 'static,
    ) {
        let callers = tokio::runtime::Handle::try_current().ok();
        if let Some(runtime) = callers.or_else(|| self.renewal_loops.any_runtime()) {
            let task = async move {
                if let Err(error) = request.await {
                    tracing::warn!(%error, "cannot {what}; locks and waiting requests are removed when their lease \
                        expires");
                }
            };
            self.background.spawn_on(task, &runtime);
        }
    }

    /// Runs a release, cancel or revocation, and waits for its result for the request timeout, but not beyond `limit`.
    /// The timeout starts again whenever the client's queue of such requests moves. After it, or if this future is
    /// dropped, the request continues in the background.
    pub(crate) async fn clean_up_and_wait<T: Send + 'static>(
        &self,
        what: &'static str,
        limit: Duration,
        request: impl Future<Output = Result<T, Error>> + Send + 'static,
    ) -> Result<T, Error> {
        let (sender, mut result) = oneshot::channel();
        self.clean_up(what, async move {
            // If the caller no longer waits, `clean_up` gets the result and logs an error.
            sender.send(request.await).err().transpose()
        });
        let (mut since, latest) = (self.now(), self.now() + limit);
        loop {
            let end = (since + self.request_timeout).min(latest);
            let waited = tokio::time::timeout(end.saturating_since(self.now()), &mut result).await;
            let moved_at = *self.transport.repeatable_queue_moved_at.lock();
            match waited {
                Ok(Ok(result)) => return result,
                Err(_) if moved_at > since && end < latest => since = moved_at,
                _ => break,
            }
        }
        Err(Error::Unknown {
            lease: None,
            request_id: None,
            failures: self.transport.failures(),
        })
    }

    pub(crate) fn call(&self, request: WireRequest, effect: Effect, ids: Ids) -> Call<'_> {
        let request = WireRequest {
            trace_parent: self.trace_parent,
            ..request
        };
        let mut call = Call::new(&self.transport, request, effect, ids, self.request_timeout);
        call.is_periodic = self.is_periodic;
        call
    }

    /// Sends a request that does not wait in a queue. See [`Call::finish`].
    pub(crate) async fn send<T: ResponseBody>(
        &self,
        request: WireRequest,
        effect: Effect,
        ids: Ids,
        accepted: &[u16],
        belongs: impl Fn(&T) -> bool,
    ) -> Result<(T, BootTime), Error> {
        let call = self.call(request, effect, ids);
        call.finish(self.attempt_timeout, accepted, belongs).await
    }

    pub(crate) fn renewal_call(&self) -> RenewalCall {
        RenewalCall {
            transport: Arc::clone(&self.transport),
            request_timeout: self.request_timeout,
            attempt_timeout: self.attempt_timeout,
            shortest_attempt: Duration::ZERO,
            urgent: None,
            diagnoses: Vec::new(),
            trace_parent: self.trace_parent,
        }
    }

    pub(crate) async fn read<T: ResponseBody>(
        &self,
        path: impl Into<String>,
        query: &impl Serialize,
    ) -> Result<T, Error> {
        self.read_checked(path, query, |_| true).await
    }

    pub(crate) async fn read_checked<T: ResponseBody>(
        &self,
        path: impl Into<String>,
        query: &impl Serialize,
        belongs: impl Fn(&T) -> bool,
    ) -> Result<T, Error> {
        let request = WireRequest::get(path, query)?;
        let sent = self.send(request, Effect::Read, Ids::default(), &[], belongs);
        Ok(sent.await?.0)
    }

    pub(crate) async fn write<T: ResponseBody>(
        &self,
        path: &str,
        body: &impl Serialize,
    ) -> Result<T, Error> {
        self.write_checked(path, body, |_| true).await
    }

    pub(crate) async fn write_checked<T: ResponseBody>(
        &self,
        path: &str,
        body: &impl Serialize,
        belongs: impl Fn(&T) -> bool,
    ) -> Result<T, Error> {
        let request = WireRequest::post(path, body)?;
        let wait = Duration::ZERO;
        let sent = self.send(
            request,
            Effect::OnceFor { wait },
            Ids::default(),
            &[],
            belongs,
        );
        Ok(sent.await?.0)
    }

    /// Sends a request that ends a hold or a wait, which is safe to repeat at any later time.
    pub(crate) async fn send_repeatable<T: ResponseBody>(
        &self,
        path: &str,
        body: &impl Serialize,
        lease: &LeaseSecret,
        request_id: Option<RequestId>,
        belongs: impl Fn(&T) -> bool,
    ) -> Result<T, Error> {
        let ids = Ids {
            lease: Some(lease.clone()),
            request_id,
        };
        let request = WireRequest::post(path, body)?;
        let sent = self.send(request, Effect::Repeatable, ids, &[], belongs);
        Ok(sent.await?.0)
    }

    /// Renews a lease, and with it everything that it holds.
    ///
    /// # Errors
    /// [`Error::Refused`] with `lease_ended` or `lease_not_found` if there is nothing left to renew.
    /// After [`Error::Unknown`] the lease may have been renewed; do not rely on it.
    pub async fn renew(&self, lease: &LeaseSecret) -> Result<Renewed, Error> {
        let places = &self.transport.manual_renewals;
        let turn = self.transport.wait_for_turn(places, self.request_timeout);
        let _turn = turn
            .await
            .map_err(|failures| Error::Unavailable { failures })?;
        self.renewal_call().renew_one(lease, |_| true).await
    }

    /// Releases all of these grants, or none of them. A repeated release reports `was_held: false`, even if the client
    /// repeated it only because an answer was lost.
    ///
    /// # Errors
    /// [`Error::Refused`] with `token_stale` if the lease does not hold a lock under one of the fencing tokens. Then
    /// nothing has changed.
    ///
    /// Cancellation safe: if the future is dropped, the release may or may not happen. If it does not,
    /// the grants end with their lease.
    pub async fn release(
        &self,
        lease: &LeaseSecret,
        tokens: &[FencingToken],
    ) -> Result<ReleaseResponse, Error> {
        let belongs =
            |released: &ReleaseResponse| released.tokens.iter().map(|one| &one.token).eq(tokens);
        let (token, tokens) = match tokens {
            [token] => (Some(*token), None),
            tokens => (None, Some(tokens.to_vec())),
        };
        let body = ReleaseRequest {
            lease: lease.clone(),
            token,
            tokens,
        };
        self.send_repeatable(path::RELEASE, &body, lease, None, belongs)
            .await
    }

    /// Cancels an acquire. A waiting request leaves the queue. If the request was already granted, its locks are
    /// released.
    ///
    /// # Errors
    /// [`Error::Refused`] with `lease_not_found` if the cluster does not know the lease. After
    /// [`Error::Unknown`] the request may stay in the queue until its deadline.
    pub async fn cancel(
        &self,
        lease: &LeaseSecret,
        request_id: &RequestId,
    ) -> Result<CancelResponse, Error> {
        let body = CancelRequest {
            lease: lease.clone(),
            request_id: *request_id,
        };
        // The answer names neither the lease nor the request.
        self.send_repeatable(path::CANCEL, &body, lease, Some(*request_id), |_| true)
            .await
    }

    /// Ends a lease. This releases all its locks, and ends all its waits.
    ///
    /// # Errors
    /// [`Error::Refused`] with `lease_not_found` if the cluster does not know the lease. After
    /// [`Error::Unknown`] the lease may live until its TTL has passed.
    pub async fn revoke_lease(&self, lease: &LeaseSecret) -> Result<RevokeLeaseResponse, Error> {
        let body = RevokeLeaseRequest {
            lease: Some(lease.clone()),
            ..RevokeLeaseRequest::default()
        };
        let belongs = |revoked: &RevokeLeaseResponse| revoked.lease_id == lease.id();
        self.send_repeatable(path::REVOKE_LEASE, &body, lease, None, belongs)
            .await
    }

    /// Returns a lease: its owner, what it holds and what it waits for. Cancellation safe.
    ///
    /// # Errors
    /// [`Error::Refused`] with `lease_not_found` if the cluster does not know it.
    pub async fn lease(&self, id: LeaseId) -> Result<LeaseResponse, Error> {
        let belongs = |answer: &LeaseResponse| answer.lease.lease_id == id;
        self.read_checked(
            format!("{}/{id}", path::LEASES),
            &LeaseQuery::default(),
            belongs,
        )
        .await
    }

    /// Returns one page of all leases. Cancellation safe.
    pub async fn leases(&self, query: &LeasesQuery) -> Result<LeasePage, Error> {
        self.read(path::LEASES, query).await
    }

    /// Returns a lock: its holders and its queue. A free lock has no holders. Cancellation safe.
    pub async fn lock_view(&self, name: &LockName) -> Result<LockResponse, Error> {
        let query = LocksQuery {
            name: Some(name.clone()),
            ..LocksQuery::default()
        };
        let belongs = |answer: &LockResponse| answer.lock.lock == *name;
        self.read_checked(path::LOCKS, &query, belongs).await
    }

    /// Returns one page of the locks whose names begin with `prefix`. Cancellation safe.
    pub async fn locks(
        &self,
        prefix: &str,
        cursor: Option<String>,
        page_size: Option<u64>,
    ) -> Result<LockPage, Error> {
        let query = LocksQuery {
            prefix: Some(prefix.to_owned()),
            cursor,
            page_size,
            ..LocksQuery::default()
        };
        self.read(path::LOCKS, &query).await
    }

    /// Checks whether the lock is still held with this fencing token. Cancellation safe.
    ///
    /// # Errors
    /// See [`Error`]. The verdicts `superseded` and `unknown` are answers, not errors.
    pub async fn fence(
        &self,
        lock: &LockName,
        token: FencingToken,
    ) -> Result<FenceResponse, Error> {
        let query = FenceQuery {
            lock: lock.clone(),
            token,
            consistency: None,
        };
        let request = WireRequest::get(path::FENCE, &query)?;
        let belongs = |answer: &FenceResponse| answer.lock == *lock && answer.token == token;
        let sent = self.send(request, Effect::Read, Ids::default(), &[404, 409], belongs);
        Ok(sent.await?.0)
    }

    /// Returns the version of a node. Cancellation safe.
    pub async fn version(&self) -> Result<VersionResponse, Error> {
        self.read(path::VERSION, &()).await
    }
}

/// Converts a duration to milliseconds. Rounds up, so that a wait is never too short.
pub(crate) fn whole_milliseconds(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX)
}
