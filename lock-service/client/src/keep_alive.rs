//! Keeps a lease in the client's renewal loop, and shows its local deadline. Guards and sessions use this module.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use lock_api::{LeaseId, LeaseSecret, Owner, Position};
use parking_lot::Mutex;
use tokio::sync::{SetOnce, watch};
use tokio_util::sync::CancellationToken;

use crate::client::whole_milliseconds;
use crate::diagnosis::Diagnosis;
use crate::local_deadline::{fits, smallest_ttl};
use crate::renewal_loop::RenewalLoop;
use crate::renewer::{LeaseState, NewLease, Renewer};
use crate::session_grants::{Grant, SessionGrants, report_loss};
use crate::{BootTime, Client, Clock, Error, Loss, LossCause};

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

/// Renews a lease until this value is dropped.
#[derive(Debug)]
pub(crate) struct KeepAlive {
    pub(crate) client: Client,
    pub(crate) id: LeaseId,
    pub(crate) secret: LeaseSecret,
    pub(crate) ttl: Duration,
    pub(crate) stop_time: Duration,
    state: watch::Receiver<LeaseState>,
    diagnosis: Arc<Mutex<Diagnosis>>,
    pub(crate) renewal_loop: RenewalLoop,
    pub(crate) owner: Option<Owner>,
    grants: Arc<Mutex<SessionGrants>>,
    /// The position of the last answer that confirmed the lease. The next renewal must have a later one.
    pub(crate) position: Arc<Mutex<Position>>,
    pub(crate) is_explicit: bool,
    revoke_on_drop: AtomicBool,
    stopped: CancellationToken,
}

impl KeepAlive {
    /// Starts to renew the lease. Unless `lease.is_fresh`, first renews it once, and fails with [`Error::Unknown`] if
    /// no node confirms this renewal in time.
    pub(crate) async fn start(client: &Client, lease: NewLease) -> Result<Self, Error> {
        check_ttl(lease.ttl, lease.stop_time)?;
        let renewal_loop = client.renewal_loops.current(&client.transport)?;
        let renewer = Renewer::start(client.renewal_call(), &lease).await?;
        let keep_alive = Self {
            client: client.clone(),
            id: renewer.id,
            secret: lease.secret,
            ttl: lease.ttl,
            stop_time: lease.stop_time,
            state: renewer.state.subscribe(),
            diagnosis: Arc::clone(&renewer.diagnosis),
            renewal_loop,
            revoke_on_drop: AtomicBool::new(lease.is_explicit),
            is_explicit: lease.is_explicit,
            owner: lease.owner,
            grants: Arc::clone(&renewer.grants),
            position: Arc::clone(&renewer.position),
            stopped: renewer.stopped.clone(),
        };
        keep_alive.renewal_loop.add(renewer, client.now());
        Ok(keep_alive)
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
            diagnosis: Arc::clone(&self.diagnosis),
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
        self.renewal_loop.renew_now(self.id);
        let is_done = |state: &LeaseState| !matches!(state, Ok(live) if live.sent < asked);
        let done = state.wait_for(is_done).await.map_err(|_| task_ended())?;
        done.clone().map(drop)
    }

    /// Lets the lease expire after this value is dropped, instead of revoking it.
    pub(crate) fn disable_revoke(&self) {
        self.revoke_on_drop.store(false, Ordering::Relaxed);
    }

    /// Stops renewing. From now on the lease counts as lost, even before the loop has removed it.
    pub(crate) fn stop(&self) {
        self.disable_revoke();
        if !self.stopped.is_cancelled() {
            self.stopped.cancel();
            self.renewal_loop.remove(self.id);
        }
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
    diagnosis: Arc<Mutex<Diagnosis>>,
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
        // `has_changed` fails once the loop has dropped the lease, or has ended.
        if self.stopped.is_cancelled() || self.state.has_changed().is_err() {
            return Err(task_ended());
        }
        if now < deadline {
            Ok(self.maximum_end.map_or(deadline, |end| end.min(deadline)))
        } else {
            Err(self.diagnosis.lock().conclude(now))
        }
    }

    pub(crate) fn loss_cause(&self) -> Option<LossCause> {
        match self.check() {
            Err(Loss::NotRenewed { .. }) => self.diagnosis.lock().cause(),
            _ => None,
        }
    }

    /// The time until the lease's local deadline. Zero if the lease is lost.
    pub(crate) fn time_to_deadline(&self) -> Duration {
        match &*self.state.borrow() {
            Ok(live) => live.deadline.saturating_since(self.clock.now()),
            Err(_) => Duration::ZERO,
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
