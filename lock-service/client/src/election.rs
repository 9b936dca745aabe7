//! Elects a leader. The candidates compete for an exclusive lock, and the holder is the leader. The lease's owner is
//! the leader's name. The lock's value is anything that the leader wants to publish, usually its address.

use std::future::ready;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::stream::{self, Stream, StreamExt};
use lock_api::{
    ErrorCode, FencingToken, HolderView, LeaseSecret, LockName, LockValue, Metadata, Owner,
    Position,
};
use scopeguard::ScopeGuard;

use crate::renewal::has_ended;
use crate::{BootTime, Client, Error, LockGuard, Loss, Session, SessionRequest};

/// How long one request waits for the leadership before it is repeated.
const CAMPAIGN_WAIT: Duration = Duration::from_secs(3_600);
const FIRST_PAUSE: Duration = Duration::from_millis(100);
const LONGEST_PAUSE: Duration = Duration::from_secs(3);
const REVOCATION_BACKOFF: Duration = Duration::from_secs(1);

/// An election. It uses the lock that has the same name.
#[derive(Debug, Clone)]
pub struct Election {
    client: Client,
    name: LockName,
}

/// A candidate, and the settings of its campaign.
#[derive(Debug, Clone)]
#[must_use = "there is no campaign before `campaign`"]
pub struct Candidate {
    election: Election,
    session: SessionRequest,
    value: Option<LockValue>,
    maximum_hold: Option<Duration>,
    /// Tells background revocations that this candidate or a clone still exists.
    alive: Arc<()>,
}

/// The leadership, and its fencing token. Resigning consumes it.
///
/// If you drop it, the client resigns in the background. If that fails, the leadership ends after its TTL. A lease
/// that could not be renewed is revoked only by [`Leadership::resign`], because the work may still be stopping.
#[derive(Debug)]
#[must_use = "dropping the leadership resigns"]
pub struct Leadership {
    guard: LockGuard,
    session: Session,
    candidate: Weak<()>,
}

/// The leader of an election.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Leader {
    /// The leader's name, if it has one.
    pub id: Option<Owner>,
    /// The value that the leader has published.
    pub value: Option<LockValue>,
    /// The leadership's fencing token.
    pub token: FencingToken,
    /// How long it has led, by the cluster's clock.
    pub age: Duration,
    /// The remaining time of its lease.
    pub remaining: Duration,
    /// Whether a candidate with the same name waits in the queue. Names should be unique.
    pub has_namesake: bool,
}

/// The result of a linearizable read.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Observation {
    /// The leader; `None` if there was none.
    pub leader: Option<Leader>,
    /// When the read was sent, on this machine's clock. The result was true at some time after this.
    pub sent: BootTime,
    /// The position in the cluster's log at which the result was true.
    pub position: Position,
}

impl Client {
    /// Returns the election with this name.
    pub fn election(&self, name: LockName) -> Election {
        Election {
            client: self.clone(),
            name,
        }
    }
}

impl Election {
    /// Prepares a candidate with this name, and a TTL of 15 s by default.
    pub fn candidate(&self, id: Owner) -> Candidate {
        Candidate {
            election: self.clone(),
            session: self.client.session().owner(id),
            value: None,
            maximum_hold: None,
            alive: Arc::default(),
        }
    }

    /// Returns the leader, by a linearizable read. Cancellation safe.
    ///
    /// # Errors
    /// See [`Error`]. After an error the leader is unknown; an old answer may be wrong.
    pub async fn leader(&self) -> Result<Observation, Error> {
        let sent = self.client.now();
        let view = self.client.lock_view(&self.name).await?;
        let exclusive = |holder: &&HolderView| holder.mode == lock_api::LockMode::Exclusive;
        let leader = view.lock.holders.iter().find(exclusive);
        let mut queue = view.lock.queue.iter();
        Ok(Observation {
            leader: leader.map(|holder| Leader {
                id: holder.owner.clone(),
                value: holder.value.clone(),
                token: holder.token,
                age: Duration::from_millis(holder.age_ms),
                remaining: Duration::from_millis(holder.remaining_ms),
                has_namesake: holder.owner.is_some()
                    && queue.any(|waiter| waiter.owner == holder.owner),
            }),
            sent,
            position: view.position,
        })
    }

