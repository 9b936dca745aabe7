//! Authenticates requests, and checks that the caller has the role that a request needs.

use std::sync::Arc;

use axum::extract::{FromRequestParts, Request};
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderValue, Method, header};
use axum::middleware::Next;
use axum::response::Response;
use lock_api::{ErrorCode, LeaseSecret, decode_request, path};
use lock_model::{LockTable, Refusal};
use serde::Deserialize;

use super::{App, Shared};
use crate::auth::{Caller, Rejection, Role};
use crate::connections::clients::Visitor;
use crate::connections::open_connections::Activity;
use crate::http::problem::{Failure, refused};
use crate::service::invalid_token;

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
            _ => {}
        }
        // This node may not have received the access token yet, or not even the lock table.
        let service = self.started()?;
        match service
            .authenticate(&self.auth, token.unwrap_or_default())
            .await
        {
            Err(Failure(problem))
                if problem.code == ErrorCode::Unauthenticated && token.is_none() =>
            {
                Err(no_token())
            }
            found => found,
        }
    }

    pub(super) fn check_not_expired(&self, caller: &Caller) -> Result<(), Failure> {
        self.auth
            .expiry(caller)
            .map_or(Ok(()), |why| Err(invalid_token(why)))
    }

    /// Refuses a caller with an expired token, unless its request has only secrets of its access token's leases.
    pub(super) async fn check_may_send(
        &self,
        caller: &Caller,
        route: &str,
        body: &[u8],
    ) -> Result<(), Failure> {
        let (Err(expired), Some(principal)) = (self.check_not_expired(caller), caller.principal())
        else {
            return Ok(());
        };
        let Ok(named) = decode_request::<NamedLeases>(body) else {
            return Err(expired);
        };
        let secrets = named.lease.iter().chain(named.leases.iter().flatten());
        let leases: Vec<_> = secrets.map(LeaseSecret::id).collect();
        // `None` if the lock table knows none of them.
        let are_own = |table: &LockTable| {
            let known = leases
                .iter()
                .filter_map(|lease| table.is_lease_of(*lease, &principal));
            known.reduce(|all, this| all && this)
        };
        let service = self.started()?;
        if service.read(are_own) != Some(true) {
            service.catch_up_before_refusing().await?;
        }
        service.read(|table| match (are_own(table), &named.lease) {
            (Some(true), _) => Ok(()),
            // The holder must learn that it has lost its locks.
            (None, Some(lease)) if route == path::RENEW => {
                let mut lost = refused(&Refusal::LeaseNotFound, table.last_position());
                lost.0.lease_id = Some(lease.id());
                Err(lost)
            }
            _ => Err(expired),
        })
    }

    /// Looks up again what the caller's access token allows. Responses that take a long time need this check, because
    /// the access token may have changed since the request arrived.
    pub(super) fn recheck(&self, caller: &Caller) -> Result<Caller, Failure> {
        self.auth.recheck(caller).ok_or_else(|| match caller {
            Caller::Anyone => no_token(),
            Caller::TokenOwner(_) | Caller::Workload(..) => invalid_token(Rejection::Unknown),
        })
    }
}

/// The fields by which a request proves that it belongs to a hold or a wait.
#[derive(Deserialize)]
struct NamedLeases {
    lease: Option<LeaseSecret>,
    leases: Option<Vec<LeaseSecret>>,
}

/// The routes that take an expired token with a lease's secret. Their handlers must take a `Call` with a body, which
/// runs [`Shared::check_may_send`]. The lock table lets such an acquire only repeat an earlier one.
const CONTINUING_ROUTES: [&str; 9] = [
    path::ACQUIRE,
    path::START,
    path::RENEW,
    path::UPDATE,
    path::NOTE,
    path::FINISH,
    path::RELEASE,
    path::CANCEL,
    path::REVOKE_LEASE,
];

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
         `palisade token add` creates",
    )
}

impl FromRequestParts<App> for Caller {
    type Rejection = Failure;

    /// Checks the access token of the request, unless [`admit_caller`] has already done that.
    async fn from_request_parts(parts: &mut Parts, app: &App) -> Result<Self, Failure> {
        if let Some(admitted) = parts.extensions.get::<Self>() {
            return Ok(admitted.clone());
        }
        let caller = app.caller(bearer_token(&parts.headers)).await;
        if let Some(visitor) = parts.extensions.get::<Arc<Visitor>>() {
            let owner = caller.as_ref().ok().and_then(Caller::owner);
            let library = parts.headers.get(header::USER_AGENT);
            let library = library.map(HeaderValue::as_bytes).unwrap_or_default();
            visitor.count_request(owner.map(|owner| &owner.name), library);
        }
        let caller = caller?;
        if parts.method != Method::POST || !CONTINUING_ROUTES.contains(&parts.uri.path()) {
            app.check_not_expired(&caller)?;
        }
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
        let own: Vec<&str> = self
            .owner()
            .into_iter()
            .flat_map(|owner| owner.prefixes(role))
            .collect();
        let own = match own.as_slice() {
            [] => String::new(),
            own => format!("; it has that role on `{}`", own.join("`, `")),
        };
        Failure::new(
            ErrorCode::Forbidden,
            format!(
                "this requires the role `{}` {scope}, which the access token of `{}` does not have{own}; \
                 `palisade token add` creates one that has it",
                role.as_str(),
                self.name()
            ),
        )
    }
}
