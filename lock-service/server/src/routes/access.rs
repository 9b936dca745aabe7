//! Authentication of requests, and the roles that they need.

use std::sync::Arc;

use axum::extract::{FromRequestParts, Request};
use axum::http::request::Parts;
use axum::http::{HeaderMap, header};
use axum::middleware::Next;
use axum::response::Response;
use lock_api::ErrorCode;

use super::{App, Shared};
use crate::auth::{Caller, Role};
use crate::client_connections::Activity;
use crate::problem::{Failure, unavailable};

impl Shared {
    /// The sender of a request with this access token.
    async fn caller(&self, token: Option<&str>) -> Result<Caller, Failure> {
        if let Some(caller) = self.auth.caller(token) {
            return Ok(caller);
        }
        match (self.auth.requires_token(), token, self.service.get()) {
            (Some(true), None, _) => return Err(no_token()),
            // There is no lock table yet. Handlers reject what needs it.
            (None, _, None) => return Ok(Caller::Anyone),
            // The access token, or the whole lock table, may be on its way to this node.
            _ => self.service()?.catch_up_with_tokens().await?,
        }
        match (self.auth.caller(token), self.auth.requires_token()) {
            (Some(caller), _) => Ok(caller),
            (None, Some(_)) => Err(token.map_or_else(no_token, |_| invalid_token())),
            (None, None) => Err(unavailable(
                ErrorCode::NoLeader,
                "this node has not received the lock table yet; retry in a moment, or ask another node",
            )),
        }
    }

    /// Looks up again what the access token of a caller allows. For responses that take long, because the access token
    /// may have changed meanwhile.
    pub(super) fn recheck(&self, caller: &Caller) -> Result<Caller, Failure> {
        self.auth.recheck(caller).ok_or_else(|| match caller {
            Caller::Anyone => no_token(),
            Caller::TokenOwner(_) => invalid_token(),
        })
    }
}

/// Rejects requests without a valid access token, and stores the [`Caller`] for the handler, which checks its role.
pub async fn admit_caller(caller: Caller, mut request: Request, next: Next) -> Response {
    request.extensions_mut().insert(caller);
    next.run(request).await
}

/// Rejects everybody but administrators of the whole cluster. Comes after [`admit_caller`].
pub async fn require_administrator(
    caller: Caller,
    request: Request,
    next: Next,
) -> Result<Response, Failure> {
    caller.check(Role::Admin, "")?;
    Ok(next.run(request).await)
}

fn bearer_token(headers: &HeaderMap) -> Option<&str> {
    let value = headers.get(header::AUTHORIZATION)?;
    let (scheme, token) = value.to_str().ok()?.split_once(' ')?;
    scheme
        .eq_ignore_ascii_case("bearer")
        .then(|| token.trim_ascii())
}

fn no_token() -> Failure {
    Failure::new(
        ErrorCode::Unauthenticated,
        "authentication required; send the header `authorization: Bearer TOKEN` with an access token, which \
         `palisade token add` makes",
    )
}

fn invalid_token() -> Failure {
    Failure::new(
        ErrorCode::Unauthenticated,
        "the access token is not valid: it is unknown, or was replaced or removed; `palisade token list` shows the \
         names of those in the cluster",
    )
}

impl FromRequestParts<App> for Caller {
    type Rejection = Failure;

    /// Checks the access token of the request, unless [`admit_caller`] has already done that.
    async fn from_request_parts(parts: &mut Parts, app: &App) -> Result<Self, Failure> {
        if let Some(admitted) = parts.extensions.get::<Self>() {
            return Ok(admitted.clone());
        }
        let caller = app.caller(bearer_token(&parts.headers)).await?;
        if let Some(connection) = parts.extensions.get::<Arc<Activity>>() {
            connection.set_user(caller.name());
        }
        Ok(caller)
    }
}

impl Caller {
    /// Rejects a caller without `role` on the lock `name`, or on every lock if `name` is empty.
    pub(super) fn check(&self, role: Role, name: &str) -> Result<(), Failure> {
        if self.may(role, name) {
            Ok(())
        } else if name.is_empty() {
            Err(self.forbidden(role, "on all lock names"))
        } else {
            Err(self.forbidden(role, &format!("on `{name}`")))
        }
    }

    /// Rejects a caller without `role` on any lock.
    pub(super) fn check_somewhere(&self, role: Role) -> Result<(), Failure> {
        if self.may_somewhere(role) {
            Ok(())
        } else {
            Err(self.forbidden(role, "on at least one lock name"))
        }
    }

    pub(super) fn forbidden(&self, role: Role, reach: &str) -> Failure {
        let own: Vec<&str> = match self {
            Self::TokenOwner(owner) => owner.prefixes(role).collect(),
            Self::Anyone => Vec::new(),
        };
        let own = match own.as_slice() {
            [] => String::new(),
            own => format!("; it has that role on `{}`", own.join("`, `")),
        };
        Failure::new(
            ErrorCode::Forbidden,
            format!(
                "this requires the role `{}` {reach}, which the access token of `{}` does not have{own}; \
                 `palisade token add` makes one that has it",
                role.as_str(),
                self.name()
            ),
        )
    }
}
