//! Explains two common mistakes: a guessed path, and a lease's id in place of its secret.
//!
//! A hint changes neither the status nor the error code, on which released clients depend.

use axum::http::Uri;
use lock_api::{ErrorCode, LeaseId, LeaseSecret};

use super::Shared;
use crate::http::problem::Failure;

/// Clients show only the part before the semicolon.
const ID_AS_SECRET: &str = "the request has a lease's id in place of its secret, so that lease is not affected; \
    send the value of `lease` from the response that created the lease, not the value of `lease_id`";

impl Shared {
    /// Returns a warning if `secret` is really the id of a live lease. Both have the same format.
    pub(super) fn warn_of_lease_id(&self, secret: &LeaseSecret) -> Option<String> {
        let id: LeaseId = secret.reveal().parse().ok()?;
        let origin = self.service.get()?.read(|table| table.origin_of(id));
        origin.map(|_| ID_AS_SECRET.to_owned())
    }

    /// Corrects a failure that reports a missing lease or hold, if `secret` is really the id of a live lease.
    pub(super) fn explain_lease_id(&self, secret: &LeaseSecret, mut failure: Failure) -> Failure {
        use ErrorCode::{HoldNotFound, LeaseEnded, LeaseNotFound, TokenStale};
        if matches!(
            failure.0.code,
            LeaseNotFound | LeaseEnded | TokenStale | HoldNotFound
        ) && let Some(warning) = self.warn_of_lease_id(secret)
        {
            failure.0.detail = warning;
        }
        failure
    }
}

pub async fn not_found(uri: Uri) -> Failure {
    let mut detail = "there is no such path".to_owned();
    let path = uri.path();
    let versioned = path.strip_prefix("/v1/").or((path == "/v1").then_some(""));
    if versioned.is_none() {
        detail += "; API paths begin with /v1";
    } else if versioned.is_some_and(|rest| rest.ends_with('/')) {
        detail += "; paths have no trailing slash";
    }
    if let Some(usage) = path.split('/').find_map(usage_of) {
        detail += &format!(". {usage}");
    }
    Failure::new(
        ErrorCode::NotFound,
        detail + ". GET /openapi.json lists all paths",
    )
}

/// Names can contain slashes, so the API takes them in the query or the body, where REST habits put them in the path.
fn usage_of(segment: &str) -> Option<&'static str> {
    Some(match segment {
        "lock" | "locks" | "acquire" | "release" | "unlock" => {
            "Read a lock with GET /v1/locks?name=NAME. POST /v1/acquire and POST /v1/release take a JSON body"
        }
        "lease" | "leases" | "renew" => {
            "Read a lease with GET /v1/leases/LEASE_ID. POST /v1/renew and POST /v1/leases/revoke take a JSON body"
        }
        "job" | "jobs" | "history" | "histories" => {
            "Read a job's history with GET /v1/history?lock=NAME, and list jobs with GET /v1/histories"
        }
        "events" | "watch" => "Watch a lock with GET /v1/events?lock=NAME",
        "fence" => "Check a fencing token with GET /v1/fence?lock=NAME&token=TOKEN",
        "tokens" => "List access tokens with GET /v1/tokens",
        "cluster" | "members" | "status" | "health" => {
            "Read the cluster's members and health with GET /v1/cluster"
        }
        _ => return None,
    })
}
