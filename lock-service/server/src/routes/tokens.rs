//! The routes that show and change the access tokens of the cluster.

use std::time::Duration;

use axum::extract::State;
use futures::future::join_all;
use lock_api::{
    AddTokenRequest, RemoveTokenRequest, RotateTokenRequest, TokensChangedResponse, TokensResponse,
};
use lock_model::{Command, ModelVersion, Response, Role, TokenChange};
use raft_core::Node;
use tokio::time::{sleep, timeout};

use super::audit::log_if_abandoned;
use super::extract::{Call, RequestOptions};
use super::{App, Reply, build_listing, service_for_read};
use crate::http::bodies;
use crate::http::json::Json;
use crate::http::problem::{Failure, invalid_field};
use crate::replica::machine::LockMachine;
use crate::service::unexpected;

/// How long to wait until all members have applied a change.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(1);
/// How long to pause before asking a member for its progress again.
const CONFIRM_INTERVAL: Duration = Duration::from_millis(5);

pub async fn tokens(State(app): State<App>, options: RequestOptions) -> Reply<TokensResponse> {
    let (service, _) = service_for_read(&app, &options, None).await?;
    let required = app.auth.requires_token() == Some(true);
    build_listing(&app, service, options.deadline(), move |table| {
        let body = bodies::tokens(table, required);
        Json::at(body.position, &body)
    })
    .await
}

pub async fn add(call: Call<AddTokenRequest>) -> Reply<TokensChangedResponse> {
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
    let change = TokenChange::Add {
        name: request.name.clone(),
        hash: request.sha256,
        role,
        prefixes: request.prefixes.clone().unwrap_or_default(),
    };
    change_tokens(&call, change).await
}

pub async fn rotate(call: Call<RotateTokenRequest>) -> Reply<TokensChangedResponse> {
    let change = TokenChange::Rotate {
        name: call.request.name.clone(),
        hash: call.request.sha256,
        overlap_ms: call.request.overlap_ms,
    };
    change_tokens(&call, change).await
}

pub async fn remove_token(call: Call<RemoveTokenRequest>) -> Reply<TokensChangedResponse> {
    let name = call.request.name.clone();
    change_tokens(&call, TokenChange::Remove { name }).await
}

async fn change_tokens<T>(call: &Call<T>, change: TokenChange) -> Reply<TokensChangedResponse> {
    if let Some(first) = call.app.auth.initial_admin_change() {
        // The leader has not added the initial administrator's access token yet, although it would soon do so. Add this
        // access token here, so that it comes before the requested change.
        change_and_confirm(call, &first).await?;
    }
    let (by, what) = (call.caller.name(), format!("{change:?}"));
    let changed = log_if_abandoned(by, &what, change_and_confirm(call, &change)).await;
    match &changed {
        Ok(TokensChangedResponse { repeated: true, .. }) => {
            tracing::info!(target: "audit", by, ?change, "the access tokens already were as requested: nothing changed");
        }
        Ok(_) => tracing::warn!(target: "audit", by, ?change, "changed the access tokens"),
        Err(failure) => {
            let code = failure.0.code.as_str();
            tracing::warn!(target: "audit", by, ?change, code, "did not change the access tokens");
        }
    }
    let changed = changed?;
    Ok(Json::at(changed.position, &changed))
}

/// Changes the access tokens. When this returns, all reachable members reject the access tokens that became invalid.
async fn change_and_confirm<T>(
    call: &Call<T>,
    change: &TokenChange,
) -> Result<TokensChangedResponse, Failure> {
    call.require_version(ModelVersion::V6).await?;
    let (response, position) = call.propose(&Command::ChangeTokens(change.clone())).await?;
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