    /// Reads the leader repeatedly: at least once in every `period`, and immediately after the lock has changed. If a
    /// read fails, the stream yields the error and continues.
    ///
    /// The stream sends nothing before it is polled.
    pub fn observe(
        &self,
        period: Duration,
    ) -> impl Stream<Item = Result<Observation, Error>> + Send + use<> {
        let mut election = self.clone();
        election.client.is_periodic = true;
        let events = election
            .client
            .watch_lock(self.name.clone())
            .stream()
            .take_while(|event| ready(event.is_ok()))
            .map(drop);
        // The first read happens immediately. If the events end, only `period` triggers further reads.
        let news = stream::once(ready(()))
            .chain(events)
            .chain(stream::pending())
            .boxed();
        stream::unfold((election, news), move |(election, mut news)| async move {
            let _ = tokio::time::timeout(period, news.next()).await;
            Some((election.leader().await, (election, news)))
        })
    }
}

impl Candidate {
    /// A value that the leader publishes, such as its address.
    pub fn value(mut self, value: LockValue) -> Self {
        self.value = Some(value);
        self
    }

    /// Keys and values that describe the candidate, for people and tools.
    pub fn metadata(mut self, metadata: Metadata) -> Self {
        self.session = self.session.metadata(metadata);
        self
    }

    /// How long the leadership lasts after its last renewal. If the leader is killed, the other candidates wait this
    /// long.
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.session = self.session.ttl(ttl);
        self
    }

    /// How long the leader needs to stop after the leadership is lost; 1 s by default.
    pub fn stop_time(mut self, stop_time: Duration) -> Self {
        self.session = self.session.stop_time(stop_time);
        self
    }

    /// The longest time for which this candidate may lead; unlimited by default. After this time, the leadership counts
    /// as lost. The client waits for the stop time and then releases the election's lock.
    pub fn maximum_hold(mut self, hold: Duration) -> Self {
        self.maximum_hold = Some(hold);
        self
    }

    /// Waits without a time limit until this candidate leads. Candidates lead in the order in which they came. The
    /// client retries during outages of the cluster. If a candidate is killed, its lease expires, so it leaves the
    /// queue within its TTL.
    ///
    /// Campaigns are not reentrant: a second campaign waits while the first one leads, even with the same candidate.
    ///
    /// # Errors
    /// Only errors that a retry cannot fix, such as a TTL out of bounds or a forbidden name.
    ///
    /// Cancellation safe: if the future is dropped, the client withdraws the candidate in the background.
    pub async fn campaign(&self) -> Result<Leadership, Error> {
        let mut pause = FIRST_PAUSE;
        loop {
            match self.campaign_once().await {
                Ok(leadership) => return Ok(leadership),
                Err(error) if !is_temporary(&error) => return Err(error),
                Err(error) => tracing::debug!(%error, "campaign failed, starting another"),
            }
            tokio::time::sleep(pause.mul_f64(rand::random::<f64>())).await;
            pause = (pause * 2).min(LONGEST_PAUSE);
        }
    }

    async fn campaign_once(&self) -> Result<Leadership, Error> {
        let session = self.session.clone().open().await?;
        // An abandoned request stays in the queue during an outage, and would then lead for a TTL.
        let session = scopeguard::guard(session, |session| {
            if !matches!(session.check(), Err(Loss::LeaseEnded(_))) {
                let revocation = revoke(&session, Arc::downgrade(&self.alive));
                self.election
                    .client
                    .clean_up("withdraw a candidate", revocation);
            }
        });
        loop {
            let mut request = session
                .lock(self.election.name.as_str())
                .wait(CAMPAIGN_WAIT);
            if let Some(value) = &self.value {
                request = request.value(value.clone());
            }
            if let Some(hold) = self.maximum_hold {
                request = request.maximum_hold(hold);
            }
            match request.acquire().await {
                Ok(guard) => {
                    return Ok(Leadership {
                        guard,
                        session: ScopeGuard::into_inner(session),
                        candidate: Arc::downgrade(&self.alive),
                    });
                }
                Err(error) if error.code() == Some(&ErrorCode::WaitTimeout) => {}
                Err(error) => return Err(error),
            }
        }
    }
}

