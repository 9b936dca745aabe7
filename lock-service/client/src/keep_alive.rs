//! Renews a lease in a background task, and tracks its local deadline. Guards and sessions use this module.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use lock_api::{ErrorCode, LeaseHold, LeaseSecret, Owner, Position, Problem};
use parking_lot::Mutex;
use tokio::sync::{Notify, SetOnce, watch};
use tokio::task::AbortHandle;
use tokio_util::sync::CancellationToken;

use crate::client::whole_milliseconds;
use crate::local_deadline::{fits, local_deadline, smallest_ttl};
use crate::session_grants::{Grant, SessionGrants, names_all, report_loss};
use crate::{BootTime, Client, Clock, Error, Loss, Renewed, Timer};

/// Whether a lock is held, as far as its holder knows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum HoldState {
    /// The lock is held at least until the local deadline. Each confirmed renewal moves the deadline.
    Held {
        /// The local deadline. Stop your work at this time, unless a renewal has moved it.
        deadline: BootTime,
    },
    /// The lock is lost. This state is final.
    Lost(Loss),
}

#[derive(Debug, Clone)]
struct LiveLease {
    /// The local deadline. The lease lives at least until then.
    deadline: BootTime,
    /// When the last confirmed renewal was sent.
    sent: BootTime,
}

type LeaseState = Result<LiveLease, Loss>;

/// A lease that the cluster has just created, with the settings for its [`KeepAlive`].
#[derive(Debug)]
pub(crate) struct NewLease {
    pub(crate) secret: LeaseSecret,
    /// How long its holder needs to stop.
    pub(crate) stop_time: Duration,
    /// When the client sent the request that created the lease.
    pub(crate) sent: BootTime,
    /// The position of its answer.
    pub(crate) position: Position,
    pub(crate) ttl: Duration,
    pub(crate) renew_after_ms: u64,
    pub(crate) owner: Option<Owner>,
    /// The locks that each renewal must name. Empty for a session, whose locks come and go.
    pub(crate) holds: Vec<LeaseHold>,
    /// Whether the deadline can be counted from `sent`. If not, the lease is renewed before anybody relies on it.
    pub(crate) is_fresh: bool,
    /// Whether to revoke the lease when its [`KeepAlive`] is dropped.
    pub(crate) revoke_on_drop: bool,
}

/// Renews a lease until this value is dropped.
#[derive(Debug)]
pub(crate) struct KeepAlive {
    pub(crate) client: Client,
    pub(crate) secret: LeaseSecret,
    pub(crate) ttl: Duration,
    pub(crate) stop_time: Duration,
    state: watch::Receiver<LeaseState>,
    task: AbortHandle,
    pub(crate) owner: Option<Owner>,
    grants: Arc<Mutex<SessionGrants>>,
    /// The position of the last answer that confirmed the lease. The next renewal must have a later one.
    pub(crate) position: Arc<Mutex<Position>>,
    renew_now: Arc<Notify>,
    revoke_on_drop: AtomicBool,
    stopped: CancellationToken,
}

