//! Turns errors into HTTP answers. The status tells the client whether its request had an effect:
//! 503 means "not applied", and 504 means "perhaps applied". README.md lists all statuses.

use std::io;

use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use raft_core::{BackupError, MembershipError, ProposeError, ReadError, SessionError, WaitError};

pub type Answer<T = ()> = Result<T, Failure>;

pub struct Failure(StatusCode, String);

impl Failure {
    pub fn new(status: StatusCode, why: impl ToString) -> Self {
        Self(status, why.to_string())
    }

    pub fn bad_request(why: impl ToString) -> Self {
        Self::new(StatusCode::BAD_REQUEST, why)
    }
}

impl IntoResponse for Failure {
    fn into_response(self) -> Response {
        (self.0, self.1 + "\n").into_response()
    }
}

impl From<ProposeError> for Failure {
    fn from(error: ProposeError) -> Self {
        let status = match error {
            ProposeError::Unknown => StatusCode::GATEWAY_TIMEOUT,
            // After every other error, the command is not applied and never will be.
            _ => StatusCode::SERVICE_UNAVAILABLE,
        };
        Self::new(status, error)
    }
}

impl From<SessionError> for Failure {
    fn from(error: SessionError) -> Self {
        let status = match error {
            SessionError::Propose(error) => return error.into(),
            // Not applied now. Nobody can tell any more whether an earlier try was applied.
            SessionError::Expired | SessionError::Superseded { .. } => StatusCode::GONE,
            SessionError::Skipped => StatusCode::UNPROCESSABLE_ENTITY,
            _ => StatusCode::INTERNAL_SERVER_ERROR,
        };
        Self::new(status, error)
    }
}

impl From<MembershipError> for Failure {
    fn from(error: MembershipError) -> Self {
        let status = match error {
            MembershipError::Unknown => StatusCode::GATEWAY_TIMEOUT,
            MembershipError::NoLeader => StatusCode::SERVICE_UNAVAILABLE,
            MembershipError::UnknownMember { .. } => StatusCode::NOT_FOUND,
            _ => StatusCode::CONFLICT,
        };
        Self::new(status, error)
    }
}

impl From<ReadError> for Failure {
    fn from(error: ReadError) -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, error)
    }
}

impl From<WaitError> for Failure {
    fn from(error: WaitError) -> Self {
        let status = match error {
            WaitError::TimedOut => StatusCode::REQUEST_TIMEOUT,
            _ => StatusCode::SERVICE_UNAVAILABLE,
        };
        Self::new(status, error)
    }
}

impl From<BackupError> for Failure {
    fn from(error: BackupError) -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, error)
    }
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        Self::new(StatusCode::INTERNAL_SERVER_ERROR, error)
    }
}