/// Whether a later campaign can succeed.
fn is_temporary(error: &Error) -> bool {
    match error {
        Error::Refused { problem } => {
            problem.retryable
                || matches!(
                    problem.code,
                    ErrorCode::LeaseEnded
                        | ErrorCode::LeaseNotFound
                        | ErrorCode::GrantEnded
                        | ErrorCode::WaitTimeout
                        | ErrorCode::Unauthenticated
                )
        }
        Error::Unavailable { .. }
        | Error::Unknown { .. }
        | Error::Lost(_)
        | Error::LostBeforeUse(_) => true,
        _ => false,
    }
}

impl Leadership {
    /// The leadership's fencing token. Send it to the guarded resource with every request.
    ///
    /// # Errors
    /// Returns the [`Loss`] once the leadership is lost, at the latest at the local deadline. Then stop leading.
    pub fn token(&self) -> Result<FencingToken, Loss> {
        self.guard.token()
    }

    /// The guard of the election's lock.
    pub fn guard(&self) -> &LockGuard {
        &self.guard
    }

    /// Whether the leadership still lasts. Reads the clock.
    pub fn is_leader(&self) -> bool {
        self.guard.is_held()
    }

    /// Waits until the leadership is lost. The leader must then stop within the stop time. Cancellation safe.
    pub async fn lost(&self) -> Loss {
        self.guard.lost().await
    }

    /// Gives up the leadership. Stop leading first. Call this after a loss too: leases do not expire during an outage,
    /// so the old lease would block the next election. This method waits for the cluster even after a loss.
    ///
    /// # Errors
    /// The errors of [`Session::close`]. If the cluster is unreachable, the client retries in the background: for one
    /// TTL, and then for as long as the [`Candidate`] or a clone of it exists.
    ///
    /// Cancellation safe: if the future is dropped, the revocation continues in the background.
    pub async fn resign(self) -> Result<(), Error> {
        let Self {
            guard,
            session,
            candidate,
        } = self;
        guard.abandon();
        let revocation = revoke(&session, candidate);
        let client = &session.keep_alive.client;
        client
            .clean_up_and_wait("resign", Duration::MAX, revocation)
            .await
    }
}

/// Stops the renewals, and returns a future that tries to revoke the lease for one TTL. In a longer outage, the retries
/// continue in the background while the candidate exists.
fn revoke(
    session: &Session,
    candidate: Weak<()>,
) -> impl Future<Output = Result<(), Error>> + use<> {
    session.keep_alive.stop();
    let (client, lease) = session.keep_alive.clean_up_client();
    async move {
        let result = client.revoke_lease(&lease).await;
        if result.as_ref().is_err_and(is_outage) && candidate.strong_count() > 0 {
            let retries = retry_revocation(client.clone(), lease, candidate);
            client.clean_up("revoke a candidate's old lease", retries);
        }
        result.map(drop)
    }
}

async fn retry_revocation(
    client: Client,
    lease: LeaseSecret,
    candidate: Weak<()>,
) -> Result<(), Error> {
    loop {
        // Some errors come at once.
        tokio::time::sleep(REVOCATION_BACKOFF).await;
        match client.revoke_lease(&lease).await {
            Err(error) if is_outage(&error) && candidate.strong_count() > 0 => {}
            Err(Error::Refused { problem }) if has_ended(&problem) => return Ok(()),
            result => return result.map(drop),
        }
    }
}

fn is_outage(error: &Error) -> bool {
    matches!(error, Error::Unavailable { .. } | Error::Unknown { .. })
}
