//! The requests to a Palisade cluster that already runs, besides those of the workloads. The role `lock` allows them all.

use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};
use hyper::StatusCode;
use serde_json::{Value as Json, json};

use super::Palisade;
use super::http::Http;
use crate::command::error_text;
use crate::system::remote::Access;

const TIMEOUT: Duration = Duration::from_secs(2);
/// The TTL that the workloads use.
const TTL_MS: u64 = 2_000;

pub(crate) struct Identity {
    pub(crate) version: String,
    pub(crate) cluster_id: String,
}

/// Why an endpoint granted no lock.
pub(crate) struct Refusal {
    pub(crate) reason: String,
    /// Whether another attempt is useless.
    pub(crate) is_final: bool,
}

impl Palisade {
    pub(crate) fn with_access(access: &Access) -> Result<Self> {
        let tls = access.tls_config().context("--ca cannot be used")?;
        Ok(Palisade {
            http: Http::with_access(tls, access.token.clone()),
            auth_file: None,
        })
    }

    pub(crate) async fn identify(&self, endpoint: &str) -> Result<Identity> {
        let field = async |path: &str, name: &str| {
            let asked = self.http.call(endpoint, path, None, None, TIMEOUT).await;
            let (head, body) = asked.map_err(|error| anyhow!("{path}: {}", error.reason))?;
            let missing = || format!("the response to {path} ({}) has no `{name}`", head.status);
            body[name].as_str().map(String::from).with_context(missing)
        };
        Ok(Identity {
            version: format!("palisaded {}", field("/version", "version").await?),
            cluster_id: field("/v1/cluster", "cluster_id").await?,
        })
    }

    /// Acquires a free lock, and revokes its lease.
    pub(crate) async fn probe(&self, endpoint: &str, lock: &str) -> Result<(), Refusal> {
        let request = json!({"lock": lock, "ttl_ms": TTL_MS});
        let (head, body) = self
            .http
            .call(endpoint, "/v1/acquire", None, Some(&request), TIMEOUT)
            .await
            .map_err(|error| {
                let is_final = error.reason.contains("certificate");
                let advice = if is_final {
                    "; check --ca"
                } else if error.reason.contains("invalid HTTP") {
                    "; does the endpoint need https://?"
                } else {
                    ""
                };
                let reason = format!("{}{advice}", error.reason);
                Refusal { reason, is_final }
            })?;
        match body["lease"].as_str() {
            Some(secret) if head.status == StatusCode::OK => {
                let revoked = self.revoke(endpoint, secret).await;
                revoked.map_err(|error| Refusal {
                    reason: error_text(error),
                    is_final: false,
                })
            }
            _ => Err(Refusal {
                reason: describe_refusal(head.status, &body),
                is_final: !head.status.is_server_error(),
            }),
        }
    }

    /// Ends a lease by its secret. Succeeds also if the lease has already ended.
    pub(crate) async fn revoke(&self, endpoint: &str, secret: &str) -> Result<()> {
        let request = json!({"lease": secret});
        let (head, body) = self
            .http
            .call(endpoint, "/v1/leases/revoke", None, Some(&request), TIMEOUT)
            .await
            .map_err(|error| anyhow!(error.reason))?;
        let has_ended = matches!(
            body["code"].as_str(),
            Some("lease_ended" | "lease_not_found")
        );
        if head.status.is_success() || has_ended {
            Ok(())
        } else {
            bail!(describe_refusal(head.status, &body))
        }
    }
}

fn describe_refusal(status: StatusCode, problem: &Json) -> String {
    let advice = match status {
        StatusCode::UNAUTHORIZED => "; pass a valid access token with --token-file",
        StatusCode::FORBIDDEN => {
            "; the access token needs the role `lock`, and --prefix must begin with one of its prefixes"
        }
        _ if status.is_redirection() => {
            "; redirects are not followed, so name the nodes themselves"
        }
        _ if problem["field"] == "ttl_ms" => {
            "; a run needs leases of 2 s: see the setting `ttl_min_ms`"
        }
        _ => "",
    };
    let detail = problem["detail"]
        .as_str()
        .unwrap_or("this is not a Palisade response");
    format!("{status}: {detail}{advice}")
}
