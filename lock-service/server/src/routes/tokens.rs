//! The routes that show and change the access tokens of the cluster.

use std::time::Duration;

use axum::extract::State;
use futures::future::join_all;
use lock_api::{
    NewTokenRequest, RemoveTokenRequest, ReplaceTokenRequest, TokenHash, TokensChangedResponse,
    TokensResponse, Workload, check_key_is_public,
};
use lock_model::{AccessToken, LockTable, Operation, Response, Role, TokenChange, TokenTerms};
use raft_core::Node;
use serde_json::Value;
use tokio::time::{sleep, timeout};

use super::audit::log_if_abandoned;
use super::extract::{Call, RequestOptions};
use super::{App, Reply, service_for_read};
use crate::auth::Caller;
use crate::auth::{KeySet, MAX_CLAIM_BYTES, discovery_address};
use crate::http::bodies;
use crate::http::json::Json;
use crate::http::problem::{Failure, invalid_field};
use crate::replica::machine::LockMachine;
use crate::service::unexpected;

/// How long to wait until all members have applied a change.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(1);
/// How long to pause before asking a member for its progress again.
const CONFIRM_INTERVAL: Duration = Duration::from_millis(5);
/// A smaller number is probably a duration, or a date in seconds.
const MIN_EXPIRY_UNIX_MS: u64 = 1_000_000_000_000;
const MAX_EXPIRY_UNIX_MS: u64 = 253_370_764_800_000;

pub async fn tokens(
    State(app): State<App>,
    caller: Caller,
    options: RequestOptions,
) -> Reply<TokensResponse> {
    let (service, _) = service_for_read(&app, &options, None).await?;
    let required = app.auth.requires_token() == Some(true);
    let auth = app.auth.clone();
    service
        .build_listing(caller.principal(), options.deadline(), move |table| {
            let body = bodies::tokens(table, required, |workload| auth.key_status(workload));
            Json::at(body.position, &body)
        })
        .await
}

pub async fn add(call: Call<NewTokenRequest>) -> Reply<TokensChangedResponse> {
    let request = &call.request;
    let role = Role::ALL
        .into_iter()
        .find(|role| role.as_str() == request.role.as_str())
        .ok_or_else(|| {
            let why = format!("`{}` is unknown; use read, lock or admin", request.role);
            invalid_field("role", why)
        })?;
    if request.prefixes.as_ref().is_some_and(Vec::is_empty) {
        let why = "an empty list would allow no lock; omit it to allow all";
        return Err(invalid_field("prefixes", why));
    }
    let (hash, terms) = match (request.sha256, &request.workload) {
        (Some(_), None) if request.keys.is_some() => {
            return Err(invalid_field("keys", "only allowed with `workload`"));
        }
        (Some(hash), None) => (hash, expiry_terms(None, hash, request.expires_unix_ms)?),
        (None, Some(_)) if request.expires_unix_ms.is_some() => {
            return Err(invalid_field(
                "expires_unix_ms",
                "only allowed with `sha256`",
            ));
        }
        (None, Some(workload)) => (
            workload.hash(),
            Some(workload_terms(workload, request.keys.as_deref())?),
        ),
        _ => {
            return Err(invalid_field(
                "sha256",
                "send either `sha256` or `workload`",
            ));
        }
    };
    let change = TokenChange::Add {
        name: request.name.clone(),
        hash,
        role,
        prefixes: request.prefixes.clone().unwrap_or_default(),
    };
    change_access_token(&call, change, |_| Ok(terms.clone())).await
}

fn check_expiry(unix_ms: u64) -> Result<u64, Failure> {
    if (MIN_EXPIRY_UNIX_MS..=MAX_EXPIRY_UNIX_MS).contains(&unix_ms) {
        return Ok(unix_ms);
    }
    let why = "expected milliseconds since 1970, for a time from the year 2001 to the year 9999";
    Err(invalid_field("expires_unix_ms", why))
}

