//! The renewals of one lease: when the next is due, and what its answer means for the local deadline.

use std::sync::Arc;
use std::time::Duration;

use lock_api::{LeaseHold, LeaseId, LeaseSecret, Owner, Position};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::connector::CONNECT_TIMEOUT;
use crate::diagnosis::Diagnosis;
use crate::local_deadline::local_deadline;
use crate::renewal::{RenewalCall, RenewalResult, has_ended};
use crate::retry::SLOW_ATTEMPT;
use crate::session_grants::{SessionGrants, names_all, sort_holds};
use crate::transport::Transport;
use crate::{BootTime, Error, Loss, Renewed};

/// About how many bytes a lock takes in the answer to a renewal, besides its name.
const BYTES_PER_LOCK: usize = 64;
/// While a request runs, the loop wakes this often in a TTL. Otherwise a pause would look like a slow response.
const WAKES_PER_TTL: u32 = 8;

#[derive(Debug, Clone)]
pub(crate) struct LiveLease {
    /// The local deadline. The lease lives at least until then.
    pub(crate) deadline: BootTime,
    /// When the last confirmed renewal was sent.
    pub(crate) sent: BootTime,
}

pub(crate) type LeaseState = Result<LiveLease, Loss>;

/// A lease that the cluster has just created, with the settings for its renewals.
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
    /// Whether the lease lives on without locks, and so must be revoked when nobody needs it any more.
    pub(crate) is_explicit: bool,
}

#[derive(Debug)]
pub(crate) struct Renewer {
    pub(crate) id: LeaseId,
    /// Only leases with similar TTLs share a request, so that the time limits of one do not harm another.
    pub(crate) ttl_class: Option<u32>,
    /// How much room its locks need in the next answer. For a session, whose locks come and go, this is an estimate.
    pub(crate) held_bytes: usize,
    secret: LeaseSecret,
    ttl: Duration,
    stop_time: Duration,
    attempt_timeout: Duration,
    request_timeout: Duration,
    holds: Vec<LeaseHold>,
    live: LiveLease,
    /// When the next renewal is due. `None` while a request runs, unless somebody has asked for a later renewal.
    renew_at: Option<BootTime>,
    is_in_request: bool,
    /// When the loop has last looked at this lease.
    last_run: BootTime,
    /// Whether a request has failed since the last confirmed renewal.
    has_failed: bool,
    pub(crate) diagnosis: Arc<Mutex<Diagnosis>>,
    pub(crate) state: watch::Sender<LeaseState>,
    pub(crate) grants: Arc<Mutex<SessionGrants>>,
    pub(crate) position: Arc<Mutex<Position>>,
    pub(crate) stopped: CancellationToken,
}

impl Renewer {
    /// Unless `lease.is_fresh`, renews it once, and fails with [`Error::Unknown`] if no node confirms that in time.
    pub(crate) async fn start(call: RenewalCall, lease: &NewLease) -> Result<Self, Error> {
        let clock = Arc::clone(&call.transport.clock);
        let (sent, ttl) = (lease.sent, lease.ttl);
        let deadline = local_deadline(sent, ttl, lease.stop_time);
        let live = LiveLease { deadline, sent };
        let renew_at = sent + renewal_period(ttl, lease.renew_after_ms);
        let mut renewer = Self {
            id: lease.secret.id(),
            ttl_class: ttl.as_millis().checked_ilog2(),
            held_bytes: held_bytes(&lease.holds),
            secret: lease.secret.clone(),
            ttl,
            stop_time: lease.stop_time,
            attempt_timeout: (ttl / 6).min(call.attempt_timeout),
            request_timeout: call.request_timeout,
            holds: lease.holds.clone(),
            renew_at: Some(renew_at),
            is_in_request: false,
            last_run: sent,
            has_failed: false,
            diagnosis: Arc::new(Mutex::new(Diagnosis::new(ttl, renew_at))),
            state: watch::Sender::new(Ok(live.clone())),
            live,
            grants: Arc::default(),
            position: Arc::new(Mutex::new(lease.position)),
            stopped: CancellationToken::new(),
        };
        // The age of the answer is unknown. Only a renewal can tell how long the lease will live.
        if !lease.is_fresh {
            Box::pin(renewer.renew_first(call, ttl)).await?;
        }
        let now = clock.now();
        if now >= renewer.live.deadline {
            return Err(Error::LostBeforeUse(renewer.not_renewed(now)));
        }
        Ok(renewer)
    }

