//! Turns errors into HTTP answers. The status tells the client whether its request had an effect:
//! 503 means "not applied", and 504 means "perhaps applied". README.md lists all statuses.

use std::io;

use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use raft_core::{
    BackupError, MembershipError, ProposeError, ReadError, Retry, RetryAdvice, SessionError,
    WaitError,
};

pub type Answer<T = ()> = Result<T, Failure>;

pub struct Failure(StatusCode, String);

impl Failure {
    pub fn new(status: StatusCode, why: impl ToString) -> Self {
        Self(status, why.to_string())
    }

    pub fn bad_request(why: impl ToString) -> Self {
        Self::new(StatusCode::BAD_REQUEST, why)
    }

    fn of_call(error: impl RetryAdvice, if_permanent: StatusCode) -> Self {
        let status = match error.retry() {
            Retry::Safe => StatusCode::SERVICE_UNAVAILABLE,
            Retry::IfIdempotent => StatusCode::GATEWAY_TIMEOUT,
            Retry::Never => if_permanent,
        };
        Self::new(status, error)
    }
}

impl IntoResponse for Failure {
    fn into_response(self) -> Response {
        (self.0, self.1 + "\n").into_response()
    }
}

impl From<ProposeError> for Failure {
    fn from(error: ProposeError) -> Self {
        Self::of_call(error, StatusCode::UNPROCESSABLE_ENTITY)
    }
}

impl From<SessionError> for Failure {
    fn from(error: SessionError) -> Self {
        match error {
            SessionError::Propose(error) => error.into(),
            SessionError::Skipped => Self::new(StatusCode::UNPROCESSABLE_ENTITY, error),
            // Not applied now, but an earlier attempt may have been.
            _ => Self::of_call(error, StatusCode::GONE),
        }
    }
}

impl From<MembershipError> for Failure {
    fn from(error: MembershipError) -> Self {
        match error {
            MembershipError::UnknownMember { .. } => Self::new(StatusCode::NOT_FOUND, error),
            _ => Self::of_call(error, StatusCode::CONFLICT),
        }
    }
}

impl From<ReadError> for Failure {
    fn from(error: ReadError) -> Self {
        Self::of_call(error, StatusCode::INTERNAL_SERVER_ERROR)
    }
}

impl From<WaitError> for Failure {
    fn from(error: WaitError) -> Self {
        match error {
            WaitError::TimedOut => Self::new(StatusCode::REQUEST_TIMEOUT, error),
            _ => Self::of_call(error, StatusCode::INTERNAL_SERVER_ERROR),
        }
    }
}

impl From<BackupError> for Failure {
    fn from(error: BackupError) -> Self {
        Self::of_call(error, StatusCode::INTERNAL_SERVER_ERROR)
    }
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        Self::new(StatusCode::INTERNAL_SERVER_ERROR, error)
    }
}
