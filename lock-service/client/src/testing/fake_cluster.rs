//! A cluster in memory. The real client runs on it, through [`ClientBuilder::exchange`].

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use futures::future::BoxFuture;
use lock_api::{
    AcquireRequest, CancelRequest, ErrorCode, HistoryQuery, LeaseSecret, Problem, RequestId,
    StartRequest, path,
};
use parking_lot::Mutex;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, timeout_at};

use super::fake_table::{Answer, FakeTable, Holder, refuse, refuse_to_imitate};
use crate::{
    BootTime, BootTimer, Client, ClientBuilder, Clock, Endpoint, Exchange, NoReply,
    ObservationKind, Timer, WireReply, WireRequest,
};

/// How often [`FakeCluster::lose`] makes the clients renew, until the guard knows of its loss.
const RENEWAL_INTERVAL: Duration = Duration::from_millis(1);
const LOSS_TIMEOUT: Duration = Duration::from_secs(60);
/// After this time, a wait ends, and the client asks again.
const LONGEST_WAIT: Duration = Duration::from_secs(24 * 60 * 60);

/// A cluster for unit tests, without a process or a socket. It imitates exclusive locks, which never expire, and jobs.
/// A minimum hold follows tokio's clock, and all dates are 0. Waiters are served in no particular order.
/// It refuses other requests; use a [`TestNode`](super::TestNode) for them.
#[derive(Clone, Default)]
pub struct FakeCluster(Arc<Shared>);

#[derive(Default)]
struct Shared {
    table: Mutex<FakeTable>,
    wait_ends: Mutex<BTreeMap<Option<RequestId>, Instant>>,
    /// Is notified when a lock may have become free.
    freed: Notify,
    /// Ends all timers of the clients early, so that they renew at once.
    renew_now: watch::Sender<()>,
    /// The fencing tokens of the guards that believe that they hold their locks.
    guards: Mutex<BTreeSet<u64>>,
}

impl fmt::Debug for FakeCluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FakeCluster").finish_non_exhaustive()
    }
}

impl FakeCluster {
    /// Creates a cluster in which all locks are free.
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns a client of this cluster.
    #[expect(clippy::expect_used, reason = "the settings are constant")]
    pub fn client(&self) -> Client {
        self.client_builder().build().expect("valid settings")
    }

    /// Returns the settings of a client of this cluster, for example to add an observer.
    pub fn client_builder(&self) -> ClientBuilder {
        let shared = Arc::clone(&self.0);
        Client::builder()
            .endpoints(["fake-cluster"])
            .exchange(self.clone())
            .clock(FakeClock(self.0.renew_now.clone()))
            .observer(move |observation| {
                let Some(token) = observation.token else {
                    return;
                };
                if observation.kind == ObservationKind::Acquired {
                    shared.guards.lock().insert(token.0);
                } else {
                    shared.guards.lock().remove(&token.0);
                }
            })
    }

    /// From now on, somebody else holds this lock.
    ///
    /// # Panics
    /// If the lock is held.
    pub fn hold(&self, name: &str) {
        let holders = &mut self.0.table.lock().holders;
        assert!(!holders.contains_key(name), "{name:?} is already held");
        holders.insert(name.to_owned(), Holder::SomebodyElse);
    }

    /// Ends a [`FakeCluster::hold`].
    ///
    /// # Panics
    /// If there is none.
    pub fn free(&self, name: &str) {
        let holders = &mut self.0.table.lock().holders;
        let is_held = matches!(holders.get(name), Some(Holder::SomebodyElse));
        assert!(is_held, "`hold` was not called for {name:?}");
        holders.remove(name);
        self.0.freed.notify_waiters();
    }

    /// Takes this lock away from the program, with all other locks of its lease. When this returns, the guards report
    /// the loss, and the locks are free, except for a minimum hold.
    ///
    /// # Panics
    /// If the program does not hold the lock.
    pub async fn lose(&self, name: &str) {
        let tokens = self.0.table.lock().end_lease_of(name).unwrap_or_default();
        assert!(!tokens.is_empty(), "the application does not hold {name:?}");
        let deadline = Instant::now() + LOSS_TIMEOUT;
        while tokens.iter().any(|it| self.0.guards.lock().contains(it)) {
            assert!(
                Instant::now() < deadline,
                "the guard of {name:?} does not renew"
            );
            self.0.renew_now.send_replace(());
            tokio::time::sleep(RENEWAL_INTERVAL).await;
        }
        self.0.freed.notify_waiters();
    }

    /// Whether the program or somebody else holds this lock.
    pub fn is_held(&self, name: &str) -> bool {
        self.0.table.lock().holders.contains_key(name)
    }