    async fn renew_first(&mut self, mut call: RenewalCall, ttl: Duration) -> Result<(), Error> {
        call.attempt_timeout = self.attempt_timeout;
        call.request_timeout = self.request_timeout.min(ttl);
        let last = *self.position.lock();
        match call.renew_one(&self.secret, |it| it > last).await {
            Ok(renewed) => {
                self.renew_at = None;
                // The wait for the lock was no pause. But after this time, a running process would have given up.
                let expected_at = renewed.sent + self.attempt_timeout.max(SLOW_ATTEMPT);
                let mut diagnosis = Diagnosis::new(ttl, expected_at);
                diagnosis.record_attempt();
                *self.diagnosis.lock() = diagnosis;
                self.confirm(renewed, call.transport.clock.now())
                    .map_err(Error::LostBeforeUse)
            }
            Err(Error::Refused { problem }) if has_ended(&problem) => {
                Err(Error::LostBeforeUse(Loss::LeaseEnded(problem)))
            }
            // The grant may still exist. `Unavailable` would wrongly say that the request had no effect.
            Err(Error::Unavailable { failures } | Error::Unknown { failures, .. }) => {
                Err(Error::Unknown {
                    lease: Some(self.secret.clone()),
                    request_id: None,
                    failures,
                })
            }
            Err(error) => Err(error),
        }
    }

    /// Whether the first attempt of a renewal is long enough to open a connection too.
    pub(crate) fn has_time_to_connect(&self) -> bool {
        self.attempt_timeout > CONNECT_TIMEOUT
    }

    fn due_at(&self) -> Option<BootTime> {
        self.renew_at.filter(|_| !self.is_in_request)
    }

    /// When the loop must next look at this lease.
    pub(crate) fn next_event(&self) -> BootTime {
        let wake_at = self.last_run + self.ttl / WAKES_PER_TTL;
        self.due_at().unwrap_or(wake_at).min(self.live.deadline)
    }

    /// Records that the loop runs, so that the diagnosis can measure how late it does.
    pub(crate) fn record_run(&mut self, now: BootTime) {
        self.last_run = now;
        self.diagnosis.lock().record_run(now, self.next_event());
    }

    pub(crate) fn is_due(&self, now: BootTime) -> bool {
        self.due_at().is_some_and(|due| due <= now)
    }

    pub(crate) fn is_half_due(&self, now: BootTime) -> bool {
        let age = now.saturating_since(self.live.sent);
        self.is_due(now + age)
    }

    /// Makes a renewal due now, or right after the request that runs.
    pub(crate) fn renew_now(&mut self, now: BootTime) {
        self.renew_at = Some(now);
    }

    /// Whether to go on renewing. A renewal after the release or the loss would only keep others from the locks.
    pub(crate) fn is_needed(&self, now: BootTime) -> bool {
        !self.stopped.is_cancelled() && now < self.live.deadline
    }

    /// Ends a lease that is not needed any more, and reports the loss unless its holder has stopped it.
    pub(crate) fn end(self, now: BootTime) {
        if !self.stopped.is_cancelled() {
            self.report_loss(self.not_renewed(now));
        }
    }

    /// Returns a future that renews these leases in one request.
    pub(crate) fn begin_request(
        transport: &Arc<Transport>,
        leases: &mut [&mut Self],
    ) -> impl Future<Output = Result<Vec<RenewalResult>, Error>> + use<> {
        let (now, mut named) = (transport.clock.now(), Vec::new());
        let mut call = RenewalCall {
            transport: Arc::clone(transport),
            request_timeout: Duration::ZERO,
            attempt_timeout: Duration::MAX,
            shortest_attempt: Duration::MAX,
            urgent: leases.iter().map(|it| it.live.deadline).min(),
            // Renewals do not belong to the caller's trace, because they may continue for days.
            trace_parent: None,
            diagnoses: leases.iter().map(|it| Arc::clone(&it.diagnosis)).collect(),
        };
        for lease in leases {
            (lease.renew_at, lease.is_in_request) = (None, true);
            lease.diagnosis.lock().record_attempt();
            lease.record_run(now);
            let (shortest_attempt, request_timeout) = lease.timeouts(now);
            call.request_timeout = call.request_timeout.max(request_timeout);
            call.attempt_timeout = call.attempt_timeout.min(lease.attempt_timeout);
            call.shortest_attempt = call.shortest_attempt.min(shortest_attempt);
            named.push((lease.secret.clone(), lease.id, Arc::clone(&lease.position)));
        }
        async move { call.renew_all(&named).await }
    }