impl KeepAlive {
    /// Starts to renew the lease. Unless `lease.is_fresh`, first renews it once, and fails with [`Error::Unknown`] if
    /// no node confirms this renewal in time.
    pub(crate) async fn start(client: &Client, lease: NewLease) -> Result<Self, Error> {
        let (stop_time, sent, ttl) = (lease.stop_time, lease.sent, lease.ttl);
        check_ttl(ttl, stop_time)?;
        let timers = [client.timer()?, client.timer()?];
        let mut renewer = Renewer {
            client: Client {
                attempt_timeout: (ttl / 6).min(client.attempt_timeout),
                ..client.clone()
            },
            lease: lease.secret.clone(),
            stop_time,
            renew_at: sent + renewal_period(ttl, lease.renew_after_ms),
            live: LiveLease {
                deadline: local_deadline(sent, ttl, stop_time),
                sent,
            },
            holds: lease.holds,
            grants: Arc::default(),
            position: Arc::new(Mutex::new(lease.position)),
            renew_now: Arc::default(),
            last_failure: None,
        };
        // The age of the answer is unknown. Only a renewal can tell how long the lease will live.
        if !lease.is_fresh {
            renewer.live.deadline = BootTime::since_boot(Duration::ZERO);
            renewer.renew_once(ttl).await?;
        }
        // Later renewals do not belong to the caller's trace, because they may continue for days.
        renewer.client.trace_parent = None;
        if client.now() >= renewer.live.deadline {
            return Err(Error::LostBeforeUse(renewer.not_renewed()));
        }
        let (sender, state) = watch::channel(Ok(renewer.live.clone()));
        let (grants, renew_now) = (Arc::clone(&renewer.grants), Arc::clone(&renewer.renew_now));
        let position = Arc::clone(&renewer.position);
        let task = tokio::spawn(renewer.run(sender, timers));
        Ok(Self {
            client: client.clone(),
            secret: lease.secret,
            ttl,
            stop_time,
            state,
            task: task.abort_handle(),
            revoke_on_drop: AtomicBool::new(lease.revoke_on_drop),
            owner: lease.owner,
            grants,
            position,
            renew_now,
            stopped: CancellationToken::new(),
        })
    }

    /// Returns a client and the lease's secret, for a release, cancel or revocation in the background. This client
    /// retries for one TTL, which is how long the lease can still live.
    pub(crate) fn clean_up_client(&self) -> (Client, LeaseSecret) {
        (self.client.with_timeout(self.ttl), self.secret.clone())
    }

    /// Creates a view of the lease.
    pub(crate) fn view(&self) -> View {
        View {
            clock: Arc::clone(&self.client.transport.clock),
            state: self.state.clone(),
            stopped: self.stopped.clone(),
            loss: Arc::default(),
            maximum_end: None,
        }
    }

    /// Creates the view of one grant of a session.
    pub(crate) fn view_of(&self, grant: Grant) -> View {
        let view = self.view();
        self.grants.lock().add(grant, &view.loss);
        view
    }

    /// Renews now. Returns when a renewal that was sent after this call is confirmed, or when the lease is lost.
    pub(crate) async fn renew_early(&self) -> Result<(), Loss> {
        let (asked, mut state) = (self.client.now(), self.state.clone());
        self.renew_now.notify_one();
        let is_done = |state: &LeaseState| !matches!(state, Ok(live) if live.sent < asked);
        let done = state.wait_for(is_done).await.map_err(|_| task_ended())?;
        done.clone().map(drop)
    }

    /// Lets the lease expire after this value is dropped, instead of revoking it.
    pub(crate) fn disable_revoke(&self) {
        self.revoke_on_drop.store(false, Ordering::Relaxed);
    }

    /// Stops renewing. From now on the lease counts as lost, even before the task has ended.
    pub(crate) fn stop(&self) {
        self.disable_revoke();
        self.stopped.cancel();
        self.task.abort();
    }
}

impl Drop for KeepAlive {
    fn drop(&mut self) {
        let must_revoke = *self.revoke_on_drop.get_mut() && self.state.borrow().is_ok();
        self.stop();
        if must_revoke {
            revoke_in_background(&self.client, &self.secret, self.ttl);
        }
    }
}

/// Ends a lease that nobody needs any more. If that fails, the lease ends after its TTL.
pub(crate) fn revoke_in_background(client: &Client, lease: &LeaseSecret, ttl: Duration) {
    let (revoker, lease) = (client.with_timeout(ttl), lease.clone());
    client.clean_up("revoke an abandoned lease", async move {
        revoker.revoke_lease(&lease).await
    });
}

/// Tells one holder whether the lease still holds the locks with the holder's fencing tokens.
#[derive(Debug, Clone)]
pub(crate) struct View {
    clock: Arc<dyn Clock>,
    state: watch::Receiver<LeaseState>,
    stopped: CancellationToken,
    /// The loss of this holder's locks, while the lease may live on.
    loss: Arc<SetOnce<Loss>>,
    /// The end of the [maximum hold](crate::LockRequest::maximum_hold).
    pub(crate) maximum_end: Option<BootTime>,
}

