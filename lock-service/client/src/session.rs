//! A session: one lease for many locks, and one renewal for all of them.

use std::sync::Arc;
use std::time::Duration;

use lock_api::{
    CreateLeaseRequest, DEFAULT_TTL_MS, LeaseCreatedResponse, LeaseSecret, Metadata, Owner,
    RevokeLeaseResponse, path,
};
use scopeguard::ScopeGuard;

use crate::client::whole_milliseconds;
use crate::keep_alive::{KeepAlive, View, check_ttl, revoke_in_background};
use crate::renewer::{NewLease, is_fresh};
use crate::retry::{Effect, Ids};
use crate::transport::WireRequest;
use crate::{BootTime, Client, Error, Loss, LossCause};

/// Creates a lease secret: 128 bits from a cryptographic generator seeded by the operating system.
pub(crate) fn new_lease_secret() -> LeaseSecret {
    LeaseSecret::from_bytes(rand::random())
}

const DEFAULT_STOP_TIME: Duration = Duration::from_secs(1);

/// The settings of a session. See [`Client::session`].
#[derive(Debug, Clone)]
#[must_use = "no session exists before `open`"]
pub struct SessionRequest {
    pub(crate) client: Client,
    pub(crate) ttl: Duration,
    pub(crate) stop_time: Duration,
    pub(crate) owner: Option<Owner>,
    pub(crate) metadata: Metadata,
}

/// A lease that is renewed in the background and can hold and wait for many locks.
///
/// The lease lives as long as the session or any of its guards exists. Afterwards, the client revokes the lease in the
/// background. If the session is lost, all its locks are lost.
///
/// ```no_run
/// # async fn run(client: lock_client::Client) -> Result<(), Box<dyn std::error::Error>> {
/// let session = client.session().open().await?;
/// let reader = session.lock("catalogue").shared().acquire().await?;
/// let writer = session.lock("orders").and("invoices").acquire().await?;
/// writer.release().await?;
/// session.close().await?; // releases the rest
/// # drop(reader);
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct Session {
    pub(crate) keep_alive: Arc<KeepAlive>,
    view: View,
}

impl Client {
    /// Prepares a session, with a TTL of 15 s by default.
    pub fn session(&self) -> SessionRequest {
        SessionRequest {
            client: self.clone(),
            ttl: Duration::from_millis(DEFAULT_TTL_MS),
            stop_time: DEFAULT_STOP_TIME,
            owner: None,
            metadata: Metadata::default(),
        }
    }
}

impl SessionRequest {
    /// How long the session lives after its last renewal.
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.ttl = ttl;
        self
    }

    /// The session's name, for people.
    pub fn owner(mut self, owner: Owner) -> Self {
        self.owner = Some(owner);
        self
    }

    /// Keys and values that describe the holder, for people and tools.
    pub fn metadata(mut self, metadata: Metadata) -> Self {
        self.metadata = metadata;
        self
    }

    /// How long the holder of its locks needs to stop; 1 s by default.
    pub fn stop_time(mut self, stop_time: Duration) -> Self {
        self.stop_time = stop_time;
        self
    }

    /// Creates the lease and keeps it alive.
    ///
    /// # Errors
    /// [`Error::TtlTooShort`]; [`Error::Refused`] with `invalid_request` if the cluster does not allow the
    /// TTL; [`Error::LostBeforeUse`].
    ///
    /// Cancellation safe: if the future is dropped or fails, the client revokes the lease in the background.
    pub async fn open(self) -> Result<Session, Error> {
        let (client, ttl, stop_time) = (self.client, self.ttl, self.stop_time);
        check_ttl(ttl, stop_time)?;
        let secret = new_lease_secret();
        let revoke = scopeguard::guard((), |()| revoke_in_background(&client, &secret, ttl));
        let body = CreateLeaseRequest {
            lease: Some(secret.clone()),
            ttl_ms: Some(whole_milliseconds(ttl)),
            owner: self.owner.clone(),
            metadata: self.metadata,
        };
        let request = WireRequest::post(path::LEASES, &body)?;
        let ids = Ids {
            lease: body.lease,
            request_id: None,
        };
        // Whichever attempt creates the lease, it does so after `sent`. So the local deadline can count from `sent`.
        let sent = client.now();
        let wait = Duration::ZERO;
        let belongs = |created: &LeaseCreatedResponse| created.lease == secret;
        let created = client.send(request, Effect::OnceFor { wait }, ids, &[], belongs);
        let (created, _): (LeaseCreatedResponse, _) = created.await?;
        let ttl = Duration::from_millis(created.ttl_ms);
        let lease = NewLease {
            secret: secret.clone(),
            stop_time,
            sent,
            position: created.position,
            ttl,
            renew_after_ms: created.renew_after_ms,
            owner: self.owner,
            holds: Vec::new(),
            is_fresh: is_fresh(
                client.now().saturating_since(sent),
                created.ttl_ms,
                created.remaining_ms,
                created.renew_after_ms,
            ),
            is_explicit: true,
        };
        let keep_alive = KeepAlive::start(&client, lease).await?;
        ScopeGuard::into_inner(revoke);
        Ok(Session {
            view: keep_alive.view(),
            keep_alive: Arc::new(keep_alive),
        })
    }
}

impl Session {
    /// Returns the local deadline if the session is live.
    pub fn check(&self) -> Result<BootTime, Loss> {
        self.view.check()
    }

    /// Waits until the session is lost, and with it all its locks. Cancellation safe.
    pub async fn lost(&self) -> Loss {
        self.view.lost().await
    }

    /// Why the local deadline has passed without a confirmed renewal. `None` while the session is live, and after any
    /// other kind of loss.
    pub fn loss_cause(&self) -> Option<LossCause> {
        self.view.loss_cause()
    }

    /// Ends the session. This releases all its locks, and ends all its waits. Its guards report a loss at once, and get no
    /// stop time. So stop the work under them first.
    ///
    /// # Errors
    /// The errors of [`Client::revoke_lease`].
    ///
    /// Cancellation safe: if the future is dropped, the lease may live until its TTL has passed.
    pub async fn close(self) -> Result<RevokeLeaseResponse, Error> {
        self.keep_alive.stop();
        let (client, lease) = self.keep_alive.clean_up_client();
        let end = async move { client.revoke_lease(&lease).await };
        let client = &self.keep_alive.client;
        client
            .clean_up_and_wait("close a session", Duration::MAX, end)
            .await
    }
}
