//! Changes access tokens, and makes and restores backups, as an operator of Palisade does.

use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use http_body_util::BodyExt;
use hyper::StatusCode;
use serde_json::{Value as Json, json};
use sha2::{Digest, Sha256};

use super::{ANSWER_GRACE, Palisade, TIMEOUT_HEADER, expect_success};
use crate::system::NodeSpec;
use crate::system::protocol::hex;

/// The name of the harness's own access token.
const ADMIN: &str = "harness";
/// Short, because other faults wait meanwhile. A node takes a further second if another node does not confirm.
const CHANGE_TIMEOUT: Duration = Duration::from_millis(1_500);
const BACKUP_TIMEOUT: Duration = Duration::from_secs(10);
const RESTORE_TIMEOUT: Duration = Duration::from_secs(60);

fn hash(secret: &str) -> String {
    hex(&Sha256::digest(secret))
}

impl Palisade {
    /// From now on, the cluster needs access tokens, and the harness sends this one.
    pub(crate) async fn add_admin_token(&self, node: &NodeSpec, secret: &str) -> Result<()> {
        self.http.use_access_token(secret);
        let body = json!({"name": ADMIN, "sha256": hash(secret), "role": "admin"});
        self.change_tokens(node, "/v1/tokens", body).await
    }

    pub(crate) async fn add_token(&self, node: &NodeSpec, name: &str, secret: &str) -> Result<()> {
        let body = json!({"name": name, "sha256": hash(secret), "role": "lock"});
        self.change_tokens(node, "/v1/tokens", body).await
    }

    pub(crate) async fn replace_token(
        &self,
        node: &NodeSpec,
        name: &str,
        secret: &str,
    ) -> Result<()> {
        let body = json!({"name": name, "sha256": hash(secret), "overlap_ms": 0});
        self.change_tokens(node, "/v1/tokens/rotate", body).await
    }

    pub(crate) async fn remove_token(&self, node: &NodeSpec, name: &str) -> Result<()> {
        let body = json!({"name": name});
        self.change_tokens(node, "/v1/tokens/remove", body).await
    }

    /// Sends the change once. After an error, its outcome is unknown.
    async fn change_tokens(&self, node: &NodeSpec, path: &str, body: Json) -> Result<()> {
        let timeout_ms = CHANGE_TIMEOUT.as_millis().to_string();
        let header = Some((TIMEOUT_HEADER, timeout_ms.as_str()));
        let (address, limit) = (node.addresses.client, CHANGE_TIMEOUT + ANSWER_GRACE);
        let sent = self.http.call(address, path, header, Some(&body), limit);
        expect_success(path, sent.await).map(drop)
    }

    pub(crate) async fn back_up(&self, node: &NodeSpec, file: &Path) -> Result<()> {
        let download = async {
            let sent = self
                .http
                .send(node.addresses.client, "/v1/cluster/backup", None, None);
            let response = sent.await.map_err(|error| anyhow!(error.reason))?;
            let status = response.status();
            ensure!(status == StatusCode::OK, "status {status}");
            let body = response.collect().await?;
            Ok(std::fs::write(file, body.to_bytes())?)
        };
        tokio::time::timeout(BACKUP_TIMEOUT, download)
            .await
            .unwrap_or_else(|late| Err(late.into()))
            .with_context(|| format!("{} made no backup", node.name))
    }
}

/// Runs `palisaded restore` for a node without data. The new cluster grants nothing for `hold_ms`.
pub(crate) async fn restore(
    palisaded: &Path,
    backup: &Path,
    node: &NodeSpec,
    hold_ms: u64,
    has_access_tokens: bool,
) -> Result<()> {
    let mut command = tokio::process::Command::new(palisaded);
    command
        .args(["restore", "--hold-ms", &hold_ms.to_string(), "--backup"])
        .arg(backup)
        .arg("--data-dir")
        .arg(&node.data)
        .stdin(Stdio::null())
        .kill_on_drop(true);
    if has_access_tokens {
        command.args(["--keep-tokens", ADMIN]);
    }
    let output = tokio::time::timeout(RESTORE_TIMEOUT, command.output())
        .await
        .map_err(|_| anyhow!("`palisaded restore` did not exit within {RESTORE_TIMEOUT:?}"))?
        .context("`palisaded restore` cannot be started")?;
    if output.status.success() {
        return Ok(());
    }
    let said = String::from_utf8_lossy(&output.stderr);
    Err(anyhow!("`palisaded restore` failed: {}", said.trim()))
}