impl View {
    /// Returns a copy of this view whose first `next_state` returns immediately.
    pub(crate) fn mark_unseen(&self) -> Self {
        let mut view = self.clone();
        view.state.mark_changed();
        view
    }

    /// Reports a loss to this view and its copies.
    pub(crate) fn lose(&self, loss: Loss) {
        report_loss(&self.loss, loss);
    }

    /// Returns the local deadline, or the loss. Reads the clock, so the result is right even after a pause.
    pub(crate) fn check(&self) -> Result<BootTime, Loss> {
        let now = self.clock.now();
        if self.maximum_end.is_some_and(|end| end <= now) {
            return Err(Loss::HeldTooLong);
        }
        // A renewal first reports missing locks, and then moves the deadline. So read the deadline first.
        let state = self.state.borrow().clone();
        if let Some(loss) = self.loss.get() {
            return Err(loss.clone());
        }
        let deadline = state?.deadline;
        // `has_changed` fails once the renewing task has ended.
        if self.stopped.is_cancelled() || self.state.has_changed().is_err() {
            return Err(task_ended());
        }
        if now < deadline {
            Ok(self.maximum_end.map_or(deadline, |end| end.min(deadline)))
        } else {
            Err(Loss::NotRenewed { last_failure: None })
        }
    }

    pub(crate) async fn next_state(&mut self) -> HoldState {
        let before = self.clone();
        tokio::select! {
            biased;
            loss = before.lost() => HoldState::Lost(loss),
            // If the channel is closed, `check` says so.
            _ = self.state.changed() => match self.check() {
                Ok(deadline) => HoldState::Held { deadline },
                Err(loss) => HoldState::Lost(loss),
            }
        }
    }

    /// Waits for the loss. Cancellation safe.
    pub(crate) async fn lost(&self) -> Loss {
        let mut state = self.state.clone();
        tokio::select! {
            biased;
            loss = self.loss.wait() => loss.clone(),
            lost = state.wait_for(Result::is_err) => match lost.as_deref() {
                Ok(Err(loss)) => loss.clone(),
                _ => task_ended(),
            },
            () = self.stopped.cancelled() => task_ended(),
        }
    }
}

fn task_ended() -> Loss {
    Loss::NotRenewed {
        last_failure: Some("the lease is no longer renewed".to_owned()),
    }
}

struct Renewer {
    client: Client,
    lease: LeaseSecret,
    stop_time: Duration,
    renew_at: BootTime,
    renew_now: Arc<Notify>,
    live: LiveLease,
    holds: Vec<LeaseHold>,
    grants: Arc<Mutex<SessionGrants>>,
    position: Arc<Mutex<Position>>,
    last_failure: Option<String>,
}

impl Renewer {
    /// Renews until the lease is lost.
    async fn run(mut self, state: watch::Sender<LeaseState>, timers: [Box<dyn Timer>; 2]) {
        let [mut deadline_timer, mut renewal_timer] = timers;
        let loss = loop {
            let deadline = self.live.deadline;
            let step = tokio::select! {
                // The deadline comes first and needs nothing but the clock.
                biased;
                () = deadline_timer.sleep_until(deadline) => {
                    // A timer may end early.
                    if self.client.now() >= deadline { Err(self.not_renewed()) } else { continue }
                }
                step = self.renew(&mut *renewal_timer) => step,
            };
            match step {
                Err(loss) => break loss,
                Ok(()) => drop(state.send_replace(Ok(self.live.clone()))),
            }
        };
        tracing::debug!(%loss, "lease lost");
        drop(state.send_replace(Err(loss)));
        // Keep the channel open, so that every receiver sees the loss.
        state.closed().await;
    }

