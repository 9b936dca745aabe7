//! The errors of the client. Each error says whether the request may have had an effect.

use std::fmt;

use lock_api::{
    DEFAULT_HTTP_PORT, EndReason, ErrorCode, InvalidText, LeaseSecret, Problem, RequestId,
};

use crate::{Endpoint, InvalidEndpoint};

/// Why one attempt on one endpoint failed.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct AttemptFailure {
    /// The node or proxy that was asked.
    pub endpoint: Endpoint,
    /// What happened.
    pub reason: String,
    pub(crate) is_rejected_token: bool,
}

impl fmt::Display for AttemptFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.endpoint, self.reason)?;
        if self.endpoint.is_peer_port() {
            write!(
                f,
                "; this is a peer port, clients use {DEFAULT_HTTP_PORT} by default"
            )
        } else {
            Ok(())
        }
    }
}

/// The prefix of [`AttemptFailure::reason`] if the client rejects a node's certificate. This is marked in the text,
/// because programs that implement [`Exchange`](crate::Exchange) build a [`NoReply`](crate::NoReply) from its fields,
/// so that a new field would break them.
pub(crate) const CERTIFICATE_REJECTED: &str = "the node's certificate is not accepted";
/// A part of [`AttemptFailure::reason`] if a gateway rejects the client's certificate. It is text for the same reason.
pub(crate) const CLIENT_CERTIFICATE_REJECTED: &str =
    "; it needs a client certificate that it accepts";

impl AttemptFailure {
    pub(crate) fn new(endpoint: Endpoint, reason: String) -> Self {
        Self {
            endpoint,
            reason,
            is_rejected_token: false,
        }
    }

    pub(crate) fn is_rejected_credential(&self) -> bool {
        self.is_rejected_token
            || self.is_rejected_certificate()
            || self.reason.contains(CLIENT_CERTIFICATE_REJECTED)
    }

    pub(crate) fn is_rejected_certificate(&self) -> bool {
        self.reason.starts_with(CERTIFICATE_REJECTED)
    }
}

pub(crate) fn rejects_token(problem: &Problem) -> bool {
    matches!(
        problem.code,
        ErrorCode::Unauthenticated | ErrorCode::Forbidden
    )
}

pub(crate) fn join_failures(failures: &[AttemptFailure]) -> String {
    let failures: Vec<_> = failures.iter().map(AttemptFailure::to_string).collect();
    failures.join("; ")
}

/// Why a lock is lost.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Loss {
    /// No renewal was confirmed before the local deadline. Nobody else can get the lock until the stop time has passed.
    /// The cluster may count the lock as held for a while longer.
    NotRenewed {
        /// The cause in words, with the error of the last renewal if that explains it. For the cause as a value, call
        /// [`LockGuard::loss_cause`](crate::LockGuard::loss_cause).
        last_failure: Option<String>,
    },
    /// The cluster reported that the lease has ended.
    LeaseEnded(Box<Problem>),
    /// The program has held the lock for its [maximum hold](crate::LockRequest::maximum_hold). The client releases the
    /// lock after the stop time.
    HeldTooLong,
    /// The lease is live but no longer holds the lock: another client that knows its secret released
    /// the lock, the guard has released it, or the cluster has lost the lease and made it anew.
    NotHeld,
}

impl fmt::Display for Loss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotRenewed { last_failure } => {
                f.write_str("no node confirmed a renewal before the local deadline")?;
                let mut failure = last_failure.iter();
                failure.try_for_each(|failure| write!(f, ": {failure}"))
            }
            Self::LeaseEnded(problem) => write!(f, "the lease expired or was revoked ({problem})"),
            Self::HeldTooLong => f.write_str("it was held for longer than its maximum hold"),
            Self::NotHeld => f.write_str("the lease no longer holds the lock"),
        }
    }
}

