//! Authenticates requests, and checks that the caller has the role that a request needs.

use std::sync::Arc;

use axum::extract::{FromRequestParts, Request};
use axum::http::request::Parts;
use axum::http::{HeaderMap, header};
use axum::middleware::Next;
use axum::response::Response;
use lock_api::ErrorCode;

use super::{App, Shared};
use crate::auth::{Caller, Role};
use crate::connections::client_connections::Activity;
use crate::http::problem::{Failure, unavailable};

impl Shared {
    /// Finds the sender of a request by its access token.
    async fn caller(&self, token: Option<&str>) -> Result<Caller, Failure> {
        if let Some(caller) = self.auth.caller(token) {
            return Ok(caller);
        }
        match (self.auth.requires_token(), token, self.service.get()) {
            (Some(true), None, _) => return Err(no_token()),
            // There is no lock table yet. The handlers reject all requests that need the table.
            (None, _, None) => return Ok(Caller::Anyone),
            // This node may not have received the access token yet, or not even the lock table.
            _ => self.service()?.catch_up_on_access_tokens().await?,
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

    /// Looks up again what the caller's access token allows. Responses that take a long time need this check, because
    /// the access token may have changed since the request arrived.
    pub(super) fn recheck(&self, caller: &Caller) -> Result<Caller, Failure> {
        self.auth.recheck(caller).ok_or_else(|| match caller {
            Caller::Anyone => no_token(),
            Caller::TokenOwner(_) => invalid_token(),
        })
    }
}

/// Rejects requests without a valid access token. Stores the [`Caller`], so that the handler can check its role.
pub async fn admit_caller(caller: Caller, mut request: Request, next: Next) -> Response {
    request.extensions_mut().insert(caller);
    next.run(request).await
}

/// Rejects all callers except administrators of the whole cluster. This layer runs after [`admit_caller`].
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
    /// Checks that the caller has `role` on the lock `name`. If `name` is empty, the caller needs `role` on all locks.
    pub(super) fn check(&self, role: Role, name: &str) -> Result<(), Failure> {
        if self.may(role, name) {
            Ok(())
        } else if name.is_empty() {
            Err(self.forbidden(role, "on all lock names"))
        } else {
            Err(self.forbidden(role, &format!("on `{name}`")))
        }
    }

    /// Checks that the caller has `role` on at least one lock name.
    pub(super) fn check_somewhere(&self, role: Role) -> Result<(), Failure> {
        if self.may_somewhere(role) {
            Ok(())
        } else {
            Err(self.forbidden(role, "on at least one lock name"))
        }
    }

    pub(super) fn forbidden(&self, role: Role, scope: &str) -> Failure {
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
                "this requires the role `{}` {scope}, which the access token of `{}` does not have{own}; \
                 `palisade token add` makes one that has it",
                role.as_str(),
                self.name()
            ),
        )
    }
}