    async fn answer(&self, request: &WireRequest) -> Answer {
        fn read<T: DeserializeOwned>(request: &WireRequest) -> Result<T, Box<Problem>> {
            serde_json::from_slice(request.body.as_deref().unwrap_or_default()).map_err(invalid)
        }
        fn invalid(error: impl fmt::Display) -> Box<Problem> {
            Problem::new(ErrorCode::InvalidRequest, error.to_string()).into()
        }
        #[derive(Deserialize)]
        struct OfLease {
            lease: LeaseSecret,
            ttl_ms: Option<u64>,
            token: Option<u64>,
            tokens: Option<Vec<u64>>,
        }
        if request.path == path::ACQUIRE {
            let body = read(request)?;
            return self
                .acquire(&body, request, |table| table.acquire(&body))
                .await;
        }
        if request.path == path::START {
            let (body, once) = read::<StartRequest>(request)?
                .into_parts()
                .map_err(invalid)?;
            return self
                .acquire(&body, request, |table| table.start(&body, once.as_ref()))
                .await;
        }
        if let Some(query) = request.path.strip_prefix(&format!("{}?", path::HISTORY)) {
            let query: HistoryQuery = serde_urlencoded::from_str(query).map_err(invalid)?;
            let history = self
                .0
                .table
                .lock()
                .jobs
                .history(query.lock, query.run.as_ref());
            return Ok(serde_json::json!(history));
        }
        let mut table = self.0.table.lock();
        let answer = match &*request.path {
            path::RENEW => return table.renew(&read(request)?),
            path::UPDATE => return table.update(&read(request)?),
            path::LEASES if request.body.is_some() => {
                let OfLease { lease, ttl_ms, .. } = read(request)?;
                return table.create_lease(&lease, ttl_ms);
            }
            path::RELEASE => {
                let body: OfLease = read(request)?;
                let tokens = body.tokens.as_deref().unwrap_or(body.token.as_slice());
                table.release(body.lease.id(), tokens)
            }
            path::FINISH => table.finish(&read(request)?)?,
            path::CANCEL => {
                let CancelRequest { lease, request_id } = read(request)?;
                table.cancel(lease.id(), request_id)
            }
            path::REVOKE_LEASE => table.revoke(read::<OfLease>(request)?.lease.id()),
            path => return refuse_to_imitate(path),
        };
        self.0.freed.notify_waiters();
        Ok(answer)
    }

    /// Calls `grant` until it finds the locks free, for at most the timeout of `sent`. The client then repeats the request,
    /// until its wait is over.
    async fn acquire(
        &self,
        request: &AcquireRequest,
        sent: &WireRequest,
        grant: impl Fn(&mut FakeTable) -> Answer,
    ) -> Answer {
        let (now, limit) = (Instant::now(), sent.server_timeout);
        let wait_end = *self
            .0
            .wait_ends
            .lock()
            .entry(request.request_id)
            .or_insert(now + Duration::from_millis(request.wait_ms).min(LONGEST_WAIT));
        let end = limit.map_or(wait_end, |limit| wait_end.min(now + limit));
        loop {
            let freed = self.0.freed.notified();
            match grant(&mut self.0.table.lock()) {
                Err(problem) if problem.code == ErrorCode::LockHeld && request.wait_ms > 0 => {}
                answer => return answer,
            }
            let unblocked = self.0.table.lock().next_unblocking().filter(|at| *at < end);
            match timeout_at(unblocked.unwrap_or(end), freed).await {
                Ok(()) => {}
                Err(_) if unblocked.is_some() => {}
                Err(_) if end < wait_end => {
                    return refuse(ErrorCode::StillWaiting, "still waiting");
                }
                Err(_) => return refuse(ErrorCode::WaitTimeout, "the lock was not free in time"),
            }
        }
    }
}

impl Exchange for FakeCluster {
    fn send<'a>(
        &'a self,
        _endpoint: &'a Endpoint,
        request: &'a WireRequest,
    ) -> BoxFuture<'a, Result<WireReply, NoReply>> {
        Box::pin(async move {
            Ok(match self.answer(request).await {
                Ok(body) => WireReply::complete(200, body.to_string()),
                Err(problem) => {
                    WireReply::complete(problem.status, serde_json::json!(problem).to_string())
                }
            })
        })
    }
}

#[derive(Debug)]
struct FakeClock(watch::Sender<()>);

#[derive(Debug)]
struct FakeTimer {
    timer: BootTimer,
    renew_now: watch::Receiver<()>,
}

impl Clock for FakeClock {
    fn now(&self) -> BootTime {
        BootTime::now()
    }

    fn timer(&self) -> io::Result<Box<dyn Timer>> {
        Ok(Box::new(FakeTimer {
            timer: BootTimer::new()?,
            renew_now: self.0.subscribe(),
        }))
    }
}

impl Timer for FakeTimer {
    fn sleep_until(&mut self, deadline: BootTime) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            tokio::select! {
                () = self.timer.sleep_until(deadline) => {}
                Ok(()) = self.renew_now.changed() => {}
            }
        })
    }
}