    /// Waits until a renewal is due, and retries until one is confirmed. The caller drops this future at the deadline.
    async fn renew(&mut self, timer: &mut dyn Timer) -> Result<(), Loss> {
        loop {
            tokio::select! {
                () = timer.sleep_until(self.renew_at) => {}
                () = self.renew_now.notified() => self.renew_at = self.client.now(),
            }
            // Each call ends after the usual request timeout, and does not run until the local deadline. So
            // `last_failure` already has a reason when the local deadline passes.
            match self.send_renewal(&self.client).await {
                // Once the deadline has passed the lease is lost, even if a confirmation arrives.
                Ok(_) if self.client.now() >= self.live.deadline => return Err(self.not_renewed()),
                Ok(renewed) => return self.confirm(&renewed),
                Err(Error::Refused { problem }) if has_ended(&problem) => {
                    return Err(Loss::LeaseEnded(problem));
                }
                Err(error) => {
                    tracing::debug!(%error, "renewal failed");
                    self.last_failure = Some(error.to_string());
                    self.renew_at = self.client.now() + self.client.attempt_timeout / 4;
                }
            }
        }
    }

    /// Renews a new lease whose local deadline is not known yet.
    async fn renew_once(&mut self, ttl: Duration) -> Result<(), Error> {
        let client = self
            .client
            .with_timeout(self.client.request_timeout.min(ttl));
        match self.send_renewal(&client).await {
            Ok(renewed) => self.confirm(&renewed).map_err(Error::LostBeforeUse),
            Err(Error::Refused { problem }) if has_ended(&problem) => {
                Err(Error::LostBeforeUse(Loss::LeaseEnded(problem)))
            }
            // The grant may still exist. `Unavailable` would wrongly say that the request had no effect.
            Err(Error::Unavailable { failures } | Error::Unknown { failures, .. }) => {
                Err(Error::Unknown {
                    lease: Some(self.lease.clone()),
                    request_id: None,
                    failures,
                })
            }
            Err(error) => Err(error),
        }
    }

    async fn send_renewal(&self, client: &Client) -> Result<Renewed, Error> {
        let is_new = |position| position > *self.position.lock();
        client.renew_checked(&self.lease, is_new).await
    }

    /// Moves the deadline after an executed renewal, unless the answer came too late.
    fn confirm(&mut self, renewed: &Renewed) -> Result<(), Loss> {
        let renewal = &renewed.response.renewal;
        if !names_all(renewed, &self.holds) {
            return Err(Loss::NotHeld);
        }
        self.grants.lock().record_renewal(renewed);
        *self.position.lock() = renewed.response.position;
        let ttl = Duration::from_millis(renewal.ttl_ms.min(renewal.remaining_ms));
        let deadline = local_deadline(renewed.sent, ttl, self.stop_time);
        if self.client.now() >= deadline {
            return Err(self.not_renewed());
        }
        // The deadline can move back: a lease that the cluster has made anew may have a shorter TTL.
        self.live.deadline = deadline;
        self.live.sent = renewed.sent;
        self.renew_at = renewed.sent + renewal_period(ttl, renewal.renew_after_ms);
        self.last_failure = None;
        Ok(())
    }

    fn not_renewed(&self) -> Loss {
        Loss::NotRenewed {
            last_failure: self.last_failure.clone(),
        }
    }
}

fn has_ended(problem: &Problem) -> bool {
    matches!(
        problem.code,
        ErrorCode::LeaseEnded | ErrorCode::LeaseNotFound
    )
}

/// Returns the time between two renewals: what the cluster asks for, but from a twentieth to a third of the TTL.
fn renewal_period(ttl: Duration, renew_after_ms: u64) -> Duration {
    Duration::from_millis(renew_after_ms).clamp(ttl / 20, ttl / 3)
}

/// Rejects a TTL that is too short for the safety margin, the stop time and one renewal.
pub(crate) fn check_ttl(ttl: Duration, stop_time: Duration) -> Result<(), Error> {
    if fits(ttl, stop_time) {
        return Ok(());
    }
    Err(Error::TtlTooShort {
        ttl_ms: whole_milliseconds(ttl),
        stop_time_ms: whole_milliseconds(stop_time),
        smallest_ttl_ms: whole_milliseconds(smallest_ttl(stop_time)),
    })
}