fn workload_terms(workload: &Workload, keys: Option<&[Value]>) -> Result<TokenTerms, Failure> {
    for (field, text) in [
        ("workload.issuer", &workload.issuer),
        ("workload.audience", &workload.audience),
        ("workload.subject", &workload.subject),
    ] {
        let is_plain = text.trim() == text && !text.contains(char::is_control);
        if !is_plain || !(1..=MAX_CLAIM_BYTES).contains(&text.len()) {
            let why = format!(
                "expected 1 to {MAX_CLAIM_BYTES} bytes, without control characters or spaces around them"
            );
            return Err(invalid_field(field, why));
        }
        if text.starts_with(['"', '\'', '[']) {
            return Err(invalid_field(
                field,
                "expected one value, without quotes or brackets",
            ));
        }
        if text.contains('*') {
            return Err(invalid_field(
                field,
                "must match exactly; there are no wildcards such as `*`",
            ));
        }
    }
    let keys = match keys {
        Some(listed) => Some(keys_to_store(listed)?),
        None => {
            discovery_address(&workload.issuer)
                .map_err(|why| invalid_field("workload.issuer", why))?;
            None
        }
    };
    let workload = workload.clone();
    Ok(TokenTerms::Workload { workload, keys })
}

fn keys_to_store(listed: &[Value]) -> Result<String, Failure> {
    let are_public = listed.iter().try_for_each(check_key_is_public);
    are_public.map_err(|why| invalid_field("keys", why))?;
    let set = KeySet::of(listed);
    set.check_has_keys()
        .map_err(|why| invalid_field("keys", why))?;
    serde_json::to_string(&set).map_err(|error| Failure::internal(&error))
}

pub async fn rotate(call: Call<ReplaceTokenRequest>) -> Reply<TokensChangedResponse> {
    let (request, name) = (&call.request, call.request.name.clone());
    let (service, _) = service_for_read(&call.app, &call.options, None).await?;
    let known = service.read(|table| table.access_tokens().get(&name).cloned());
    let known_terms = known.as_ref().and_then(|known| known.terms.as_ref());
    let (hash, of_workload) = match (request.sha256, &request.keys, known_terms) {
        (Some(hash), None, _) => (hash, None),
        (None, Some(_), _) if request.expires_unix_ms.is_some() => {
            return Err(invalid_field(
                "expires_unix_ms",
                "only allowed with `sha256`",
            ));
        }
        (None, Some(keys), Some(TokenTerms::Workload { workload, .. })) => {
            (workload.hash(), Some(workload_terms(workload, Some(keys))?))
        }
        (None, Some(_), _) => {
            return Err(invalid_field(
                "keys",
                format!("no workload has the access token `{name}`"),
            ));
        }
        _ => return Err(invalid_field("sha256", "send either `sha256` or `keys`")),
    };
    let overlap_ms = request.overlap_ms;
    let change = TokenChange::Rotate {
        name,
        hash,
        overlap_ms,
    };
    // Another rotation can come first, and the secret that it brings must keep its date too.
    let terms = |table: &LockTable| match &of_workload {
        Some(terms) => Ok(Some(terms.clone())),
        None => {
            let known = table.access_tokens().get(&request.name);
            expiry_terms(known.map(AsRef::as_ref), hash, request.expires_unix_ms)
        }
    };
    change_access_token(&call, change, terms).await
}

/// The terms of a secret that gets this `hash`, and perhaps a new date. The secrets that it replaces keep their dates.
fn expiry_terms(
    known: Option<&AccessToken>,
    hash: TokenHash,
    date: Option<u64>,
) -> Result<Option<TokenTerms>, Failure> {
    let date = date.map(check_expiry).transpose()?;
    let Some(unix_ms) = date.or_else(|| known?.expiry_of(known?.hash)) else {
        return Ok(None);
    };
    let old = known.into_iter().flat_map(|known| {
        let replaced = known.hashes().filter(|old| *old != hash);
        replaced.map(|old| (old, known.expiry_of(old).unwrap_or(u64::MAX)))
    });
    let old = old.collect();
    Ok(Some(TokenTerms::Expires { unix_ms, old }))
}