    /// The shortest timeout of an attempt, and the timeout of the whole call, for the next renewal.
    fn timeouts(&self, now: BootTime) -> (Duration, Duration) {
        let left = self.live.deadline.saturating_since(now);
        // After a failed call, equally short attempts would time out again on a slow cluster. Three must still fit.
        let longer = if self.has_failed {
            SLOW_ATTEMPT.min(left / 3)
        } else {
            Duration::ZERO
        };
        let request_timeout = self.request_timeout.max(3 * longer).min(left);
        (longer, request_timeout)
    }

    /// Returns whether to go on renewing.
    pub(crate) fn handle_result(&mut self, result: RenewalResult, now: BootTime) -> bool {
        self.is_in_request = false;
        let confirmed = match result {
            RenewalResult::Failed(failure) => {
                self.diagnosis.lock().record_failure(failure);
                self.retry_soon(now);
                Ok(())
            }
            RenewalResult::Unanswered => {
                self.retry_soon(now);
                Ok(())
            }
            // Once the deadline has passed the lease is lost, even if a confirmation arrives.
            RenewalResult::Renewed(_) if now >= self.live.deadline => Err(self.not_renewed(now)),
            RenewalResult::Renewed(renewed) => self.confirm(renewed, now),
            RenewalResult::Ended(problem) => Err(Loss::LeaseEnded(problem)),
        };
        confirmed.map_err(|loss| self.report_loss(loss)).is_ok()
    }

    fn retry_soon(&mut self, now: BootTime) {
        self.has_failed = true;
        self.renew_at.get_or_insert(now + self.attempt_timeout / 4);
        self.record_run(now);
    }

    /// Moves the deadline after an executed renewal, unless the answer came too late.
    fn confirm(&mut self, mut renewed: Renewed, now: BootTime) -> Result<(), Loss> {
        sort_holds(&mut renewed);
        let (renewal, sent) = (&renewed.response.renewal, renewed.sent);
        if !names_all(&renewed, &self.holds) {
            return Err(Loss::NotHeld);
        }
        self.held_bytes = held_bytes(&renewal.holds);
        *self.position.lock() = renewed.response.position;
        let ttl = Duration::from_millis(renewal.ttl_ms.min(renewal.remaining_ms));
        let period = renewal_period(ttl, renewal.renew_after_ms);
        self.grants.lock().record_renewal(renewed);
        let deadline = local_deadline(sent, ttl, self.stop_time);
        if now >= deadline {
            return Err(self.not_renewed(now));
        }
        // The deadline can move back: a lease that the cluster has made anew may have a shorter TTL.
        self.live = LiveLease { deadline, sent };
        self.renew_at.get_or_insert(sent + period);
        self.has_failed = false;
        *self.diagnosis.lock() = Diagnosis::new(self.ttl, self.next_event().max(now));
        drop(self.state.send_replace(Ok(self.live.clone())));
        Ok(())
    }

    fn report_loss(&self, loss: Loss) {
        tracing::debug!(%loss, "lease lost");
        drop(self.state.send_replace(Err(loss)));
    }

    fn not_renewed(&self, now: BootTime) -> Loss {
        self.diagnosis.lock().conclude(now)
    }
}

fn held_bytes(holds: &[LeaseHold]) -> usize {
    let names = holds.iter().map(|hold| hold.lock.as_str());
    names.map(|name| name.len() + BYTES_PER_LOCK).sum()
}

/// Whether a lease needs no renewal before its use, by the response to a request that was sent `age` ago.
pub(crate) fn is_fresh(age: Duration, ttl_ms: u64, remaining_ms: u64, renew_after_ms: u64) -> bool {
    remaining_ms >= ttl_ms && age <= renewal_period(Duration::from_millis(ttl_ms), renew_after_ms)
}

/// Returns the time between two renewals: what the cluster asks for, but from a twentieth to a third of the TTL.
fn renewal_period(ttl: Duration, renew_after_ms: u64) -> Duration {
    Duration::from_millis(renew_after_ms).clamp(ttl / 20, ttl / 3)
}