/// Why a call failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The address of an endpoint is wrong. Nothing was sent.
    #[error(transparent)]
    InvalidEndpoint(#[from] InvalidEndpoint),
    /// The client has no endpoints. Nothing was sent.
    #[error(
        "no endpoints: name at least one node as http://HOST:PORT, set PALISADE_ENDPOINTS, or run `palisade login`"
    )]
    NoEndpoints,
    /// A name, owner, value or id is empty, too long or has control characters. Nothing was sent.
    #[error(transparent)]
    InvalidText(#[from] InvalidText),
    /// The TTL is too short for the safety margin, the stop time and one renewal. Nothing was sent.
    #[error(
        "a TTL of {ttl_ms} ms is too short to stop in time: the smallest for a stop time of \
         {stop_time_ms} ms is {smallest_ttl_ms} ms"
    )]
    TtlTooShort {
        /// The TTL that was requested, or that the lease has.
        ttl_ms: u64,
        /// How long stopping takes.
        stop_time_ms: u64,
        /// The smallest TTL that allows this stop time.
        smallest_ttl_ms: u64,
    },
    /// A setting is unusable, or the process cannot create a timer or a thread. No lock stays held.
    #[error("cannot set up the client: {0}")]
    SetUp(String),
    /// The cluster rejected the request. It had no effect and never will. If the cause can be temporary (a quota, a
    /// limit or a full disk), the client may have retried until the deadline.
    #[error("{problem}")]
    Refused {
        /// The cluster's reason.
        problem: Box<Problem>,
    },
    /// No node could serve the request before the deadline, or the cluster grants no locks yet after a restore. The
    /// request had no effect and never will.
    #[error("no node could serve the request in time ({})", join_failures(.failures))]
    Unavailable {
        /// The last failure of each endpoint that was tried.
        failures: Vec<AttemptFailure>,
    },
    /// The answer was lost, and no repeat was answered in time. The request may have taken effect, or may still take
    /// effect. If it acquired locks, they become free after the lease's TTL.
    #[error("the outcome is unknown: no response in time ({})", join_failures(.failures))]
    Unknown {
        /// The request's lease. The client already cancels a failed `acquire`, and revokes the lease of a failed
        /// `open`. So do not repeat these two with their ids: the late cancel would end the new grant.
        lease: Option<LeaseSecret>,
        /// Set if the request had an id, as an acquire has.
        request_id: Option<RequestId>,
        /// The last failure of each endpoint that was tried.
        failures: Vec<AttemptFailure>,
    },
    /// The lock was granted, but was lost before the client could return the guard.
    #[error("the lock was granted and lost before it could be used: {0}")]
    LostBeforeUse(Loss),
    /// The guard or session is lost. If a request was sent, its effect ends with the lease.
    #[error("the lock is lost: {0}")]
    Lost(Loss),
}

/// This is no variant of its own, because released programs expect [`Error::SetUp`].
pub(crate) const NO_CA_CERTIFICATES: &str = "this system has no CA certificates";

impl Error {
    /// Whether an endpoint uses HTTPS, but the client was given no CA, and the system has none.
    #[doc(hidden)]
    pub fn lacks_ca_certificates(&self) -> bool {
        matches!(self, Self::SetUp(why) if why == NO_CA_CERTIFICATES)
    }

    /// The cluster's error code, if the cluster rejected the request.
    pub fn code(&self) -> Option<&ErrorCode> {
        match self {
            Self::Refused { problem } => Some(&problem.code),
            _ => None,
        }
    }

    /// Whether a request with [`once`](crate::LockRequest::once) has nothing to do, because its run has succeeded.
    pub fn is_run_done(&self) -> bool {
        self.code() == Some(&ErrorCode::RunDone)
    }

    /// Whether an acquire has failed because of an outage, so that a new one may succeed later.
    #[doc(hidden)]
    pub fn is_outage(&self) -> bool {
        match self {
            Self::Unavailable { .. } => !self.is_rejected_certificate(),
            Self::Unknown { .. } | Self::LostBeforeUse(Loss::NotRenewed { .. }) => true,
            Self::LostBeforeUse(Loss::LeaseEnded(problem)) => {
                problem.lease_end != Some(EndReason::LeaseRevokedById)
            }
            Self::Refused { problem } => problem.retryable,
            _ => false,
        }
    }

    /// Whether the call has failed because the access token or a certificate was rejected, on at least one of the nodes
    /// that it tried.
    pub fn is_rejected_credential(&self) -> bool {
        match self {
            Self::Refused { problem } => rejects_token(problem),
            Self::Unavailable { failures } | Self::Unknown { failures, .. } => {
                failures.iter().any(AttemptFailure::is_rejected_credential)
            }
            _ => false,
        }
    }

    /// Whether the client rejected the certificates of all nodes that it tried. A retry would fail as well.
    pub fn is_rejected_certificate(&self) -> bool {
        match self {
            Self::Unavailable { failures } => {
                !failures.is_empty() && failures.iter().all(AttemptFailure::is_rejected_certificate)
            }
            _ => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unavailable_names_each_endpoint() {
        let failures = ["http://a:7101", "http://[::1]:7203"]
            .map(|endpoint| AttemptFailure::new(endpoint.parse().unwrap(), "gone".to_owned()))
            .to_vec();
        assert_eq!(
            Error::Unavailable { failures }.to_string(),
            "no node could serve the request in time (http://a:7101: gone; http://[::1]:7203: gone; \
             this is a peer port, clients use 7101 by default)"
        );
    }
}