pub async fn remove_token(call: Call<RemoveTokenRequest>) -> Reply<TokensChangedResponse> {
    let name = call.request.name.clone();
    change_access_token(&call, TokenChange::Remove { name }, |_| Ok(None)).await
}

async fn change_access_token<T>(
    call: &Call<T>,
    change: TokenChange,
    terms: impl Fn(&LockTable) -> Result<Option<TokenTerms>, Failure>,
) -> Reply<TokensChangedResponse> {
    let shown_terms = call.service()?.read(&terms)?.map(|it| format!("{it:?}"));
    if let Some(first) = call.app.auth.initial_admin_change() {
        // The leader has not added the initial administrator's access token yet, although it would soon do so. Add this
        // access token here, so that it comes before the requested change.
        change_and_confirm(call, &first, |_| Ok(None)).await?;
    }
    let (by, what) = (call.caller.name(), format!("{change:?}"));
    let changed = log_if_abandoned(by, &what, change_and_confirm(call, &change, terms)).await;
    match &changed {
        Ok(TokensChangedResponse { repeated: true, .. }) => {
            tracing::info!(target: "audit", by, ?change, terms = shown_terms, "the access tokens already match the request: nothing changed");
        }
        Ok(_) => {
            tracing::warn!(target: "audit", by, ?change, terms = shown_terms, "changed the access tokens")
        }
        Err(failure) => {
            let code = failure.0.code.as_str();
            tracing::warn!(target: "audit", by, ?change, terms = shown_terms, code, "did not change the access tokens");
        }
    }
    let changed = changed?;
    Ok(Json::at(changed.position, &changed))
}

/// Changes the access tokens. When this returns, all reachable members reject the access tokens that became invalid.
async fn change_and_confirm<T>(
    call: &Call<T>,
    change: &TokenChange,
    terms: impl Fn(&LockTable) -> Result<Option<TokenTerms>, Failure>,
) -> Result<TokensChangedResponse, Failure> {
    let proposed = call.propose_from(|table| {
        let (change, terms) = (change.clone(), terms(table)?.map(Box::new));
        Ok(Operation::ChangeAccessToken { change, terms })
    });
    let (response, position) = proposed.await?;
    let Response::TokensChanged { repeated } = response else {
        return Err(unexpected(&response));
    };
    // If a request has an access token that a member does not know, the member catches up with the log by itself. So a
    // new access token needs no confirmation. Two changes must be confirmed, because a member does not notice them:
    // - A known access token became invalid.
    // - The cluster got its first access token, and now rejects requests without an access token.
    let node = call.service()?.node();
    let tokens = node.read(|machine| machine.table.access_tokens().len());
    let unconfirmed = match change {
        TokenChange::Add { .. } if tokens > 1 => Vec::new(),
        _ => find_late_members(node, position.index).await,
    };
    Ok(TokensChangedResponse {
        repeated,
        unconfirmed,
        position,
    })
}

/// Waits until the other members have applied the entry `index`. Returns the names of the members that time out.
async fn find_late_members(node: &Node<LockMachine>, index: u64) -> Vec<String> {
    let (status, limit) = (node.status(), node.time_limit_for_all(CONFIRM_TIMEOUT));
    let asked = status
        .members
        .iter()
        .filter(|it| it.node != status.node)
        .map(async |member| {
            let progress = || node.progress_of(member.node, limit);
            let applied = async {
                while progress()
                    .await
                    .is_none_or(|progress| progress.applied_index < Some(index))
                {
                    sleep(CONFIRM_INTERVAL).await;
                }
            };
            let late = timeout(limit, applied).await.is_err();
            late.then(|| member.member.name.clone())
        });
    join_all(asked).await.into_iter().flatten().collect()
}
