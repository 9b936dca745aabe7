//! Renews a lease in a background task, and tracks its local deadline. Guards and sessions use this module.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use lock_api::{ErrorCode, FencingToken, LeaseSecret, Problem};
use tokio::sync::watch;
use tokio::task::AbortHandle;
use tokio_util::sync::CancellationToken;

use crate::client::whole_milliseconds;
use crate::local_deadline::{fits, local_deadline, smallest_ttl};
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
    /// When the last confirmed renewal was sent, and what the lease held then.
    sent: BootTime,
    holds: Arc<[FencingToken]>,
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
    pub(crate) ttl: Duration,
    pub(crate) renew_after_ms: u64,
    pub(crate) holds: Arc<[FencingToken]>,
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
    revoke_on_drop: bool,
    stopped: AtomicBool,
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
                holds: lease.holds,
            },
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
        let task = tokio::spawn(renewer.run(sender, timers));
        Ok(Self {
            client: client.clone(),
            secret: lease.secret,
            ttl,
            stop_time,
            state,
            task: task.abort_handle(),
            revoke_on_drop: lease.revoke_on_drop,
            stopped: AtomicBool::new(false),
        })
    }

    /// Returns a client and the lease's secret, for a release, cancel or revocation in the background. This client
    /// retries for one TTL, which is how long the lease can still live.
    pub(crate) fn clean_up_client(&self) -> (Client, LeaseSecret) {
        (self.client.with_timeout(self.ttl), self.secret.clone())
    }

    /// Creates the view of a holder that got the fencing tokens `tokens` with this lease at `granted_at`.
    pub(crate) fn view(&self, tokens: &[FencingToken], granted_at: BootTime) -> View {
        View {
            clock: Arc::clone(&self.client.transport.clock),
            state: self.state.clone(),
            tokens: tokens.into(),
            granted_at,
            maximum_end: None,
            is_over: CancellationToken::new(),
        }
    }

    /// Stops renewing. From now on the lease counts as lost.
    pub(crate) fn stop(&self) {
        self.stopped.store(true, Ordering::Relaxed);
        self.task.abort();
    }
}

impl Drop for KeepAlive {
    fn drop(&mut self) {
        self.task.abort();
        let lost = self.state.borrow().is_err();
        if self.revoke_on_drop && !lost && !self.stopped.load(Ordering::Relaxed) {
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
    tokens: Arc<[FencingToken]>,
    granted_at: BootTime,
    /// The end of the [maximum hold](crate::LockRequest::maximum_hold). `is_over` is cancelled at that time.
    pub(crate) maximum_end: Option<BootTime>,
    pub(crate) is_over: CancellationToken,
}

impl View {
    /// Returns a copy of this view whose first `next_state` returns immediately.
    pub(crate) fn mark_unseen(&self) -> Self {
        let mut view = self.clone();
        view.state.mark_changed();
        view
    }

    /// Returns the local deadline, or the loss. Reads the clock, so the result is right even after a pause.
    pub(crate) fn check(&self) -> Result<BootTime, Loss> {
        let now = self.clock.now();
        if self.maximum_end.is_some_and(|end| end <= now) {
            return Err(Loss::HeldTooLong);
        }
        let deadline = self.deadline_in(&self.state.borrow())?;
        // `has_changed` fails once the renewing task has ended.
        if self.state.has_changed().is_err() {
            return Err(task_ended());
        }
        if now < deadline {
            Ok(deadline)
        } else {
            Err(Loss::NotRenewed { last_failure: None })
        }
    }

    fn deadline_in(&self, state: &LeaseState) -> Result<BootTime, Loss> {
        let live = state.as_ref().map_err(Loss::clone)?;
        let all_held = self.tokens.iter().all(|token| live.holds.contains(token));
        // A renewal that was sent before the grant may not list the grant's locks yet.
        if !all_held && live.sent >= self.granted_at {
            return Err(Loss::NotHeld);
        }
        let end = self.maximum_end;
        Ok(end.map_or(live.deadline, |end| end.min(live.deadline)))
    }

    /// Returns the current state and marks it as seen.
    pub(crate) fn take_state(&mut self) -> HoldState {
        let state = self.state.borrow_and_update().clone();
        match self.deadline_in(&state) {
            Ok(deadline) => HoldState::Held { deadline },
            Err(loss) => HoldState::Lost(loss),
        }
    }

    pub(crate) async fn next_state(&mut self) -> HoldState {
        tokio::select! {
            biased;
            () = self.is_over.cancelled() => HoldState::Lost(Loss::HeldTooLong),
            changed = self.state.changed() => match changed {
                Ok(()) => self.take_state(),
                Err(_) => HoldState::Lost(task_ended()),
            }
        }
    }

    /// Waits for the loss. Cancellation safe.
    pub(crate) async fn lost(&self) -> Loss {
        let mut state = self.state.clone();
        let lost = tokio::select! {
            biased;
            () = self.is_over.cancelled() => return Loss::HeldTooLong,
            lost = state.wait_for(|state| self.deadline_in(state).is_err()) => lost,
        };
        match lost.as_deref().map(|state| self.deadline_in(state)) {
            Ok(Err(loss)) => loss,
            _ => task_ended(),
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
    live: LiveLease,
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
            timer.sleep_until(self.renew_at).await;
            // Each call ends after the usual request timeout, and does not run until the local deadline. So
            // `last_failure` already has a reason when the local deadline passes.
            match self.client.renew(&self.lease).await {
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
        let client = &self.client;
        let client = client.with_timeout(client.request_timeout.min(ttl));
        match client.renew(&self.lease).await {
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

    /// Moves the deadline after an executed renewal, unless the answer came too late.
    fn confirm(&mut self, renewed: &Renewed) -> Result<(), Loss> {
        let renewal = &renewed.response.renewal;
        let ttl = Duration::from_millis(renewal.ttl_ms);
        let deadline = local_deadline(renewed.sent, ttl, self.stop_time);
        if self.client.now() >= deadline {
            return Err(self.not_renewed());
        }
        self.live.deadline = self.live.deadline.max(deadline);
        self.live.sent = renewed.sent;
        self.live.holds = renewal.holds.iter().map(|hold| hold.token).collect();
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
